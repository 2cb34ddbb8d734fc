//! Permits for work that runs outside a flight.

use std::sync::Arc;

use tokio::time::timeout;

use super::{
    call::Call,
    limiter::Limiter,
    nesting::LedKeys,
    permit_slot::{NestedCall, PermitGuard},
};
use crate::{group::answer::Uncoordinated, protocol::permits::Priority};

/// Returns the permit of the work that this task runs, because the rest of it may never end.
pub(crate) fn release_permit(limiter: &Arc<Limiter>) {
    LedKeys::current().slot.inspect(|slot| slot.release(limiter));
}

/// Runs work outside a flight, with a permit if there is a limit. Returns the reason if the caller is refused instead.
///
/// Cancel safe.
pub(crate) async fn with_permit<F: Future>(call: &Call, work: impl FnOnce() -> F) -> Result<F::Output, Uncoordinated> {
    match call.own_limiter() {
        None => Ok(work().await),
        Some(limiter) => Box::pin(queue_and_run(limiter, call, Priority::Client, work)).await,
    }
}

/// Like [`with_permit`]. The priority applies unless the work is nested.
pub(crate) async fn queue_and_run<F: Future>(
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
            let guard = PermitGuard::new(permit, &mut led.slot);
            Ok(guard.run(call.options.max_work, led.carry(async { work().await })).await)
        }
        Err(reason) => Err(reason),
    };
    if let Some(nested) = &nested {
        nested.end().await;
    }
    output
}
