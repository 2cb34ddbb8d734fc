//! Time limits that do not count the delays of this process.
//!
//! A runtime whose threads are busy reads replies late. If that counted against the store, callers would run their own work, and keep
//! the threads busy for ever.

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    task::{Context, Poll, ready},
    time::Duration,
};

use tokio::time::{Instant, Sleep, sleep_until};

/// A tick that comes later than this shows that the runtime was busy, or the process paused.
const LATE: Duration = Duration::from_millis(20);

/// The longest time between two ticks. Most replies arrive before the first.
const TICK: Duration = Duration::from_millis(60);

/// The same once a tick was late. Each tick then stands for one turn of the runtime's queue, and a round trip takes several.
const SHORT_TICK: Duration = Duration::from_millis(10);

/// A timer that can be set again.
#[derive(Default)]
pub(crate) struct PatientTimer(Option<Ticks>);

struct Ticks {
    sleep: Pin<Box<Sleep>>,
    /// The end of a patient wait, without `excused`.
    due: Option<Instant>,
    /// The time by which ticks were late.
    excused: Duration,
}

impl PatientTimer {
    /// Sets the timer to `due`, and polls it. It expires later by the time in which the runtime did not keep up.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>, due: Instant) -> Poll<()> {
        if self.0.as_ref().is_none_or(|ticks| ticks.due != Some(due)) {
            self.set(due.min(Instant::now() + TICK)).due = Some(due);
        }
        let Some(ticks) = &mut self.0 else { unreachable!("it was just set") };

        loop {
            ready!(ticks.sleep.as_mut().poll(cx));
            let now = Instant::now();
            let delay = now.saturating_duration_since(ticks.sleep.deadline());
            if delay >= LATE {
                // One more tick in any case, so that replies which wait in a socket are read first.
                ticks.excused += if ticks.excused.is_zero() { delay + SHORT_TICK } else { delay };
            }

            let end = due.checked_add(ticks.excused).unwrap_or(due);
            if now >= end {
                return Poll::Ready(());
            }
            ticks.sleep.as_mut().reset(end.min(now + if ticks.excused.is_zero() { TICK } else { SHORT_TICK }));
        }
    }

    /// Like [`poll`](Self::poll), without patience.
    pub(crate) fn poll_exact(&mut self, cx: &mut Context<'_>, due: Instant) -> Poll<()> {
        self.set(due).sleep.as_mut().poll(cx)
    }

    fn set(&mut self, at: Instant) -> &mut Ticks {
        let new = || Ticks { sleep: Box::pin(sleep_until(at)), due: None, excused: Duration::ZERO };
        let ticks = self.0.get_or_insert_with(new);
        if ticks.sleep.deadline() != at {
            ticks.sleep.as_mut().reset(at);
        }
        (ticks.due, ticks.excused) = (None, Duration::ZERO);
        ticks
    }
}

/// Returns the output of `future`, or `None` after `limit` on a [`PatientTimer`].
pub(crate) async fn patient_timeout<F: Future>(limit: Duration, future: F) -> Option<F::Output> {
    let mut future = pin!(future);
    let mut timer = PatientTimer::default();
    let due = Instant::now().checked_add(limit);
    poll_fn(|cx| match (future.as_mut().poll(cx), due) {
        (Poll::Ready(output), _) => Poll::Ready(Some(output)),
        (Poll::Pending, Some(due)) => timer.poll(cx, due).map(|()| None),
        (Poll::Pending, None) => Poll::Pending,
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::time::advance;

    use super::*;

    const LIMIT: Duration = Duration::from_millis(250);

    #[tokio::test(start_paused = true)]
    async fn timer_fires_on_time() {
        let (mut timer, start) = (PatientTimer::default(), Instant::now());
        for step in 1..4 {
            let due = start + Duration::from_secs(step);
            poll_fn(|cx| timer.poll(cx, due)).await;
            assert!(due.elapsed() <= Duration::from_millis(1));
        }
    }

    /// Fails if a busy runtime uses up the limit before a reply can be read, or if the limit never ends there.
    #[tokio::test(start_paused = true)]
    async fn limit_lasts_many_turns_of_a_busy_runtime() {
        let waiting = tokio::spawn(patient_timeout(LIMIT, pending::<()>()));
        let mut turns = 0;
        while !waiting.is_finished() {
            advance(Duration::from_secs(1)).await;
            tokio::task::yield_now().await;
            turns += 1;
        }
        assert!((15..30).contains(&turns), "{turns}");
    }
}
