//! One execution of the work within a flight.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};

use super::{
    answer::{Answer, Panic, SharedError, Source, WorkResult},
    budget::Budget,
    local_flight::Waiter,
    running::Running,
};
use crate::{
    backend::{Lifetimes, PurgeNumber, Tags, outage::Mark},
    monitor::WorkTrace,
    protocol::flight::{CallerId, Uncoordinated, WorkOutcome},
};

/// The time limit of work whose caller has left.
const ABANDONED: Duration = Duration::from_secs(60);

/// Work that runs.
pub(super) struct Execution<T> {
    pub(super) caller: CallerId,
    pub(super) task: Running<T>,
    pub(super) trace: WorkTrace,
    pub(super) started: Instant,
    /// The last purge before it started.
    pub(super) last_purge: PurgeNumber,
    /// It is the work of [`run_strict`](super::Group::run_strict).
    pub(super) is_job: bool,
    /// Callers receive a stored value meanwhile.
    pub(super) refreshes: bool,
    /// The reason why it runs without coordination.
    pub(super) uncoordinated: Option<Uncoordinated>,
    /// `None` without a cache for outages.
    pub(super) marks: Option<Box<Marks>>,
    /// Notified when the work has answered its caller, which may still use it.
    pub(super) announces: Arc<Notify>,
}

/// How current the result of work is, for the cache for outages.
pub(super) struct Marks {
    pub(super) start: Mark,
    /// That of the copy from which the work starts, in case it fails and returns that copy.
    pub(super) previous: Option<Mark>,
}

/// Work that has ended.
pub(super) struct Ended<T> {
    pub(super) caller: CallerId,
    pub(super) at: Instant,
    /// The duration of the work.
    pub(super) cost: Duration,
    pub(super) value: Option<(T, Lifetimes)>,
    pub(super) error: Option<SharedError>,
    pub(super) panic: Option<Panic>,
    pub(super) tags: Tags,
    pub(super) is_job: bool,
    pub(super) trace: WorkTrace,
}

impl<T: Send + 'static> Execution<T> {
    /// Lets the work end for its own caller only, because the flight has a result. Without the caller, it needs a place in
    /// `detached`.
    pub(super) fn continue_alone(mut self, waiter: Option<Waiter<T>>, detached: Arc<Budget>, max_detached: usize) {
        tokio::spawn(async move {
            if let Some(mut waiter) = waiter {
                let uncoordinated = self.uncoordinated;
                tokio::select! {
                    result = &mut self.task => {
                        let answer = match self.end(result) {
                            (Ended { value: Some((value, _)), .. }, WorkOutcome::Value | WorkOutcome::ForWaiters) => {
                                Answer::Value(value, uncoordinated.map_or(Source::Led, Source::Uncoordinated))
                            }
                            (Ended { panic, .. }, _) => panic.map_or(Answer::NotShared, Answer::Panicked),
                        };
                        return waiter.answer.send(answer);
                    }
                    () = self.announces.notified() => return waiter.answer.send(Answer::Running(uncoordinated)),
                    () = waiter.answer.closed() => {}
                }
            }
            let permit = detached.take(max_detached);
            tokio::select! {
                biased;
                () = self.announces.notified() => {}
                _ = &mut self.task => {}
                () = sleep(permit.as_ref().map_or(Duration::ZERO, |_| ABANDONED)) => self.task.abort(),
            }
        });
    }

    /// Returns the result and the outcome of the task.
    pub(super) fn end(self, result: Result<WorkResult<T>, Option<Panic>>) -> (Ended<T>, WorkOutcome) {
        let (caller, at) = (self.caller, Instant::now());
        let tags = Tags { tags: Vec::new(), last_purge: self.last_purge };
        let mut ended = Ended {
            caller,
            at,
            cost: at - self.started,
            value: None,
            error: None,
            panic: None,
            tags,
            is_job: self.is_job,
            trace: self.trace,
        };
        let outcome = match result {
            Ok(WorkResult::Value { value, fresh, stale, keep, earlier_cost }) => {
                ended.cost = ended.cost.max(earlier_cost);
                let keep = fresh.saturating_add(stale).saturating_add(keep);
                ended.value = Some((value, Lifetimes { fresh, stale, keep }));
                WorkOutcome::Value
            }
            Ok(WorkResult::ForWaiters(value)) => {
                ended.value = Some((value, Lifetimes::default()));
                WorkOutcome::ForWaiters
            }
            Ok(WorkResult::Failed(value)) => {
                let shareable = value.is_some();
                ended.value = value.map(|value| (value, Lifetimes::default()));
                WorkOutcome::Failed { shareable }
            }
            // It is confirmed and delivered like a value that the store cannot hold.
            Ok(WorkResult::Error(error)) => {
                ended.error = Some(error);
                WorkOutcome::ForWaiters
            }
            Ok(WorkResult::Uncacheable { ttl, evicts }) => WorkOutcome::Uncacheable { ttl, evicts },
            Ok(WorkResult::Streamed | WorkResult::Declined) => WorkOutcome::Declined,
            Ok(WorkResult::Delegated) => WorkOutcome::Delegated,
            Err(panic) => {
                ended.panic = panic;
                WorkOutcome::Failed { shareable: false }
            }
        };
        (ended, outcome)
    }
}
