use std::{fmt, future::poll_fn, pin::pin, sync::Arc, task::Poll, time::Duration};

use tokio::time::timeout;

use super::{
    acquisition::Acquisition,
    config::Config,
    context::LockContext,
    error::LockError,
    guard::MutexGuard,
    held::HeldLock,
    info::{self, LockInfo},
    node::Nodes,
    retry::Retry,
    token::Token,
};
use crate::monitor::LockMonitor;

/// A distributed lock, for mutual exclusion across processes.
///
/// Mutexes with the same name, prefix and nodes refer to the same lock. Cloning is cheap. The lock is not reentrant: a task that
/// holds it and calls [`lock`](Self::lock) again waits for itself.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
/// use tower_singleflight::{Mutex, backend::Memory};
///
/// // In production: `Redis` handles of three independent servers.
/// let nodes = [Memory::new(), Memory::new(), Memory::new()];
/// let mutex = Mutex::new(nodes, "stock:7").ttl(Duration::from_secs(10));
///
/// let guard = mutex.lock().await?;
/// tokio::select! {
///     biased; // after a pause, both branches can be ready, and the loss must win
///     () = guard.lost() => eprintln!("the lock was lost: another process may have it"),
///     () = async { /* the critical section */ } => guard.unlock().await?,
/// }
/// # Ok(()) }
/// ```
#[doc(alias = "redlock")]
#[doc(alias = "redsync")]
#[doc(alias = "lease")]
#[derive(Clone)]
pub struct Mutex {
    pub(super) config: Arc<Config>,
}

impl Mutex {
    /// Creates a lock with this name. `nodes` is a single backend handle, or an array or `Vec` of handles to independent servers.
    ///
    /// Use an odd number of nodes, because adding one to an odd number tolerates no additional failures. Two handles connected to
    /// the same server count as two nodes, which breaks the guarantee. A primary with its replicas counts as one node, and so does a
    /// whole cluster. Create the handles with `connect_lazy`, so that your process can start while a node is down.
    ///
    /// # Panics
    ///
    /// If there are no nodes, two of them are clones of one handle, or the name is empty.
    pub fn new(nodes: impl Into<Nodes>, name: impl Into<String>) -> Self {
        Self { config: Arc::new(Config::new(nodes.into(), name.into().into())) }
    }

    /// Waits until the lock is free, and acquires it.
    ///
    /// # Errors
    ///
    /// - [`LockError::Quorum`] if too many nodes fail in 8 consecutive attempts, which takes 2 to 5 s with the default
    ///   [`retry`](Self::retry) policy. With [`fail_fast`](Self::fail_fast), or if the nodes are misconfigured, the first
    ///   failure is returned. A caller that waits behind another one in this process counts that caller's failures as its
    ///   own, so the queue adds at most two attempts of that caller, with their backoff.
    /// - [`LockError::TimedOut`] after [`wait_timeout`](Self::wait_timeout), if it is set.
    /// - The error of the last attempt after [`max_attempts`](Self::max_attempts), if it is set.
    /// - [`LockError::Cancelled`] if the retry policy gives up.
    ///
    /// # Panics
    ///
    /// Outside a tokio runtime.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the caller leaves the queue. A lock that it was granted is released in the background.
    pub async fn lock(&self) -> Result<MutexGuard, LockError> {
        Ok(MutexGuard::new(self.acquire(self.config.wait_timeout).await?))
    }

    /// Waits at most `timeout` to acquire the lock. A zero timeout makes a single attempt, like [`try_lock`](Self::try_lock).
    ///
    /// # Errors
    ///
    /// The same as for [`lock`](Self::lock). [`LockError::TimedOut`] contains the error of the last attempt.
    ///
    /// # Panics
    ///
    /// Outside a tokio runtime.
    ///
    /// # Cancel safety
    ///
    /// The same as for [`lock`](Self::lock).
    pub async fn lock_timeout(&self, timeout: Duration) -> Result<MutexGuard, LockError> {
        Ok(MutexGuard::new(self.acquire(Some(timeout)).await?))
    }

    /// Acquires the lock if it is free, without waiting for another holder.
    ///
    /// If this process has just dropped a guard of the lock, the call first waits for that release, for at most a second.
    ///
    /// # Errors
    ///
    /// [`LockError::Taken`] if another caller holds the lock or waits for it. [`LockError::Quorum`] if too many nodes fail.
    ///
    /// # Panics
    ///
    /// Outside a tokio runtime.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, a lock that it was granted is released in the background.
    pub async fn try_lock(&self) -> Result<MutexGuard, LockError> {
        Ok(MutexGuard::new(Acquisition::try_now(Arc::clone(&self.config)).await?))
    }

    /// Waits for the lock, runs `work`, releases the lock, and returns the value of `work`.
    ///
    /// The lock is renewed while `work` runs. If the lock is lost, `work` is dropped. `work` runs inside the returned future,
    /// so it can borrow local variables.
    ///
    /// # Errors
    ///
    /// The same as for [`lock`](Self::lock), plus [`LockError::Expired`] or [`LockError::NotHeld`] if the lock was lost before
    /// `work` finished. A failed release is not an error, and is retried in the background.
    ///
    /// # Panics
    ///
    /// Outside a tokio runtime, and if `work` panics. The lock is released in that case.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, `work` is dropped, and the lock is released in the background.
    pub async fn with_lock<T>(&self, work: impl AsyncFnOnce() -> T) -> Result<T, LockError> {
        let held = self.acquire(self.config.wait_timeout).await?;
        Self::run_while_held(held, work).await
    }

    /// Like [`with_lock`](Self::with_lock), but returns [`LockError::Taken`] instead of waiting for the lock.
    ///
    /// # Errors
    ///
    /// The same as for [`try_lock`](Self::try_lock), and those of [`with_lock`](Self::with_lock) for a lock that was lost.
    ///
    /// # Panics
    ///
    /// The same as for [`with_lock`](Self::with_lock).
    ///
    /// # Cancel safety
    ///
    /// The same as for [`with_lock`](Self::with_lock).
    pub async fn try_with_lock<T>(&self, work: impl AsyncFnOnce() -> T) -> Result<T, LockError> {
        let held = Acquisition::try_now(Arc::clone(&self.config)).await?;
        Self::run_while_held(held, work).await
    }

    /// Takes over a lock from another guard, usually in another process, and extends it.
    ///
    /// The other guard must have been consumed with [`into_token`](MutexGuard::into_token).
    ///
    /// # Errors
    ///
    /// [`LockError::NotHeld`] if the lock is not held with this token, for example because it has expired. [`LockError::Quorum`]
    /// if too many nodes fail, in which case the call can be retried.
    ///
    /// # Panics
    ///
    /// Outside a tokio runtime.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the lock may have been extended. The call can be retried.
    pub async fn from_token(&self, token: Token) -> Result<MutexGuard, LockError> {
        let held = HeldLock::take_over(LockContext::new(Arc::clone(&self.config), token)).await?;
        Ok(MutexGuard::new(held))
    }

    /// Returns details of the current holder, or `None` if the lock is free.
    ///
    /// The lock may have changed by the time this returns.
    ///
    /// # Errors
    ///
    /// [`LockError::Quorum`] if too many nodes fail.
    ///
    /// # Panics
    ///
    /// Outside a tokio runtime.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it changes nothing.
    pub async fn info(&self) -> Result<Option<LockInfo>, LockError> {
        info::inspect(&self.config).await
    }

    /// Returns whether the lock is held. See [`info`](Self::info).
    ///
    /// # Errors
    ///
    /// The same as for [`info`](Self::info).
    ///
    /// # Panics
    ///
    /// Outside a tokio runtime.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it changes nothing.
    pub async fn is_locked(&self) -> Result<bool, LockError> {
        Ok(self.info().await?.is_some())
    }

    async fn acquire(&self, limit: Option<Duration>) -> Result<Arc<HeldLock>, LockError> {
        let (mut last, _wait) = (None, self.config.monitor.wait());
        if limit == Some(Duration::ZERO) {
            // No answer of a node could arrive in time, so zero means one attempt.
            let attempt = Acquisition::try_now(Arc::clone(&self.config)).await;
            return attempt.map_err(|last| LockError::TimedOut { waited: Duration::ZERO, last: Some(Box::new(last)) });
        }

        let acquisition = Acquisition::wait(Arc::clone(&self.config), &mut last);
        match limit {
            None => acquisition.await,
            Some(limit) => timeout(limit, acquisition)
                .await
                .unwrap_or_else(|_| Err(LockError::TimedOut { waited: limit, last: last.map(Box::new) })),
        }
    }

    /// Runs `work` until it ends or the lock is lost, and releases the lock.
    async fn run_while_held<T>(held: Arc<HeldLock>, work: impl AsyncFnOnce() -> T) -> Result<T, LockError> {
        let guard = MutexGuard::new(held);
        let value = {
            let mut work = pin!(work());
            // The clock is read before each poll: a process that was paused may continue before its timers expire.
            let work = poll_fn(|cx| match guard.is_valid() {
                true => work.as_mut().poll(cx).map(Some),
                false => Poll::Ready(None),
            });
            tokio::select! {
                biased;
                value = work => value,
                () = guard.lost() => None,
            }
        };
        let Some(value) = value else { return Err(guard.end_error()) };
        // Work that blocked the thread may have run past the end of the lease.
        if !guard.is_valid() {
            return Err(guard.end_error());
        }
        let _ = guard.unlock().await;
        Ok(value)
    }
}

impl fmt::Debug for Mutex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mutex").field("config", &self.config).finish_non_exhaustive()
    }
}

/// Settings. Each method returns the mutex with one setting changed. Existing clones keep their settings.
impl Mutex {
    fn set(mut self, set: impl FnOnce(&mut Config)) -> Self {
        set(Arc::make_mut(&mut self.config));
        self
    }

    /// Sets how long the lock is held without an extension. Default: 10 s.
    ///
    /// This is also how long other callers wait for a holder that has died. The next waiter then receives the lock within 50 ms after
    /// the lease ends, as it does if the message about a release is lost. If a long lease is shortened or deleted, waiters in other
    /// processes notice that within 10 s.
    ///
    /// A longer TTL survives longer Redis outages and process pauses. To keep locks through a Redis failover, set 1.5 times the
    /// duration of that failover, because a third of the TTL may have passed since the last renewal.
    ///
    /// A request to a node times out after a tenth of the TTL, so a hanging node can delay each attempt by that long. Use at least one
    /// second, so that a slow reply does not count as a failed node.
    ///
    /// # Panics
    ///
    /// If it is zero, longer than 30 years, or not longer than the [drift](Self::drift_factor), which is at least 2 ms.
    #[must_use]
    pub fn ttl(self, ttl: Duration) -> Self {
        self.config.check_ttl("ttl", ttl);
        self.set(|config| config.set_ttl(ttl))
    }

    /// Sets the number of attempts after which [`lock`](Self::lock) gives up and returns the last error. Default: no limit while
    /// another holder has the lock, and 8 consecutive attempts that fail because of node errors.
    ///
    /// Between two attempts, the caller waits until the holder releases the lock or its lease ends. Meanwhile it checks the lease of
    /// another process every 10 s, which does not count as an attempt.
    ///
    /// # Panics
    ///
    /// If it is zero.
    #[must_use]
    pub fn max_attempts(self, attempts: u32) -> Self {
        assert!(attempts > 0, "max_attempts is zero: set at least one");
        self.set(|config| config.max_attempts = Some(attempts))
    }

    /// Sets how long [`lock`](Self::lock) and [`with_lock`](Self::with_lock) wait. Zero makes a single attempt. Default: no
    /// limit.
    #[must_use]
    pub fn wait_timeout(self, timeout: Duration) -> Self {
        self.set(|config| config.wait_timeout = Some(timeout))
    }

    /// Sets the backoff after an attempt that failed because of node errors. Default: [`Retry::default`], which is exponential
    /// from 50 ms to 1 s, with jitter.
    #[must_use]
    pub fn retry(self, retry: Retry) -> Self {
        self.set(|config| config.retry = retry)
    }

    /// Sets the fraction of a lease that the holder leaves unused to allow for clock drift. Another 2 ms are always reserved.
    /// Default: 0.01, as in the description of Redlock.
    ///
    /// # Panics
    ///
    /// If it is not in the range `0.0..1.0`, or leaves nothing of the TTL.
    #[must_use]
    pub fn drift_factor(self, factor: f64) -> Self {
        assert!((0.0..1.0).contains(&factor), "drift_factor is {factor}: set a share from 0 to less than 1");
        let mutex = self.set(|config| config.drift_factor = factor);
        mutex.config.check_ttl("drift_factor", mutex.config.ttl);
        mutex
    }

    /// Sets whether [`lock`](Self::lock) returns after the first attempt that fails because of node errors. Default: `false`, so
    /// it [retries](Self::retry).
    #[must_use]
    pub fn fail_fast(self, fail_fast: bool) -> Self {
        self.set(|config| config.fail_fast = fail_fast)
    }

    /// Sets whether a held lock is renewed in the background until its guard is dropped. Default: `true`.
    ///
    /// A renewal follows after a third of the validity time, and after at most 3.3 s. A lock that is released before then needs none.
    /// With `false`, the lock expires after its [TTL](Self::ttl) unless the guard [extends](MutexGuard::extend) it.
    ///
    /// A holder that hangs keeps a renewed lock for as long as its runtime keeps running.
    ///
    /// Each renewal costs one round trip to each node, and runs on the async runtime. Move blocking code into
    /// `spawn_blocking`, together with the guard. Such code cannot be cancelled when the lock is lost, so it should
    /// check [`is_valid`](MutexGuard::is_valid) between steps.
    #[must_use]
    pub fn auto_renew(self, renew: bool) -> Self {
        self.set(|config| config.auto_renew = renew)
    }

    /// Sets a description of the holder, which other callers receive in [`LockError::Taken`](crate::LockError::Taken) and
    /// [`info`](Self::info). Default: none.
    #[must_use]
    pub fn metadata(self, metadata: impl Into<String>) -> Self {
        let metadata = metadata.into();
        self.set(|config| config.metadata = Some(metadata.into()))
    }

    /// Sets the value of the `lock` label in metrics and logs. Default: empty, because lock names often contain IDs and would
    /// cause high cardinality.
    #[must_use]
    pub fn label(self, label: &str) -> Self {
        self.set(|config| config.monitor = LockMonitor::new(label))
    }

    /// Sets the token of all guards. Default: a random token for each guard.
    ///
    /// Two processes that use the same token at the same time both hold the lock.
    #[must_use]
    pub fn token(self, token: Token) -> Self {
        self.set(|config| config.token = Some(token))
    }

    /// Sets the prefix of the lock's key on the nodes, which follows the application's prefix. Default: `lock:`.
    ///
    /// Another prefix needs no new ACL permission.
    ///
    /// # Panics
    ///
    /// If it is empty or contains a brace.
    #[must_use]
    pub fn prefix(self, prefix: impl Into<String>) -> Self {
        let prefix = prefix.into();
        assert!(!prefix.is_empty(), "prefix is empty: set a unique one, such as \"lock:\"");
        assert!(
            !prefix.contains(['{', '}']),
            "prefix {prefix:?} contains a brace: braces enclose the name of the lock"
        );
        self.set(|config| config.set_prefix(&prefix))
    }

    /// Sets how many Redis replicas of each node must acknowledge a lease (`WAIT`). Default: 0.
    ///
    /// This makes it less likely that a failover loses the lock, but cannot rule it out, because a replica that has not
    /// acknowledged the lease may still be promoted. Independent nodes do prevent it. A node with too few replicas counts as
    /// failed. Redis waits for them for up to 7.5 % of the [TTL](Self::ttl), on a separate connection.
    ///
    /// To survive a failover, `min_replicas(1)` needs two Redis replicas, because a promoted replica that has none of
    /// its own can neither grant nor renew the lock.
    #[must_use]
    pub fn min_replicas(self, replicas: u32) -> Self {
        self.set(|config| config.key.min_replicas = replicas)
    }
}
