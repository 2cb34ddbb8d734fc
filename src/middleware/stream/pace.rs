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

/// A path is slow if it carries fewer bytes per second than this in [`SLOW_SAMPLES`] samples in a row.
const MIN_RATE: f64 = 1e6;

/// One pause of a process can spoil two samples.
const SLOW_SAMPLES: u32 = 4;

/// The shortest time of a sample.
const SAMPLE: Duration = Duration::from_millis(100);

/// It also takes this many round trips to the store, so that the window has the time to grow.
const SAMPLE_TRIPS: u32 = 8;

/// The window of one sender, and the speed of its path.
pub(super) struct Pace {
    window: usize,
    /// The packet that is being timed.
    timed: Option<Timed>,
    /// The shortest time so far, with its window.
    quickest: Option<(Duration, usize)>,
    /// The shortest time in which the store has taken a packet.
    round_trip: Option<Duration>,
    slow: Option<Slow>,
}

/// A time in which only the path has limited the sender, and all samples were slow.
struct Slow {
    first: Mark,
    last: Mark,
    samples: u32,
}

/// A position that the mirror had at some time.
#[derive(Clone, Copy)]
struct Mark {
    at: Instant,
    position: u64,
}

impl Slow {
    /// A rate that doubles is only limited by a window that is still growing.
    fn is_continued_by(&self, mark: Mark) -> bool {
        let rate = mark.rate_since(self.last);
        rate < MIN_RATE && (self.samples < 2 || rate < 2.0 * self.last.rate_since(self.first))
    }
}

impl Mark {
    fn rate_since(self, earlier: Self) -> f64 {
        (self.position - earlier.position) as f64 / (self.at - earlier.at).as_secs_f64()
    }
}

struct Timed {
    end: u64,
    sent_at: Instant,
}

impl Pace {
    pub(super) fn new() -> Self {
        Self { window: MIN_WINDOW, timed: None, quickest: None, round_trip: None, slow: None }
    }

    pub(super) fn window(&self) -> usize {
        self.window
    }

    /// Returns the size of a packet. Small ones let the news of a slow path through sooner.
    pub(super) fn packet(&self) -> usize {
        if self.window < WINDOW { (self.window / 8).max(MIN_WINDOW / 4) } else { WINDOW / 4 }
    }

    /// Returns for how long the path will have been slow when it has carried the `rest`. That is zero unless it is slow.
    pub(super) fn delay(&self, rest: u64) -> Duration {
        let slow = self.slow.as_ref().filter(|slow| slow.samples >= SLOW_SAMPLES);
        slow.map_or(Duration::ZERO, |Slow { first, last, .. }| {
            let ahead = Duration::try_from_secs_f64(rest as f64 / last.rate_since(*first)).unwrap_or(Duration::MAX);
            ahead.saturating_add(last.at - first.at)
        })
    }

    /// Notes that the body is sent up to `end`, and that more of it waits.
    pub(super) fn sent(&mut self, now: Instant, end: u64) {
        self.timed.get_or_insert(Timed { end, sent_at: now });
    }

    /// Notes the time that the store has needed to take a packet.
    pub(super) fn stored(&mut self, time: Duration) {
        self.round_trip = self.round_trip.into_iter().chain([time]).min();
    }

    /// Notes that the mirror has more of the body. `is_busy` says that nothing but the path keeps the sender from sending more.
    pub(super) fn confirmed(&mut self, now: Instant, position: u64, is_busy: bool) {
        self.sample(Mark { at: now, position }, is_busy);

        let Some(timed) = self.timed.take_if(|timed| timed.end <= position) else { return };
        let time = now - timed.sent_at;
        let is_distance = self.quickest.is_none_or(|(least, window)| window < self.window && time < least * 3 / 2);
        self.quickest = self.quickest.into_iter().chain([(time, self.window)]).min();
        if time > LATE {
            self.halve();
        } else if time < QUICK || is_distance {
            self.window = WINDOW.min(self.window * 2);
        }
    }

    fn sample(&mut self, mark: Mark, is_busy: bool) {
        let least = SAMPLE.max(self.round_trip.unwrap_or_default() * SAMPLE_TRIPS);
        match &mut self.slow {
            // Reports pile up while a packet is sent.
            Some(slow) if is_busy && mark.at - slow.last.at < SAMPLE / 10 => slow.last.position = mark.position,
            Some(slow) if is_busy && mark.at - slow.last.at < least => {}
            Some(slow) if is_busy && slow.is_continued_by(mark) => {
                (slow.last, slow.samples) = (mark, slow.samples.saturating_add(1));
            }
            _ => self.slow = is_busy.then_some(Slow { first: mark, last: mark, samples: 0 }),
        }
    }

    /// Notes that the unconfirmed bytes are sent again.
    pub(super) fn lost(&mut self) {
        (self.timed, self.slow) = (None, None);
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
        let (mut now, mut end) = (Instant::now(), 0);
        pace.slow = None;
        for _ in 0..10 {
            let bytes = pace.window();
            end += bytes as u64;
            pace.sent(now, end);
            now += latency + Duration::from_secs_f64(bytes as f64 / rate);
            pace.confirmed(now, end, true);
        }
        (pace.window(), !pace.delay(1).is_zero())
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
