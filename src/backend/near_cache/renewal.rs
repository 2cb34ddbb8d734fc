//! The [`ProofSchedule`] of a near cache with a lag, shared between its readers and the task that sends the proofs.

use std::{
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::sync::Notify;

use crate::{
    protocol::{
        near::{ProofKind, schedule::ProofSchedule},
        time::{Instant, Local},
    },
    sync::lock,
};

pub(super) struct Renewal {
    schedule: Mutex<ProofSchedule>,
    /// An atomic copy of that time in `schedule`, so that only two hits per proof take the lock.
    ignores_hits_until: AtomicU64,
    requests: Notify,
}

impl Renewal {
    pub(super) fn new(lag: Duration) -> Self {
        let schedule = Mutex::new(ProofSchedule::new(lag));
        Self { schedule, ignores_hits_until: AtomicU64::new(0), requests: Notify::new() }
    }

    pub(super) fn hit(&self, now: Instant<Local>) {
        if now.as_micros() >= self.ignores_hits_until.load(Ordering::Relaxed) && self.change(|it| it.hit(now)) {
            self.requests.notify_one();
        }
    }

    pub(super) fn read(&self, now: Instant<Local>) {
        if self.change(|schedule| schedule.read(now)) {
            self.requests.notify_one();
        }
    }

    /// Returns whether to warn that the proofs are too slow for the lag.
    pub(super) fn arrived(&self, kind: ProofKind, sent: Instant<Local>, now: Instant<Local>) -> bool {
        self.change(|schedule| schedule.arrived(kind, sent, now))
    }

    /// Waits until a proof should be sent.
    pub(super) async fn requested(&self) {
        self.requests.notified().await;
    }

    fn change(&self, change: impl FnOnce(&mut ProofSchedule) -> bool) -> bool {
        let mut schedule = lock(&self.schedule);
        let result = change(&mut schedule);
        self.ignores_hits_until.store(schedule.ignores_hits_until().as_micros(), Ordering::Relaxed);
        result
    }
}
