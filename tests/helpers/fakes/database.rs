//! A database that holds one version number, and records its load.

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use tokio::{
    sync::Semaphore,
    time::{Instant, sleep},
};

/// Clones share their state. By default, there is a connection for every query.
#[derive(Clone)]
pub struct Database {
    pool: Arc<Semaphore>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    version: usize,
    /// The times at which the writes with a lag become visible.
    lagging: Vec<Instant>,
    started: Vec<u32>,
    running: usize,
    peak: usize,
}

/// Counts as a running query until it is dropped.
pub struct Connection(Database);

impl Default for Database {
    fn default() -> Self {
        Self::with_pool(Semaphore::MAX_PERMITS)
    }
}

impl Database {
    pub fn with_pool(connections: usize) -> Self {
        Self { pool: Arc::new(Semaphore::new(connections)), state: Arc::default() }
    }

    /// Waits for a connection in FIFO order, and records the start of a query for `id`. A cancelled caller leaves the queue.
    pub async fn connect(&self, id: u32) -> Connection {
        self.pool.acquire().await.expect("the pool is never closed").forget();

        let mut state = self.state();
        state.started.push(id);
        state.running += 1;
        state.peak = state.peak.max(state.running);
        Connection(self.clone())
    }

    /// Runs a query that takes `time`, and returns the version that was visible at its start.
    pub async fn read(&self, time: Duration) -> usize {
        self.connect(0).await.read(time).await
    }

    /// Commits a write that reads show after `lag`, and returns its version.
    pub fn write(&self, lag: Duration) -> usize {
        let mut state = self.state();
        state.lagging.extend((!lag.is_zero()).then(|| Instant::now() + lag));
        state.version += 1;
        state.version
    }

    /// Ends the lag of all writes so far.
    pub fn catch_up(&self) {
        self.state().lagging.clear();
    }

    /// Returns the number of writes.
    pub fn committed(&self) -> usize {
        self.state().version
    }

    /// Returns the number of writes that a read would show now.
    pub fn visible(&self) -> usize {
        let state = self.state();
        let now = Instant::now();
        state.version - state.lagging.iter().filter(|visible| now < **visible).count()
    }

    /// Returns the number of queries that have started.
    pub fn queries(&self) -> usize {
        self.state().started.len()
    }

    /// Returns the ids of the queries, in the order of their start.
    pub fn started(&self) -> Vec<u32> {
        self.state().started.clone()
    }

    /// Returns the greatest number of concurrent queries.
    pub fn peak(&self) -> usize {
        self.state().peak
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

impl Connection {
    /// Returns the version that is visible now, after `time`. As on a real database, the query runs on if its caller leaves.
    pub async fn read(self, time: Duration) -> usize {
        let version = self.0.visible();
        if !time.is_zero() {
            let running = tokio::spawn(async move {
                sleep(time).await;
                drop(self);
            });
            // It fails only when the runtime shuts down.
            let _ = running.await;
        }
        version
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.0.state().running -= 1;
        self.0.pool.add_permits(1);
    }
}
