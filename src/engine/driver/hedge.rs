//! The room for the [hedge](crate::protocol::flight) of a flight: a free permit, and the only turn of this process.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

use crate::{
    engine::{admission::Queueing, answer::Work, limiter::ExecutionPermit, local_flight::FlightState},
    monitor::{LeaseEvent, lease},
    protocol::{
        flight::Input,
        time::{Instant, Local},
    },
};

/// A hedge can hang too, so the next hedge waits no longer than this.
const LONGEST_TURN: Duration = Duration::from_secs(5);

/// What a hedge holds while it runs.
pub(super) struct Room {
    pub(super) turn: OwnedSemaphorePermit,
    /// `None` without a limit.
    pub(super) permit: Option<ExecutionPermit>,
}

/// Returns work that keeps the turn, even if another result outruns it.
pub(super) fn as_hedge<T: 'static>(work: Work<T>, turn: OwnedSemaphorePermit) -> Work<T> {
    lease(LeaseEvent::Hedged);
    Box::new(move |start| {
        let mut work = work(start);
        Box::pin(async move {
            if let Ok(result) = timeout(LONGEST_TURN, &mut work).await {
                return result;
            }
            drop(turn);
            work.await
        })
    })
}

/// A hedge whose work has not started.
pub(super) enum Hedge {
    Waiting(Pin<Box<dyn Future<Output = Room> + Send>>),
    /// The flight asks the store.
    Ready(Room),
}

impl Hedge {
    /// Starts to wait for room. Hedges run one at a time, so that a database that is slow for everyone does not receive each query twice.
    pub(super) fn new<T>(turns: &Arc<Semaphore>, state: &FlightState<T>) -> Box<Self> {
        // A retry takes no turn: its outer hedge may hold that, and borrowed work must start with its whole timeout.
        let has_turn = state.flight.waiting_retry().is_some();
        let turns = if has_turn { Arc::new(Semaphore::new(1)) } else { Arc::clone(turns) };
        let waiter = state.waiters.values().find(|waiter| waiter.work.is_some());
        let queueing = waiter.and_then(|waiter| waiter.terms.queueing.as_deref()).map(Queueing::for_spare_permit);
        Box::new(Self::Waiting(Box::pin(async move {
            let turn = turns.acquire_owned().await.expect("the semaphore is never closed");
            let permit = match queueing {
                Some(queueing) => Some(queueing.permit(|| ()).await.expect("the queue has no bounds for it").0),
                None => None,
            };
            Room { turn, permit }
        })))
    }

    /// Tells the flight when there is room. Returns whether it may have new commands.
    pub(super) fn poll<T>(&mut self, cx: &mut Context<'_>, state: &mut FlightState<T>, now: Instant<Local>) -> bool {
        let Self::Waiting(room) = self else { return false };
        let Poll::Ready(room) = room.as_mut().poll(cx) else { return false };
        *self = Self::Ready(room);
        state.flight.handle(now, Input::RoomForHedge);
        true
    }
}
