use std::{fmt, sync::Arc, time::Duration};

/// The backoff policy for attempts that fail because of node errors.
///
/// It does not affect callers that are waiting for another holder, because the release wakes them immediately.
///
/// ```
/// use std::time::Duration;
/// use tower_singleflight::mutex::Retry;
///
/// let steady = Retry::fixed(Duration::from_millis(200)).jittered(0.5);
/// let five = Retry::custom(|failures| (failures < 5).then_some(Duration::from_millis(100)));
/// # let _ = (steady, five);
/// ```
#[derive(Clone)]
pub struct Retry {
    delay: Delay,
    jitter: f64,
}

#[derive(Clone)]
enum Delay {
    /// Doubles with every failure, from `first` up to `max`.
    Doubling {
        first: Duration,
        max: Duration,
    },
    Custom(Arc<dyn Fn(u32) -> Option<Duration> + Send + Sync>),
}

impl Retry {
    /// Waits for the same `delay` every time.
    pub fn fixed(delay: Duration) -> Self {
        Self::exponential(delay, delay)
    }

    /// Exponential backoff: waits for `first`, and doubles the delay with every consecutive failure, up to `max`.
    pub fn exponential(first: Duration, max: Duration) -> Self {
        Self::new(Delay::Doubling { first, max })
    }

    /// Calls `delay` with the number of consecutive failures, starting at 1. Return `None` to give up. The limit of
    /// [`max_attempts`](super::Mutex::max_attempts) still applies.
    pub fn custom(delay: impl Fn(u32) -> Option<Duration> + Send + Sync + 'static) -> Self {
        Self::new(Delay::Custom(Arc::new(delay)))
    }

    /// Adds jitter, so that contenders retry at different times: each delay is shortened by a random fraction of at most `share`.
    /// Default: 0, and 0.5 in [`Retry::default`].
    ///
    /// # Panics
    ///
    /// If `share` is not between 0 and 1.
    #[must_use]
    pub fn jittered(self, share: f64) -> Self {
        assert!((0.0..=1.0).contains(&share), "jittered is {share}: set a share between 0 and 1");
        Self { jitter: share, ..self }
    }

    fn new(delay: Delay) -> Self {
        Self { delay, jitter: 0.0 }
    }

    /// Returns the delay after this number of consecutive failures, or `None` to give up.
    #[expect(clippy::disallowed_methods, reason = "jitter is random")]
    pub(super) fn after(&self, failures: u32) -> Option<Duration> {
        let delay = match &self.delay {
            Delay::Doubling { first, max } => {
                let doubled = 1_u32.checked_shl(failures.saturating_sub(1)).unwrap_or(u32::MAX);
                first.saturating_mul(doubled).min(*max)
            }
            Delay::Custom(delay) => delay(failures)?,
        };
        let share = rand::random_range(0.0..=self.jitter);
        // The conversion fails for `Duration::MAX` only.
        let jitter = Duration::try_from_secs_f64(delay.as_secs_f64() * share).unwrap_or(delay);
        Some(delay.saturating_sub(jitter))
    }
}

/// Exponential from 50 ms up to 1 s, jittered by up to a half.
impl Default for Retry {
    fn default() -> Self {
        Self::exponential(Duration::from_millis(50), Duration::from_secs(1)).jittered(0.5)
    }
}

impl fmt::Debug for Retry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = f.debug_struct("Retry");
        match &self.delay {
            Delay::Doubling { first, max } => debug.field("first", first).field("max", max),
            Delay::Custom(_) => debug.field("delay", &"custom"),
        };
        debug.field("jitter", &self.jitter).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_up_to_its_limit() {
        let millis = Duration::from_millis;
        let first_five = |retry: Retry| [1, 2, 3, 4, 5].map(|failures| retry.after(failures).unwrap().as_millis());
        assert_eq!(first_five(Retry::fixed(millis(7))), [7; 5]);
        assert_eq!(first_five(Retry::exponential(millis(10), millis(70))), [10, 20, 40, 70, 70]);
        for failures in [31, 32, 33, 64, u32::MAX] {
            for first in [millis(1), Duration::MAX] {
                assert_eq!(Retry::exponential(first, millis(9)).after(failures), Some(millis(9)), "{failures}");
            }
        }
    }
}
