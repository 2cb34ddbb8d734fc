//! A clock for upper limits, which leaves out the time in which a busy machine does not run the test.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::{
    task::JoinHandle,
    time::{Instant, MissedTickBehavior, interval_at},
};

const TICK: Duration = Duration::from_millis(5);

/// Counts the ticks of a timer, and does not make up for missed ones. On an idle machine it shows the real time, so it still catches a
/// caller that waits for a lease or a timeout. It never shows more, so it is of no use for a lower limit.
pub struct Stopwatch {
    ticks: Arc<AtomicU32>,
    task: JoinHandle<()>,
}

impl Stopwatch {
    pub fn start() -> Self {
        let ticks = Arc::<AtomicU32>::default();
        let counted = Arc::clone(&ticks);
        let mut timer = interval_at(Instant::now() + TICK, TICK);
        timer.set_missed_tick_behavior(MissedTickBehavior::Delay);

        let task = tokio::spawn(async move {
            loop {
                timer.tick().await;
                counted.fetch_add(1, Relaxed);
            }
        });
        Self { ticks, task }
    }

    pub fn elapsed(&self) -> Duration {
        TICK * self.ticks.load(Relaxed)
    }
}

impl Drop for Stopwatch {
    fn drop(&mut self) {
        self.task.abort();
    }
}
