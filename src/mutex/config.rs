//! The settings of a mutex.

use std::{
    fmt,
    sync::{Arc, OnceLock},
    time::Duration,
};

use super::{
    local_queue::{LocalQueue, ProcessLocks},
    node::{Node, Nodes},
    quorum_request::QuorumRequest,
    retry::Retry,
    token::Token,
};
use crate::{
    backend::lock::{LockBackend, LockFuture, LockKey},
    key::Key,
    monitor::LockMonitor,
    protocol::quorum::RequestedLease,
};

const YEAR: u64 = 366 * 24 * 3600;

/// The longest lease that all nodes support.
const MAX_TTL: Duration = Duration::from_secs(30 * YEAR);

const DEFAULT_TTL: Duration = Duration::from_secs(10);

const DEFAULT_PREFIX: &str = "lock:";

/// The time limit of a request to one node is the TTL divided by this.
const NODE_TIMEOUT_DIVISOR: u32 = 10;

#[derive(Clone)]
pub(super) struct Config {
    pub(super) nodes: Arc<[Node]>,
    pub(super) name: Arc<str>,
    prefix: Arc<str>,
    pub(super) key: LockKey,
    /// The queue of this process for the lock, found on first use.
    queue: OnceLock<Arc<LocalQueue>>,
    pub(super) ttl: Duration,
    pub(super) max_attempts: Option<u32>,
    pub(super) wait_timeout: Option<Duration>,
    pub(super) retry: Retry,
    pub(super) drift_factor: f64,
    pub(super) fail_fast: bool,
    pub(super) auto_renew: bool,
    pub(super) metadata: Option<Arc<str>>,
    /// The token of all guards. `None` creates a random one for each.
    pub(super) token: Option<Token>,
    pub(super) monitor: LockMonitor,
}

impl Config {
    pub(super) fn new(nodes: Nodes, name: Arc<str>) -> Self {
        assert!(!nodes.0.is_empty(), "the mutex has no nodes: pass at least one");
        if let Some((one, other)) = nodes.duplicate() {
            panic!("the nodes {one} and {other} of the mutex are clones of one handle: connect to independent servers");
        }
        assert!(!name.is_empty(), "the name of the mutex is empty: name the resource that it protects");
        Self {
            nodes: nodes.0,
            key: key(DEFAULT_PREFIX, &name),
            name,
            prefix: DEFAULT_PREFIX.into(),
            queue: OnceLock::new(),
            ttl: DEFAULT_TTL,
            max_attempts: None,
            wait_timeout: None,
            retry: Retry::default(),
            drift_factor: 0.01,
            fail_fast: false,
            auto_renew: true,
            metadata: None,
            token: None,
            monitor: LockMonitor::default(),
        }
    }

    pub(super) fn set_ttl(&mut self, ttl: Duration) {
        self.ttl = ttl;
        self.key.timeout = ttl / NODE_TIMEOUT_DIVISOR;
    }

    pub(super) fn set_prefix(&mut self, prefix: &str) {
        let LockKey { name, key, .. } = key(prefix, &self.name);
        (self.key.name, self.key.key) = (name, key);
        self.prefix = prefix.into();
        self.queue = OnceLock::new();
    }

    /// Returns the queue of this process for the lock.
    pub(super) fn queue(&self, process: &ProcessLocks) -> Arc<LocalQueue> {
        Arc::clone(self.queue.get_or_init(|| process.queue(&self.key.key)))
    }

    /// Returns a lease of `ttl`, shortened by the drift.
    pub(super) fn lease(&self, ttl: Duration) -> RequestedLease {
        RequestedLease::new(ttl, self.drift_factor)
    }

    /// Returns the TTL, or the length of a longer lease if that is needed to be valid for `left`.
    pub(super) fn ttl_to_cover(&self, left: Duration) -> Duration {
        let fixed_drift = self.lease(Duration::ZERO).drift;
        // The clock counts whole microseconds.
        let needed = (left + fixed_drift + Duration::from_micros(1)).div_f64(1.0 - self.drift_factor);
        needed.clamp(self.ttl, MAX_TTL)
    }

    /// Returns the token of a new guard.
    pub(super) fn new_token(&self) -> Token {
        self.token.clone().unwrap_or_else(Token::random)
    }

    /// Sends `request` to all nodes at the same time.
    pub(super) fn ask<T: 'static>(
        self: &Arc<Self>,
        request: impl for<'a> Fn(&'a dyn LockBackend, &'a LockKey) -> LockFuture<'a, T> + Clone + Send + Sync + 'static,
    ) -> QuorumRequest<T> {
        let requests = (0..self.nodes.len()).map(|node| {
            let (config, request) = (Arc::clone(self), request.clone());
            let answer = async move { request(&*config.nodes[node].0, &config.key).await };
            (node, Box::pin(answer) as LockFuture<'static, T>)
        });
        QuorumRequest::new(requests, self.key.timeout)
    }

    /// # Panics
    ///
    /// If a lease of `ttl` is not possible. The message begins with the name of the `setter`.
    pub(super) fn check_ttl(&self, setter: &str, ttl: Duration) {
        assert!(!ttl.is_zero(), "{setter} is zero: set a positive duration");
        assert!(ttl <= MAX_TTL, "{setter} is {ttl:?}: set at most {} years", MAX_TTL.as_secs() / YEAR);
        let drift = self.lease(ttl).drift;
        assert!(
            drift < ttl,
            "{setter} leaves no usable time: {drift:?} of {ttl:?} are reserved for drift; set a longer ttl"
        );
    }
}

/// Returns the key of a lock with the default TTL.
fn key(prefix: &str, name: &str) -> LockKey {
    LockKey {
        name: format!("{prefix}{{{name}}}").into(),
        key: Key::builder("lock").part(prefix.as_bytes()).part(name.as_bytes()).finish(),
        min_replicas: 0,
        timeout: DEFAULT_TTL / NODE_TIMEOUT_DIVISOR,
    }
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config")
            .field("name", &self.name)
            .field("prefix", &self.prefix)
            .field("nodes", &self.nodes.len())
            .field("ttl", &self.ttl)
            .field("max_attempts", &self.max_attempts)
            .field("wait_timeout", &self.wait_timeout)
            .field("retry", &self.retry)
            .field("drift_factor", &self.drift_factor)
            .field("fail_fast", &self.fail_fast)
            .field("auto_renew", &self.auto_renew)
            .field("metadata", &self.metadata)
            .field("min_replicas", &self.key.min_replicas)
            .finish_non_exhaustive()
    }
}
