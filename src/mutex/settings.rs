use std::{sync::Arc, time::Duration};

use super::{config::Config, lock::Mutex, retry::Retry, token::Token};
use crate::monitor::LockMonitor;

/// Settings. Each method returns the mutex with one setting changed. Existing clones keep their settings.
impl Mutex {
    fn set(mut self, set: impl FnOnce(&mut Config)) -> Self {
        set(Arc::make_mut(&mut self.config));
        self
    }

    /// Sets how long the lock is held without an extension. Default: 10 s.
    ///
    /// This is also how long other callers wait for a holder that has died. A request to a node times out after a tenth of the
    /// TTL.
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

    /// Sets whether a held lock is renewed in the background, after every third of its validity time, until its guard is dropped.
    /// Default: `true` in [`with_lock`](Self::with_lock), `false` for guards.
    ///
    /// A holder that hangs keeps a renewed lock for as long as its runtime keeps running.
    #[must_use]
    pub fn auto_renew(self, renew: bool) -> Self {
        self.set(|config| config.auto_renew = Some(renew))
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
    /// failed. Redis waits for them for up to 7.5 % of the [TTL](Self::ttl), on the connection that the handle uses for large
    /// bodies.
    #[must_use]
    pub fn min_replicas(self, replicas: u32) -> Self {
        self.set(|config| config.key.min_replicas = replicas)
    }
}
