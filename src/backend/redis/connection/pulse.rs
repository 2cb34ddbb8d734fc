//! Whether the runtime keeps up while Redis is bypassed.
//!
//! Requests that bypass Redis run their work. If that saturates the runtime, the pings and reconnects that would end the bypass wait
//! behind it, while new requests add more. So a verdict against Redis holds only while the runtime is quick enough to revise it.
//! Otherwise requests wait for Redis, which lets the runtime catch up.

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use tokio::{
    runtime::Handle,
    time::{Instant, sleep},
};

use crate::sync::lock;

const BEAT: Duration = Duration::from_millis(25);

/// A beat that takes longer is not in time.
const SLOW_BEAT: Duration = Duration::from_millis(75);

/// The time without a beat in time after which the runtime is behind.
const BEHIND: Duration = Duration::from_millis(150);

/// The time after the last question at which the beats stop.
const IDLE: Duration = Duration::from_secs(2);

/// Measures the delay of the runtime, as long as it is asked. Clones share the measurement.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pulse(Arc<Mutex<Option<Beats>>>);

#[derive(Debug)]
struct Beats {
    in_time: Instant,
    asked: Instant,
}

/// Ends the measurement when its task ends, also with its runtime.
struct Measuring(Pulse);

impl Pulse {
    /// Returns whether the runtime has lately run a task in time.
    pub(crate) fn is_steady(&self) -> bool {
        let now = Instant::now();
        let mut beats = self.beats();
        if let Some(beats) = &mut *beats {
            beats.asked = now;
            return now.saturating_duration_since(beats.in_time) < BEHIND;
        }

        if let Ok(runtime) = Handle::try_current() {
            *beats = Some(Beats { in_time: now, asked: now });
            // A runtime that is shutting down drops the task immediately, which takes the lock.
            drop(beats);
            runtime.spawn(Measuring(self.clone()).run());
        }
        true
    }

    fn beats(&self) -> MutexGuard<'_, Option<Beats>> {
        lock(&self.0)
    }
}

impl Measuring {
    async fn run(self) {
        loop {
            let start = Instant::now();
            sleep(BEAT).await;
            let mut beats = self.0.beats();
            let Some(beats) = beats.as_mut() else { return };
            if start.elapsed() < SLOW_BEAT {
                beats.in_time = Instant::now();
                if beats.asked.elapsed() > IDLE {
                    return;
                }
            }
        }
    }
}

impl Drop for Measuring {
    fn drop(&mut self) {
        *self.0.beats() = None;
    }
}

#[cfg(test)]
mod tests {
    use tokio::{task::yield_now, time::advance};

    use super::*;

    /// Fails if late beats count, or if the verdict does not return with the runtime.
    #[tokio::test(start_paused = true)]
    async fn pulse_is_unsteady_while_the_runtime_is_behind() {
        let pulse = Pulse::default();
        assert!(pulse.is_steady());
        sleep(IDLE / 2).await;
        assert!(pulse.is_steady());

        for _ in 0..3 {
            advance(2 * SLOW_BEAT).await;
            yield_now().await;
        }
        assert!(!pulse.is_steady());

        sleep(3 * BEAT).await;
        assert!(pulse.is_steady());
    }
}
