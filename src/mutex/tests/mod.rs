//! Mutexes on nodes with controllable faults, on a paused clock: all times are exact.

mod chaos;
mod cleanup;
mod faulty;
mod guards;
mod handover;
mod long_leases;
mod options;
mod outages;
mod quorum;
mod renewal;
mod waiting;

use std::{sync::Arc, time::Duration};

use tokio::{task::JoinHandle, time::Instant};

use self::faulty::{Faulty, Mode, elsewhere};
use super::{LockError, Mutex, MutexGuard, Retry, Token};
use crate::backend::Memory;

const TTL: Duration = Duration::from_secs(10);
const MS: Duration = Duration::from_millis(1);

/// The validity time of a lease of [`TTL`]: 1 % and 2 ms less.
const SURE: Duration = Duration::from_millis(9_898);

/// Replaces the time limit of a node, which is a tenth of the TTL by default.
fn with_node_timeout(mut mutex: Mutex, timeout: Duration) -> Mutex {
    Arc::make_mut(&mut mutex.config).key.timeout = timeout;
    mutex
}

/// Lets all tasks run that are ready.
async fn settle() {
    for _ in 0..50 {
        tokio::task::yield_now().await;
    }
}

/// Returns the value of `work`, and the time that it took.
async fn timed<T>(work: impl Future<Output = T>) -> (T, Duration) {
    let start = Instant::now();
    let value = work.await;
    (value, start.elapsed())
}

fn is_taken<T>(outcome: Result<T, LockError>) -> bool {
    matches!(outcome, Err(LockError::Taken(_)))
}

/// A caller that waits for the lock in a task. It returns its guard, and the time at which it received it.
type Waiter = JoinHandle<(MutexGuard, Instant)>;

fn wait_for(mutex: Mutex) -> Waiter {
    tokio::spawn(async move { (mutex.lock().await.unwrap(), Instant::now()) })
}

/// Releases the lock, and returns the time until the waiter holds it.
async fn handover_time(guard: MutexGuard, waiter: Waiter) -> Duration {
    let released = Instant::now();
    guard.unlock().await.unwrap();
    waiter.await.unwrap().1 - released
}
