//! An attempt's hold on its key: from before the marker is written until the store knows how the attempt has ended.

use std::{fmt, sync::Arc, time::Duration};

use tokio::{
    runtime::Handle,
    select,
    task::JoinHandle,
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_util::task::TaskTracker;

use super::{problem::Problem, request::Fingerprint};
use crate::{
    backend::{
        AnyBackend, BackendError, Backoff, Owner,
        attempts::{Attempt, AttemptStore, Ending, Operation, Reply},
    },
    key::Key,
    monitor::{Monitor, RequestOutcome},
};

/// How long an ending is retried while the store is unavailable.
const MAX_RETRIES: Duration = Duration::from_secs(3600);

/// The idempotency keys of one layer.
#[derive(Clone)]
pub(super) struct Keys {
    pub(super) name: Arc<str>,
    pub(super) store: Arc<dyn AttemptStore>,
    pub(super) unfinished: TaskTracker,
    pub(super) monitor: Monitor,
    pub(super) retention: Duration,
    pub(super) lease_ttl: Duration,
}

impl Keys {
    pub(super) fn new(backend: &AnyBackend, name: &str) -> Self {
        let store = backend
            .extras()
            .attempt_store()
            .expect("this backend cannot store idempotency keys: use `Redis` or `Memory`");
        let monitor = Monitor::new(name);
        monitor.start_at_zero(RequestOutcome::Refused(Problem::OUTCOME_UNKNOWN.name));
        #[cfg(feature = "admin")]
        backend.process_state().process.add_layer(&monitor);
        Self {
            name: name.into(),
            store,
            unfinished: backend.process_state().unfinished.clone(),
            monitor,
            retention: Duration::from_secs(24 * 3600),
            lease_ttl: Duration::from_secs(5),
        }
    }

    pub(super) fn key(&self, scope: &[u8], key: &str) -> Key {
        Key::builder("idempotency").part(&*self.name).part(scope).part(key).finish()
    }

    pub(super) async fn apply(&self, key: &Key, operation: &Operation) -> Result<Reply, BackendError> {
        self.store.apply(key, operation, self.retention).await
    }

    /// The scope is left out, because it may be a credential.
    pub(super) fn warn_of_unknown(&self, name: &str) {
        self.monitor.warn(&format!(
            "the outcome of the idempotency key {name:?} is unknown: check whether its request took effect, and then resolve or \
             release the key, as \"Unknown outcomes\" in the documentation of the `idempotency` module describes"
        ));
    }

    /// Sends an ending until the store has answered.
    async fn report(&self, key: &Key, attempt: Attempt, ending: Ending) {
        let operation = Operation::End(attempt, ending.clone());
        let mut backoff = Backoff::STORE;
        let reply = loop {
            match self.apply(key, &operation).await {
                Ok(reply) => break reply,
                Err(_) => sleep(backoff.jittered()).await,
            }
        };

        let Ending::Response(response) = ending else { return };
        // After a lost reply, the retry finds its own response.
        if !matches!(reply, Reply::Owned { .. } | Reply::Unused) && reply != Reply::Completed(response) {
            self.monitor.warn(
                "the lease of a running request has ended, and its key was resolved or run again: raise `lease_ttl`",
            );
        }
    }
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keys").field("name", &self.name).field("retention", &self.retention).finish_non_exhaustive()
    }
}

/// Reports an ending when it is dropped, so that no cancellation and no panic leaves a key marked as running.
pub(super) struct KeyLease {
    keys: Keys,
    key: Key,
    /// The key as the client has sent it, for the log of an unknown outcome.
    pub(super) name: Option<String>,
    attempt: Attempt,
    /// When the lease was last requested.
    requested: Instant,
    /// The ending if the lease is dropped now. `None` while the store has no marker of this attempt.
    ending: Option<Ending>,
}

impl KeyLease {
    pub(super) fn new(keys: &Keys, key: &Key, name: &str, fingerprint: Fingerprint) -> Self {
        let Fingerprint { exact: request, multipart } = fingerprint;
        let attempt = Attempt { owner: Owner(rand::random()), request, multipart };
        Self {
            keys: keys.clone(),
            key: key.clone(),
            name: Some(name.to_owned()),
            attempt,
            requested: Instant::now(),
            ending: None,
        }
    }

    /// Marks the key as started, if the reply is `Owned`.
    pub(super) async fn begin(&mut self, reruns: bool) -> Result<Reply, BackendError> {
        // The store may write the marker although nobody receives its reply.
        self.ending = Some(Ending::Withdrawn);
        let reply = self.request(reruns).await;
        if !reply.as_ref().map_or_else(BackendError::may_have_run, |reply| matches!(reply, Reply::Owned { .. })) {
            self.ending = None;
        }
        reply
    }

    /// Call this just before the handler, which may have an effect from then on.
    pub(super) fn start_handler(&mut self) {
        self.ending = Some(Ending::Unknown);
    }

    /// Renews the lease until `work` has ended. A failure does not stop the work, whose response can still be stored later.
    pub(super) async fn renew_during<F: Future>(&mut self, work: F) -> F::Output {
        let renewals = async {
            loop {
                sleep_until(self.requested + self.keys.lease_ttl / 3).await;
                let _ = self.request(false).await;
            }
        };
        select! {
            biased;
            output = work => output,
            never = renewals => never,
        }
    }

    /// Reports the ending, and waits for the store for up to one lease. After that, the retries continue in the background.
    pub(super) async fn end(mut self, ending: Ending) {
        self.ending = Some(ending);
        if let Some(report) = self.report()
            && timeout(self.keys.lease_ttl, report).await.is_err()
        {
            self.keys
                .monitor
                .warn("a response was sent before it could be stored: its outcome is unknown until Redis is back");
        }
    }

    async fn request(&mut self, reruns: bool) -> Result<Reply, BackendError> {
        self.requested = Instant::now();
        let begin = Operation::Begin { attempt: self.attempt, lease: self.keys.lease_ttl, reruns };
        self.keys.apply(&self.key, &begin).await
    }

    fn report(&mut self) -> Option<JoinHandle<()>> {
        let ending = self.ending.take()?;
        if let (Ending::Unknown, Some(name)) = (&ending, &self.name) {
            self.keys.warn_of_unknown(name);
        }

        let keys = self.keys.clone();
        let key = self.key.clone();
        let attempt = self.attempt;
        let report = async move { timeout(MAX_RETRIES, keys.report(&key, attempt, ending)).await.unwrap_or_default() };
        // Without a runtime, the lease just expires.
        Some(self.keys.unfinished.spawn_on(report, &Handle::try_current().ok()?))
    }
}

impl Drop for KeyLease {
    fn drop(&mut self) {
        self.report();
    }
}
