//! Permits for work that runs outside a flight.

use std::{future::poll_fn, pin::Pin, sync::Arc, time::Duration};

use tokio::{runtime::Handle, time::timeout};

use super::{
    call::Call,
    limiter::Limiter,
    nesting::LedKeys,
    permit_slot::{NestedCall, PermitGuard},
};
use crate::{group::answer::Uncoordinated, protocol::permits::Priority};

/// Returns the permit of the work that this task runs, because the rest of it is paced by clients, or may never end.
pub(crate) fn release_permit(limiter: &Arc<Limiter>) {
    LedKeys::current().slot.inspect(|slot| slot.release(limiter));
}

/// Names the work that this task runs, for the warning about a standing queue.
pub(crate) fn name_permit(limiter: &Arc<Limiter>, name: &str) {
    LedKeys::current().slot.inspect(|slot| slot.name(limiter, name));
}

/// Runs work outside a flight, with a permit if there is a limit. Returns the reason if the caller is refused instead.
///
/// Cancel safe. Work that has received a permit continues.
pub(crate) async fn with_permit<F: Future<Output: Send> + Send + 'static>(
    call: &Call,
    work: impl FnOnce() -> F,
) -> Result<F::Output, Uncoordinated> {
    match call.own_limiter() {
        None => Ok(work().await),
        Some(limiter) => Box::pin(queue_and_run(limiter, call, Priority::Client, work)).await,
    }
}

/// Like [`with_permit`]. The priority applies unless the work is nested.
pub(crate) async fn queue_and_run<F: Future<Output: Send> + Send + 'static>(
    limiter: &Arc<Limiter>,
    call: &Call,
    priority: Priority,
    work: impl FnOnce() -> F,
) -> Result<F::Output, Uncoordinated> {
    let nested = NestedCall::new(limiter, LedKeys::current().slot);
    let priority = if nested.is_some() { Priority::Nested } else { priority };
    let turn = limiter.enqueue(priority, call.arrival(), call.options.max_waiters);
    nested.iter().for_each(NestedCall::wait);

    let permit = match (turn, call.time_left()) {
        (None, _) => Err(Uncoordinated::Overloaded),
        (Some(turn), None) => Ok(turn.await),
        (Some(turn), Some(left)) => timeout(left, turn).await.map_err(|_| Uncoordinated::WaitTimeout),
    };
    let permit = permit.or_else(|reason| if call.refuses() { Err(reason) } else { Ok(limiter.skip_queue(reason)) });

    let output = match permit {
        Ok(permit) => {
            let mut led = LedKeys::current();
            let guard = PermitGuard::new(permit, None, &mut led.slot);
            let max_work = call.options.max_work;
            let work = Box::pin(guard.run(max_work, led.carry(work())));
            Ok(Uninterrupted { work: Some(work), max_work }.finish().await)
        }
        Err(reason) => Err(reason),
    };
    if let Some(nested) = &nested {
        nested.end().await;
    }
    output
}

/// Work that moves into a task if its caller leaves.
///
/// A database rarely notices that a query was cancelled. If cancelling returned the permit, clients that time out would multiply the limit.
struct Uninterrupted<T: Send + 'static> {
    work: Option<Pin<Box<dyn Future<Output = T> + Send>>>,
    max_work: Duration,
}

impl<T: Send + 'static> Uninterrupted<T> {
    async fn finish(mut self) -> T {
        poll_fn(|cx| {
            // Taken out, so that work which panics is not polled again.
            let mut work = self.work.take().expect("work is not polled after its end");
            let polled = work.as_mut().poll(cx);
            self.work = polled.is_pending().then_some(work);
            polled
        })
        .await
    }
}

impl<T: Send + 'static> Drop for Uninterrupted<T> {
    fn drop(&mut self) {
        if let (Some(work), Ok(runtime)) = (self.work.take(), Handle::try_current()) {
            runtime.spawn(timeout(self.max_work, work));
        }
    }
}
