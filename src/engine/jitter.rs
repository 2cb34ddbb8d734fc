//! Spreads the expiry of results that were stored at the same time.

use std::time::Duration;

/// The resolution of stored lifetimes. A TTL of zero would mean that the result is not cached.
const MIN_TTL: Duration = Duration::from_millis(1);

/// The largest share by which a TTL is shortened.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Jitter(f64);

impl Jitter {
    pub(crate) fn is_valid(share: f64) -> bool {
        (0.0..=1.0).contains(&share)
    }

    #[track_caller]
    pub(crate) fn new(share: f64) -> Self {
        assert!(Self::is_valid(share), "`ttl_jitter` is {share}: use a share from 0 to 1, such as 0.1");
        Self(share)
    }

    /// Returns `ttl` without a random part.
    #[expect(clippy::disallowed_methods, reason = "jitter is random")]
    pub(crate) fn shorten(self, ttl: Duration) -> Duration {
        if self.0 == 0.0 || ttl <= MIN_TTL {
            return ttl;
        }
        // The factor is below 1, so even `Duration::MAX` does not overflow.
        ttl.saturating_sub(ttl.mul_f64(self.0 * rand::random::<f64>())).max(MIN_TTL)
    }
}
