//! Detects a caller that is *parked*: its future is alive, but nothing polls it.
//!
//! `buffered` parks its futures while the loop's body runs. If that body needs the key or the permit of a parked leader, each waits for
//! the other. A layer passes such work to another request (`engine/in_caller.rs`). Borrowed work cannot move, so its flight continues
//! without it.

use std::{
    convert::Infallible,
    future::poll_fn,
    pin::pin,
    sync::{Arc, Mutex},
    task::{Context, Wake, Waker},
    time::Duration,
};

use tokio::time::{Instant, sleep};

use crate::{
    engine::{LOOK, STALLED},
    sync::lock,
};

/// The time between two wake-ups of a caller that may be waiting for a permit.
const HEARTBEAT: Duration = LOOK.saturating_mul(2);

/// Replaces [`LOOK`] for the looks that a caller has missed before its turn.
const QUICK_LOOK: Duration = Duration::from_millis(5);

/// Records whether a caller reacts when it is woken.
#[derive(Default)]
pub(super) struct Pulse(Mutex<PulseState>);

#[derive(Default)]
struct PulseState {
    /// The first wake-up that no poll has followed, and the number of looks since.
    unanswered: Option<(Instant, u32)>,
    /// Work that blocks its thread can be woken meanwhile, and is not parked.
    is_in_poll: bool,
    caller: Option<Waker>,
}

impl Pulse {
    /// Polls `work`, and records its wake-ups.
    pub(super) async fn track<F: Future>(self: &Arc<Self>, work: F) -> F::Output {
        let waker = Waker::from(Arc::clone(self));
        let mut work = pin!(work);
        poll_fn(|cx| {
            *lock(&self.0) = PulseState { unanswered: None, is_in_poll: true, caller: Some(cx.waker().clone()) };
            let polled = work.as_mut().poll(&mut Context::from_waker(&waker));
            lock(&self.0).is_in_poll = false;
            polled
        })
        .await
    }

    /// Keeps waking a caller that waits for its turn.
    ///
    /// Otherwise each parked caller in the queue for permits would be noticed only after it has idled with one. With `buffered(100)` and
    /// four permits, that would stop all misses of the fleet for 19 s.
    pub(super) async fn beat(self: &Arc<Self>) -> Infallible {
        loop {
            self.track(sleep(HEARTBEAT)).await;
        }
    }

    /// Notes that the caller is about to be woken for its turn. The future completes once it has ignored a wake-up for [`STALLED`] looks.
    pub(super) fn parked(&self) -> impl Future<Output = ()> {
        let mut missed = lock(&self.0).note_wake_up().elapsed().min(LOOK * STALLED);
        async move {
            loop {
                sleep(if missed < LOOK { LOOK } else { QUICK_LOOK }).await;
                missed = missed.saturating_sub(LOOK);
                if lock(&self.0).look() >= STALLED {
                    return;
                }
            }
        }
    }
}

impl PulseState {
    /// Returns the time of the first wake-up that no poll has followed.
    fn note_wake_up(&mut self) -> Instant {
        self.unanswered.get_or_insert_with(|| (Instant::now(), 0)).0
    }

    /// Returns the number of looks in a row, including this one, at a caller that was woken and is not polled.
    fn look(&mut self) -> u32 {
        let Self { unanswered: Some((_, looks)), is_in_poll: false, .. } = self else { return 0 };
        *looks += 1;
        *looks
    }
}

impl Wake for Pulse {
    fn wake(self: Arc<Self>) {
        let mut state = lock(&self.0);
        state.note_wake_up();
        let caller = state.caller.take();
        drop(state);
        caller.into_iter().for_each(Waker::wake);
    }
}
