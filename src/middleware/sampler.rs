//! Draws samples of requests.

use std::sync::atomic::{AtomicU64, Ordering};

/// 2⁶⁴ divided by the golden ratio.
const STEP: u64 = 0x9e37_79b9_7f4a_7c15;

/// Gives each request a lot. The requests whose lots are below a threshold are a sample.
///
/// Consecutive lots are spread evenly. Unlike random numbers they never exceed a share by chance, and unlike "every hundredth request"
/// they do not fall into step with a client that cycles through its pages.
#[derive(Debug, Default)]
pub(crate) struct Sampler(AtomicU64);

impl Sampler {
    #[inline]
    pub(crate) fn draw(&self) -> u64 {
        self.0.fetch_add(STEP, Ordering::Relaxed).wrapping_add(STEP)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a page of a fixed cycle is never drawn, or more often than its share.
    #[test]
    fn sample_covers_each_position_of_a_cycle() {
        for cycle in [1, 2, 5, 10, 100] {
            let sampler = Sampler::default();
            let mut drawn = vec![0; cycle];
            for request in 0..1000 * cycle {
                drawn[request % cycle] += usize::from(sampler.draw() < u64::MAX / 10);
            }
            assert!(drawn.iter().all(|count| (90..=110).contains(count)), "{drawn:?}");
        }
    }
}
