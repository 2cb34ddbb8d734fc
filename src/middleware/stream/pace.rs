//! How much a sender has on its way, so that it crosses the store in a fraction of a second on any link.
//!
//! More would look like a loss to the mirror, expire in the store, and delay all other commands.

use std::time::Duration;

use tokio::time::Instant;

/// The most bytes that one sender has in the store.
pub(super) const WINDOW: usize = 4 << 20;

/// The first window, and the smallest one.
const MIN_WINDOW: usize = 64 << 10;

/// The window doubles if its bytes are confirmed sooner than this, or about as soon as a smaller window was: then distance takes the time.
const QUICK: Duration = Duration::from_millis(200);

/// The window halves if they take longer than this.
const LATE: Duration = Duration::from_secs(1);

/// A path is slow if it carries fewer bytes per second than this in two measurements in a row, and a larger window would not help.
const MIN_RATE: f64 = 1e6;

/// The window of one sender.
pub(super) struct Pace {
    window: usize,
    /// The packet that is being timed.
    timed: Option<Timed>,
    /// The shortest time so far, with its window.
    quickest: Option<(Duration, usize)>,
    slow_since: Option<Instant>,
    /// The bytes per second of a path that is slow.
    slow_rate: Option<f64>,
}

struct Timed {
    end: u64,
    sent_at: Instant,
    /// The bytes that were on their way, with its own.
    unconfirmed: usize,
}

impl Pace {
    pub(super) fn new() -> Self {
        Self { window: MIN_WINDOW, timed: None, quickest: None, slow_since: None, slow_rate: None }
    }

    pub(super) fn window(&self) -> usize {
        self.window
    }

    /// Returns for how long the path will have been slow when it has carried the `rest`. That is zero unless it is slow.
    pub(super) fn delay(&self, now: Instant, rest: u64) -> Duration {
        self.slow_since.zip(self.slow_rate).map_or(Duration::ZERO, |(since, rate)| {
            Duration::try_from_secs_f64(rest as f64 / rate).unwrap_or(Duration::MAX).saturating_add(now - since)
        })
    }

    /// Notes that the body is sent up to `end`, and that more of it waits.
    pub(super) fn sent(&mut self, now: Instant, end: u64, unconfirmed: usize) {
        self.timed.get_or_insert(Timed { end, sent_at: now, unconfirmed });
    }

    /// Notes that the mirror has the body up to `position`.
    pub(super) fn confirmed(&mut self, now: Instant, position: u64) {
        let Some(timed) = self.timed.take_if(|timed| timed.end <= position) else { return };
        let time = now - timed.sent_at;
        let is_distance = self.quickest.is_none_or(|(least, window)| window < self.window && time < least * 3 / 2);
        self.quickest = self.quickest.into_iter().chain([(time, self.window)]).min();

        let grows = time < QUICK || is_distance && time <= LATE;
        let rate = timed.unconfirmed as f64 / time.as_secs_f64();
        let is_slow = !grows && rate < MIN_RATE;
        self.slow_rate = (is_slow && self.slow_since.is_some()).then_some(rate);
        self.slow_since = self.slow_since.or(Some(timed.sent_at)).filter(|_| is_slow);
        if grows {
            self.window = WINDOW.min(self.window * 2);
        } else if time > LATE {
            self.halve();
        }
    }

    /// Notes that the unconfirmed bytes are sent again.
    pub(super) fn lost(&mut self) {
        (self.timed, self.slow_since, self.slow_rate) = (None, None, None);
        self.halve();
    }

    fn halve(&mut self) {
        self.window = MIN_WINDOW.max(self.window / 2);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends ten windows over a link. Returns the last window, and whether the link counts as slow.
    fn send(pace: &mut Pace, rate: f64, latency: Duration) -> (usize, bool) {
        let mut now = Instant::now();
        for _ in 0..10 {
            let bytes = pace.window();
            pace.sent(now, 0, bytes);
            now += latency + Duration::from_secs_f64(bytes as f64 / rate);
            pace.confirmed(now, 0);
        }
        (pace.window(), !pace.delay(now, 1).is_zero())
    }

    /// Fails if a fast link is not used, or if a window takes so long on a slow one that the mirror reports it as lost.
    #[test]
    fn window_follows_the_rate_of_the_link() {
        let mut pace = Pace::new();
        for (rate, expected) in
            [(5e5, (128 << 10, true)), (1e8, (WINDOW, false)), (2e6, (1 << 20, false)), (1e3, (MIN_WINDOW, true))]
        {
            assert_eq!(send(&mut pace, rate, Duration::ZERO), expected, "{rate}");
        }
    }

    #[test]
    fn distant_store_is_not_slow() {
        assert_eq!(send(&mut Pace::new(), 1e8, Duration::from_millis(400)), (WINDOW, false));
    }
}
