//! Work whose end the test controls, and the callers that wait for it.

use std::{
    convert::Infallible,
    future::ready,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};

use support::{MS, PATIENCE, noise};
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};
use tower_singleflight::{
    Group,
    group::{Shared, StrictError},
};

/// Work that counts its executions, and ends when the test releases it.
#[derive(Clone)]
pub struct Job(Arc<Inner>);

struct Inner {
    runs: watch::Sender<usize>,
    open: watch::Sender<bool>,
    running: AtomicUsize,
    peak: AtomicUsize,
    padding: String,
}

/// Counts a running execution until it ends or is dropped.
struct Running(Arc<Inner>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.running.fetch_sub(1, SeqCst);
    }
}

impl Job {
    fn new(open: bool, size: usize) -> Self {
        let (runs, open) = (watch::Sender::new(0), watch::Sender::new(open));
        Self(Arc::new(Inner {
            runs,
            open,
            running: AtomicUsize::new(0),
            peak: AtomicUsize::new(0),
            padding: noise(size),
        }))
    }

    /// Returns work that runs until it is released.
    pub fn held() -> Self {
        Self::new(false, 0)
    }

    /// Returns work that ends at once.
    pub fn quick() -> Self {
        Self::new(true, 0)
    }

    /// Returns work that runs until it is released, with a result of at least this many bytes.
    pub fn sized(size: usize) -> Self {
        Self::new(false, size)
    }

    /// Returns the result of the execution with this number.
    pub fn value(&self, run: usize) -> String {
        format!("run {run}{}", self.0.padding)
    }

    pub async fn run(self) -> Result<String, Infallible> {
        let inner = &self.0;
        inner.peak.fetch_max(inner.running.fetch_add(1, SeqCst) + 1, SeqCst);
        let _running = Running(Arc::clone(inner));
        let mut run = 0;
        inner.runs.send_modify(|runs| {
            *runs += 1;
            run = *runs;
        });
        drop(inner.open.subscribe().wait_for(|open| *open).await);
        Ok(self.value(run))
    }

    /// Waits until this many executions have started.
    pub async fn started(&self, runs: usize) {
        let mut seen = self.0.runs.subscribe();
        let begun = timeout(PATIENCE, seen.wait_for(|seen| *seen >= runs)).await;
        assert!(begun.is_ok(), "{} executions instead of {runs}", self.runs());
    }

    /// Ends all current and future executions.
    pub fn release(&self) {
        self.0.open.send_replace(true);
    }

    /// Returns the number of executions.
    pub fn runs(&self) -> usize {
        *self.0.runs.borrow()
    }

    /// Returns the greatest number of concurrent executions.
    pub fn peak(&self) -> usize {
        self.0.peak.load(SeqCst)
    }
}

/// Polls a call once, so that it has started before this returns, and spawns a task for the rest.
pub fn at_once<F>(call: F) -> JoinHandle<F::Output>
where
    F: Future<Output: Send> + Send + 'static,
{
    let mut call = Box::pin(call);
    match call.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => tokio::spawn(ready(output)),
        Poll::Pending => tokio::spawn(call),
    }
}

/// Starts a call.
pub fn call(group: &Group<String>, key: impl AsRef<[u8]>, job: &Job) -> JoinHandle<Shared<String>> {
    let (group, key, job) = (group.clone(), key.as_ref().to_vec(), job.clone());
    at_once(async move { group.run_with_source(key, || job.run()).await.unwrap_or_else(|never| match never {}) })
}

/// Starts a strict call.
pub fn strict(
    group: &Group<String>,
    key: impl AsRef<[u8]>,
    job: &Job,
) -> JoinHandle<Result<String, StrictError<Infallible>>> {
    let (group, key, job) = (group.clone(), key.as_ref().to_vec(), job.clone());
    at_once(async move { group.run_strict(key, || job.run()).await })
}

/// Starts this many calls on one replica.
pub fn callers(
    group: &Group<String>,
    callers: usize,
    key: impl AsRef<[u8]>,
    job: &Job,
) -> Vec<JoinHandle<Shared<String>>> {
    (0..callers).map(|_| call(group, &key, job)).collect()
}

/// Returns the results of all calls, in order. Fails if one of them hangs.
pub async fn answers<T>(calls: impl IntoIterator<Item = JoinHandle<T>>) -> Vec<T> {
    let all = async {
        let mut answers = Vec::new();
        for call in calls {
            answers.push(call.await.expect("a call panicked"));
        }
        answers
    };
    timeout(PATIENCE, all).await.expect("a call did not return")
}

/// Asserts that all callers received this value.
pub fn assert_all(shared: &[Shared<String>], value: &str) {
    assert!(
        !shared.is_empty() && shared.iter().all(|shared| shared.value == value),
        "expected {value:?} for all, got {shared:?}"
    );
}

/// Waits until all replicas use Redis again, and returns the time. Only strict calls fail without Redis.
pub async fn until_recovered(groups: &[Group<String>]) -> Duration {
    let start = Instant::now();
    for (replica, group) in groups.iter().enumerate() {
        while let Err(error) = group.run_strict(format!("recovered {replica}"), || Job::quick().run()).await {
            assert!(start.elapsed() < PATIENCE, "replica {replica} did not recover: {error}");
            sleep(5 * MS).await;
        }
    }
    start.elapsed()
}
