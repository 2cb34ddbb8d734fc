//! Measurements in turns, so that all variants are subject to the same noise.

use std::time::Duration;

/// The number of turns of each variant.
pub const TURNS: usize = 151;

/// Returns the median in microseconds, for turns that wait for another process. They take a third of the time whenever the scheduler
/// happens to run both on one core, so the shortest one would measure luck.
pub fn median(times: &[Duration]) -> f64 {
    let mut times = times.to_vec();
    times.sort_unstable();
    times[times.len() / 2].as_secs_f64() * 1e6
}

/// Returns the shortest time in microseconds, for turns within this process. Other processes only add time to them.
pub fn shortest(times: &[Duration]) -> f64 {
    times.iter().min().expect("each variant has been measured").as_secs_f64() * 1e6
}
