//! One task for each runtime, which gives an [`InlineDriver`] a task of its own when it gets old, even if its request is stalled or blocked.
//!
//! It also polls those that only wait for the store to acknowledge a result, so that no client waits for that.

use std::{
    collections::{HashMap, VecDeque, hash_map::Entry},
    pin::pin,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{
    runtime::{Handle, Id},
    sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
    time::{Instant, sleep_until},
};

use super::inline_driver::InlineDriver;
use crate::sync::lock;

/// The age at which a driver moves, because the first renewal of its lease is due.
const MAX_AGE: Duration = Duration::from_millis(250);

/// The drivers of each runtime whose timer runs.
#[derive(Clone, Default)]
pub(super) struct DriverTimers(Arc<Mutex<HashMap<Id, Drivers>>>);

struct Drivers {
    /// Each with the time at which it moves, in that order.
    young: VecDeque<(Instant, Arc<InlineDriver>)>,
    woken: UnboundedSender<Arc<InlineDriver>>,
}

/// The task for one runtime.
struct Timer {
    timers: DriverTimers,
    /// `None` once it has no drivers.
    runtime: Option<Id>,
}

impl DriverTimers {
    /// Returns a driver for its request to poll. A running timer is not woken, because it never sleeps longer than [`MAX_AGE`].
    pub(super) fn add(&self, driver: impl Future<Output = ()> + Send + 'static, runtime: &Handle) -> Arc<InlineDriver> {
        let mut timers = lock(&self.0);
        let (drivers, receiver) = match timers.entry(runtime.id()) {
            Entry::Occupied(drivers) => (drivers.into_mut(), None),
            Entry::Vacant(place) => {
                let (woken, receiver) = unbounded_channel();
                (place.insert(Drivers { young: VecDeque::new(), woken }), Some(receiver))
            }
        };
        let due = Instant::now() + MAX_AGE;
        let driver = InlineDriver::new(driver, runtime.clone(), drivers.woken.clone());
        drivers.young.push_back((due, Arc::clone(&driver)));

        // A runtime that is shutting down drops the task immediately, which takes the lock.
        drop(timers);
        if let Some(woken) = receiver {
            runtime.spawn(Timer { timers: self.clone(), runtime: Some(runtime.id()) }.run(due, woken));
        }
        driver
    }
}

impl Timer {
    async fn run(mut self, due: Instant, mut woken: UnboundedReceiver<Arc<InlineDriver>>) {
        let mut sleep = pin!(sleep_until(due));
        loop {
            tokio::select! {
                biased;
                () = &mut sleep => {
                    let Some(due) = self.move_old_drivers() else { return };
                    sleep.as_mut().reset(due);
                }
                Some(driver) = woken.recv() => driver.poll(),
            }
        }
    }

    /// Returns when to look again, or `None` if no driver was added since the last look.
    fn move_old_drivers(&mut self) -> Option<Instant> {
        let now = Instant::now();
        let mut timers = lock(&self.timers.0);
        let young = &mut timers.get_mut(&self.runtime?)?.young;
        if young.is_empty() {
            timers.remove(&self.runtime.take()?);
            return None;
        }

        let count = young.iter().take_while(|(due, driver)| *due <= now || driver.is_gone()).count();
        let old: Vec<_> = young.drain(..count).collect();
        let due = young.front().map_or(now + MAX_AGE, |(due, _)| *due);
        drop(timers);
        for (_, driver) in old {
            driver.move_to_task();
        }
        Some(due)
    }
}

/// If the task ends with its runtime, so do the tasks of its drivers, which lets their callers run their own work.
impl Drop for Timer {
    fn drop(&mut self) {
        let drivers = self.runtime.and_then(|runtime| lock(&self.timers.0).remove(&runtime));
        for (_, driver) in drivers.into_iter().flat_map(|drivers| drivers.young) {
            driver.move_to_task();
        }
    }
}
