//! How much a sender has on its way, so that it crosses the store in a fraction of a second on any link.
//!
//! More would look like a loss to the mirror, expire in the store, and delay all other commands.

use std::time::Duration;

use tokio::time::Instant;

/// The most bytes that one sender has in the store.
pub(super) const WINDOW: usize = 4 << 20;

const FIRST_WINDOW: usize = 256 << 10;

const MIN_WINDOW: usize = 64 << 10;

/// The window doubles if its bytes are confirmed sooner than this.
const QUICK: Duration = Duration::from_millis(250);

/// The window halves if they take longer than this.
const LATE: Duration = Duration::from_secs(1);

/// A path is slow if it carries fewer bytes per second than this, in [`SLOW_ROUNDS`] measurements in a row.
const MIN_RATE: f64 = 1e6;

const SLOW_ROUNDS: u32 = 4;

/// The window of one sender.
pub(super) struct Pace {
    window: usize,
    /// The packet that is being timed.
    timed: Option<Timed>,
    slow_rounds: u32,
}

struct Timed {
    end: u64,
    sent_at: Instant,
    /// The bytes that were on their way, with its own.
    unconfirmed: usize,
}

impl Pace {
    pub(super) fn new() -> Self {
        Self { window: FIRST_WINDOW, timed: None, slow_rounds: 0 }
    }

    pub(super) fn window(&self) -> usize {
        self.window
    }

    pub(super) fn is_slow(&self) -> bool {
        self.slow_rounds >= SLOW_ROUNDS
    }

    /// Notes that the body is sent up to `end`.
    pub(super) fn sent(&mut self, now: Instant, end: u64, unconfirmed: usize) {
        self.timed.get_or_insert(Timed { end, sent_at: now, unconfirmed });
    }

    /// Notes that the mirror has the body up to `position`.
    pub(super) fn confirmed(&mut self, now: Instant, position: u64) {
        let Some(timed) = self.timed.take_if(|timed| timed.end <= position) else { return };
        // A body that arrives slowly says nothing about the path.
        if timed.unconfirmed < self.window / 2 {
            return;
        }

        let time = now - timed.sent_at;
        let is_slow = time >= QUICK && (timed.unconfirmed as f64) < MIN_RATE * time.as_secs_f64();
        self.slow_rounds = if is_slow { self.slow_rounds.saturating_add(1) } else { 0 };
        if time < QUICK {
            self.window = WINDOW.min(self.window * 2);
        } else if time > LATE {
            self.halve();
        }
    }

    /// Notes that the unconfirmed bytes are sent again.
    pub(super) fn lost(&mut self) {
        self.timed = None;
        self.slow_rounds = 0;
        self.halve();
    }

    fn halve(&mut self) {
        self.window = MIN_WINDOW.max(self.window / 2);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a fast link is not used, or if a window takes so long on a slow one that the mirror reports it as lost.
    #[test]
    fn window_follows_the_rate_of_the_link() {
        let (mut pace, mut now, mut end) = (Pace::new(), Instant::now(), 0);
        for (rate, window, is_slow) in
            [(1e8, WINDOW, false), (5e5, 256 << 10, true), (1e3, MIN_WINDOW, true), (1e8, WINDOW, false)]
        {
            for _ in 0..10 {
                let bytes = pace.window();
                end += bytes as u64;
                pace.sent(now, end, bytes);
                now += Duration::from_secs_f64(bytes as f64 / rate);
                pace.confirmed(now, end);
            }
            assert_eq!((pace.window(), pace.is_slow()), (window, is_slow), "{rate}");
        }
    }
}
