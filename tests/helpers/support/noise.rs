//! Payloads of a given size.

use rand::distr::{Alphanumeric, SampleString};

/// Returns text that compression does not shorten.
pub fn noise(size: usize) -> String {
    Alphanumeric.sample_string(&mut rand::rng(), size)
}
