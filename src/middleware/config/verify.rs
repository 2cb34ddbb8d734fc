//! The setting `verify`.

use std::fmt;

/// The share of hits that are checked, as a fraction of `u64::MAX`.
#[derive(Clone, Copy, Default)]
pub(crate) struct VerifiedShare(u64);

impl VerifiedShare {
    pub(crate) fn is_valid(share: f64) -> bool {
        (0.0..=1.0).contains(&share)
    }

    #[track_caller]
    #[expect(clippy::cast_sign_loss, reason = "the share is not negative")]
    pub(crate) fn new(share: f64) -> Self {
        assert!(Self::is_valid(share), "`verify` is {share}: use a share from 0 to 1, such as 0.01");
        Self((share * u64::MAX as f64) as u64)
    }

    pub(crate) fn is_on(self) -> bool {
        self.0 > 0
    }

    pub(crate) fn contains(self, lot: u64) -> bool {
        lot <= self.0
    }
}

impl fmt::Debug for VerifiedShare {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (self.0 as f64 / u64::MAX as f64).fmt(f)
    }
}
