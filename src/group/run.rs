//! [`Group`], and the path that all its calls take.

mod borrowed;
mod commit;
mod departures;
mod job;
mod many;
mod parked;
mod work;
mod write;

use std::{borrow::Cow, convert::Infallible, fmt, ops::ControlFlow, panic::resume_unwind, sync::Arc, time::Duration};

use thiserror::Error;
use tokio::time::Instant;

use super::{
    config::Config,
    key::GroupKey,
    key_type::{AnyKey, KeyOf},
    unshared::Unshared,
};
use crate::{
    backend::{BackendError, Tag},
    engine::{
        Answer, BatchTicket, CallKind, Engine, LedKeys, NotLoaded, Read, Shared, SharedError, Source, Start,
        StoredValue, Uncoordinated, UsedTags, Work, WorkResult, limit_own_ttl, with_permit_in_task, work_is_gone,
    },
    key::{Key, KeyBuilder},
    monitor::{MonitoredRequest, RequestOutcome},
};

/// Coalesces concurrent calls with the same key into one execution, across all replicas.
///
/// All callers of a key receive the result of that execution, which prevents a cache stampede. With a [`ttl`](Self::ttl), the
/// result is also cached for later callers.
///
/// `T` is the type of its values, and `K` that of its keys if it is [`keyed`](Self::keyed).
///
/// An error is returned only to the caller whose work failed. One of the waiting callers then runs its own work, and if that
/// fails too, all of them do. [`run_sharing_errors`](Self::run_sharing_errors) gives them the first error instead. To cache "not
/// found" (negative caching), use a `Group<Option<User>>` with [`negative_ttl`](Self::negative_ttl).
///
/// Cloning is cheap, and clones share all state. Groups created from clones of the same backend handle share their flights within
/// this process, and their names and [versions](Self::version) keep their keys apart.
///
/// To override a setting for one call, use a clone: `users.clone().ttl(second).run(..)`. The caller whose work runs
/// decides how long the value is cached.
///
/// All methods must be called within a tokio runtime.
#[doc(alias = "singleflight")]
#[doc(alias = "coalesce")]
#[doc(alias = "dedup")]
#[doc(alias = "stampede")]
pub struct Group<T, K = AnyKey> {
    pub(super) engine: Engine<T>,
    pub(super) config: Arc<Config<T>>,
    pub(super) key_tags: Option<Arc<KeyTags<T, K>>>,
}

/// Returns the further tags of a value that depend on its key.
type KeyTags<T, K> = dyn Fn(&K, &T) -> Vec<Tag> + Send + Sync;

/// The method through which a call came, with what it does about errors.
enum Run<E> {
    Plain,
    Strict,
    /// The work only waits for a batch or for borrowed work, and `cause` tells what its error means.
    Apart {
        kind: CallKind,
        cause: fn(&E) -> NotLoaded,
    },
    SharingErrors {
        erase: fn(&E) -> SharedError,
        restore: fn(SharedError) -> Option<E>,
    },
}

impl<E> Clone for Run<E> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<E> Copy for Run<E> {}

impl<E> Run<E> {
    fn kind(self) -> CallKind {
        match self {
            Self::Plain => CallKind::Plain,
            Self::Strict => CallKind::Job,
            Self::Apart { kind, .. } => kind,
            Self::SharingErrors { .. } => CallKind::SharingErrors,
        }
    }

    fn cause(self, error: &E) -> NotLoaded {
        if let Self::Apart { cause, .. } = self { cause(error) } else { NotLoaded::Failed }
    }

    /// Returns what the flight learns about an error of the work.
    fn failure<T>(self, error: &E) -> WorkResult<T> {
        match self {
            Self::SharingErrors { erase, .. } => WorkResult::Error(erase(error)),
            _ => WorkResult::Failed(None),
        }
    }

    /// Returns the error of another caller's work, if this caller takes it.
    fn shared_error(self, error: SharedError) -> Option<E> {
        if let Self::SharingErrors { restore, .. } = self { restore(error) } else { None }
    }
}

/// Breaks with the result of a call, or with `None` if its own work has failed. Continues with work that has to run without a flight.
type Conclusion<T, E> = ControlFlow<Option<Result<Shared<T>, StrictError<E>>>, (Work<T>, Uncoordinated)>;

/// A call that needs a flight.
struct Miss<T> {
    read: Read<T>,
    /// The duration of the read.
    waited: Duration,
    monitored: MonitoredRequest,
    is_retry: bool,
}

impl<T, K> Clone for Group<T, K> {
    fn clone(&self) -> Self {
        Self { engine: self.engine.clone(), config: Arc::clone(&self.config), key_tags: self.key_tags.clone() }
    }
}

impl<T, K> fmt::Debug for Group<T, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Group").field("config", &self.config).finish_non_exhaustive()
    }
}

impl<T: Clone + Send + Sync + 'static, K: Send + Sync + 'static> Group<T, K> {
    /// Returns the value for `key` from the cache, from an execution that is already in flight, or by running `work`.
    ///
    /// The work may run in the caller's task or in another one, so it must not rely on the caller's task-local values. For work
    /// that borrows, such as the pool, use [`run_borrowed`](Self::run_borrowed).
    ///
    /// The work runs without coordination if the backend does not answer, if [too many](Self::max_waiters) callers are waiting,
    /// or if the call is recursive: the work for the same key is waiting for it, directly or through other keys. A cycle that
    /// passes through another task or replica is not detected, and blocks until [`max_work`](Self::max_work).
    ///
    /// Calling another service that uses the same Redis, application name, group name and key is such a cycle.
    ///
    /// # Errors
    ///
    /// Returns the error of this caller's own `work`.
    ///
    /// # Panics
    ///
    /// If this caller's own `work` panics, the panic resumes here. Also panics outside a tokio runtime, or if the runtime that
    /// runs the work shuts down.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe. Work that has started continues for the waiting callers. If there are none, it continues for up to 60 s so
    /// that its result can be cached, subject to [`max_detached`](Self::max_detached). Work that runs without coordination is
    /// cancelled with its caller, unless it holds a permit of [`max_executions`](Self::max_executions). No work outlives its
    /// process, so do not rely on this call to finish a side effect.
    #[doc(alias = "Do")]
    pub async fn run<F, Fut, E>(&self, key: impl KeyOf<K>, work: F) -> Result<T, E>
    where
        F: FnOnce() -> Fut + Send + 'static,
        Fut: Future<Output = Result<T, E>> + Send + 'static,
        E: Send + 'static,
    {
        self.run_with_source(key, work).await.map(|shared| shared.value)
    }

    /// Like [`run`](Self::run), but also reports where the value came from.
    ///
    /// # Errors
    ///
    /// Returns the error of this caller's own `work`.
    ///
    /// # Panics
    ///
    /// The same as for [`run`](Self::run).
    ///
    /// # Cancel safety
    ///
    /// The same as for [`run`](Self::run).
    pub async fn run_with_source<F, Fut, E>(&self, key: impl KeyOf<K>, work: F) -> Result<Shared<T>, E>
    where
        F: FnOnce() -> Fut + Send + 'static,
        Fut: Future<Output = Result<T, E>> + Send + 'static,
        E: Send + 'static,
    {
        let (group, key) = (self.for_key(&key), self.key(key));
        let shared = group.call(key, || async { work().await }, Run::Plain).await;
        shared.inspect(|shared| group.note_use(&shared.value)).map_err(error_of_work)
    }

    /// Like [`run`](Self::run), but callers waiting in this process also receive the work's error.
    ///
    /// A failing key then costs one execution at a time per replica. Use this if errors depend only on the key, not on the
    /// caller. The error is never cached, and a stale value stays in place.
    ///
    /// Each invalidation of the key can start one more execution.
    ///
    /// ```
    /// # #[cfg(feature = "json")]
    /// # #[tokio::main(flavor = "current_thread")] async fn main() {
    /// # use std::{io, sync::Arc};
    /// # use tower_singleflight::{Group, backend::Memory};
    /// let users: Group<String> = Group::new(Memory::new(), "users");
    /// let user = users.run_sharing_errors(7, || async { Err(io::Error::from(io::ErrorKind::TimedOut)) }).await;
    ///
    /// let error: Arc<io::Error> = user.unwrap_err();
    /// assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    /// # }
    /// # #[cfg(not(feature = "json"))] fn main() {}
    /// ```
    ///
    /// # Errors
    ///
    /// Returns the error of this caller's `work`, or of the work that it waited for. A caller that has a different error type, or
    /// that called `run`, runs its own work instead.
    ///
    /// # Panics
    ///
    /// The same as for [`run`](Self::run).
    ///
    /// # Cancel safety
    ///
    /// The same as for [`run`](Self::run).
    #[doc(alias = "try_get_with")]
    pub async fn run_sharing_errors<F, Fut, E>(&self, key: impl KeyOf<K>, work: F) -> Result<T, Arc<E>>
    where
        F: FnOnce() -> Fut + Send + 'static,
        Fut: Future<Output = Result<T, E>> + Send + 'static,
        E: Send + Sync + 'static,
    {
        let kind = Run::SharingErrors {
            erase: |error: &Arc<E>| Arc::clone(error) as _,
            restore: |error| error.downcast().ok(),
        };
        let (group, key) = (self.for_key(&key), self.key(key));
        let shared = group.call(key, || async { work().await.map_err(Arc::new) }, kind).await;
        shared.map(|shared| shared.value).inspect(|value| group.note_use(value)).map_err(error_of_work)
    }

    /// Returns a hit, or the result of a flight. `work` is called within the driver of the flight, hence must not panic.
    async fn call<F, Fut, E>(&self, key: Key, work: F, run: Run<E>) -> Result<Shared<T>, StrictError<E>>
    where
        F: FnOnce() -> Fut + Send + 'static,
        Fut: Future<Output = Result<T, E>> + Send + 'static,
        E: Send + 'static,
    {
        let kind = run.kind();
        // A job runs once in any mode.
        if let CallKind::Plain | CallKind::SharingErrors = kind
            && let Some(unshared) = self.unshared()
        {
            return Box::pin(async move { unshared.run(&key, work()).await }).await.map_err(StrictError::Work);
        }
        if let Some(hit) = self.local_hit(&key, kind) {
            return Ok(hit);
        }

        let miss = match self.read(&key, kind).await {
            ControlFlow::Break(hit) => return Ok(hit),
            ControlFlow::Continue(miss) => miss,
        };
        self.coalesce(key, miss, |_| work(), run, None).await
    }

    /// Returns the value in the memory of this process. A job asks the store in any case.
    fn local_hit(&self, key: &Key, kind: CallKind) -> Option<Shared<T>> {
        if kind.is_strict() {
            return None;
        }
        let (hit, now) = self.engine.local_hit(key)?;
        self.engine.monitor().local_hit(|| now.unwrap_or_else(Instant::now));
        Some(hit.into_shared())
    }

    /// Reads the value without a flight if it should be fresh.
    async fn read(&self, key: &Key, kind: CallKind) -> ControlFlow<Shared<T>, Miss<T>> {
        let mut monitored = self.engine.monitor().request(|| "");
        if kind.is_strict() || !self.engine.expects_hit(key) {
            return ControlFlow::Continue(Miss {
                read: Read::Skipped,
                waited: Duration::ZERO,
                monitored,
                is_retry: false,
            });
        }

        let arrived = Instant::now();
        let read = self.engine.read_hit(key, self.config.options.wait_timeout).await;
        match read {
            Read::ExpiresSoon(ref hit) if kind != CallKind::Borrowed => limit_own_ttl(hit.derived_ttl),
            Read::Fresh(hit) | Read::ExpiresSoon(hit) => {
                monitored.set(|| RequestOutcome::Hit);
                return ControlFlow::Break(hit.into_shared());
            }
            Read::Missed(_) | Read::Skipped => {}
        }
        ControlFlow::Continue(Miss { read, waited: arrived.elapsed(), monitored, is_retry: false })
    }

    /// Joins or leads the flight of `key`.
    async fn coalesce<F, Fut, E>(
        &self,
        key: Key,
        mut miss: Miss<T>,
        work: F,
        run: Run<E>,
        ticket: Option<BatchTicket>,
    ) -> Result<Shared<T>, StrictError<E>>
    where
        F: FnOnce(&mut Start<T>) -> Fut + Send + 'static,
        Fut: Future<Output = Result<T, E>> + Send + 'static,
        E: Send + 'static,
    {
        let (work, mut own_failure) = self.flight_work(&key, work, run);
        let mut call = self.config.call(run.kind(), miss.waited);
        if !call.kind.is_strict() {
            call.is_retry = miss.is_retry || call.options.hedges && LedKeys::current().is_in_hedge();
            call.failed_elsewhere = (!self.config.stale_if_error.is_zero()).then(Arc::default);
        }

        let answer = match &call.failed_elsewhere {
            None => self.engine.coalesce_after(miss.read, key, work, &call, ticket).await.0,
            Some(failed) => tokio::select! {
                biased;
                (answer, _) = Box::pin(self.engine.coalesce_after(miss.read, key.clone(), work, &call, ticket)) => answer,
                Shared { value, source } = Box::pin(self.stand_in_after(failed, &key)) => Answer::Value(value, source),
            },
        };
        match self.conclude(answer, run, &mut miss.monitored) {
            ControlFlow::Break(Some(result)) => return result,
            ControlFlow::Break(None) => {}
            ControlFlow::Continue((work, reason)) => {
                miss.monitored.set(|| Source::Uncoordinated(reason).into());
                let result = with_permit_in_task(&call, || work(Start::without_flight())).await;
                let result = result.map_err(StrictError::Refused)?;
                if let WorkResult::Value { value, .. } | WorkResult::ForWaiters(value) = result {
                    return Ok(Shared { value, source: Source::Uncoordinated(reason) });
                }
            }
        }

        let Ok(failure) = own_failure.try_recv() else { work_is_gone().await };
        let result = failure.map(|stand_in| Arc::unwrap_or_clone(stand_in).into_shared());
        miss.monitored.set(|| result.as_ref().map_or(RequestOutcome::Led, |shared| shared.source.into()));
        result.map_err(StrictError::Work)
    }

    /// Turns the answer of the flight into the result of the call.
    fn conclude<E>(&self, answer: Answer<T>, run: Run<E>, monitored: &mut MonitoredRequest) -> Conclusion<T, E> {
        let (outcome, result) = match answer {
            Answer::Value(value, source) => (source.into(), Ok(Shared { value, source })),
            Answer::Refused(reason) => (RequestOutcome::Refused(reason.label()), Err(StrictError::Refused(reason))),
            Answer::NotShared => return ControlFlow::Break(None),
            Answer::Uncoordinated(work, reason, Some(error)) => {
                if let Some(stand_in) = error.downcast_ref::<StoredValue<T>>().filter(|it| self.replaces_error(it)) {
                    (stand_in.source().into(), Ok(stand_in.clone().into_shared()))
                } else if let Some(error) = run.shared_error(error) {
                    (RequestOutcome::Joined, Err(StrictError::Work(error)))
                } else {
                    return ControlFlow::Continue((work, reason));
                }
            }
            Answer::Uncoordinated(work, reason, None) => return ControlFlow::Continue((work, reason)),
            Answer::Panicked(panic) => resume_unwind(panic),
            Answer::Running(_) | Answer::Announced(..) => unreachable!("the work of a group announces nothing"),
        };
        monitored.set(|| outcome);
        ControlFlow::Break(Some(result))
    }

    /// Returns the cached value for `key`, fresh or stale, without running any work.
    ///
    /// # Errors
    ///
    /// If the backend does not answer and its outage cache has no copy.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn get(&self, key: impl KeyOf<K>) -> Result<Option<Shared<T>>, BackendError> {
        if self.unshared().is_some() {
            return Ok(None);
        }
        let (group, key) = (self.for_key(&key), self.key(key));
        Ok(group.engine.get(&key).await?.inspect(|shared| group.note_use(&shared.value)))
    }

    /// Lets the layer around a handler check that its response has the tags of this value.
    fn note_use(&self, value: &T) {
        UsedTags::note(&self.config.name, || self.engine.tags_of(value));
    }

    /// Returns `None` in the mode "on".
    fn unshared(&self) -> Option<Unshared<'_, T>> {
        Unshared::of(&self.engine, &self.config)
    }

    /// Returns the group for one call. The engine asks only a value for its tags, so its function must already know the key.
    fn for_key(&self, key: &impl KeyOf<K>) -> Cow<'_, Self> {
        let Some(key_tags) = self.key_tags.clone() else { return Cow::Borrowed(self) };
        let key = key.to_key();
        let engine = self.engine.clone().with_further_tags(move |value| key_tags(&key, value));
        Cow::Owned(Self { engine, config: Arc::clone(&self.config), key_tags: None })
    }

    pub(super) fn key(&self, key: impl GroupKey) -> Key {
        self.key_in(self.config.version, key).finish()
    }

    fn key_in(&self, version: u32, key: impl GroupKey) -> KeyBuilder {
        key.add_to(Key::builder("group").part(&self.config.name).part(version.to_be_bytes()))
    }
}

/// Returns the error of a call that is not strict.
fn error_of_work<E>(error: StrictError<E>) -> E {
    match error {
        StrictError::Work(error) => error,
        StrictError::Refused(reason) | StrictError::NotStored(reason) => {
            unreachable!("refused a caller that is not strict: {reason}")
        }
    }
}

/// The error of [`Group::run_strict`](super::Group::run_strict).
///
/// It implements `Error` if `E` does. `anyhow::Error` and `Box<dyn Error>` do not, so use [`flatten`](Self::flatten) with those.
#[derive(Debug, Error)]
pub enum StrictError<E> {
    /// The caller's own work failed.
    #[error("the work failed")]
    Work(#[source] E),
    /// The caller's own work was started, but its result was not stored, so another caller may run it again.
    #[error("the work ran, but its result was not stored: {0}")]
    NotStored(Uncoordinated),
    /// The caller's own work was not started, because it could have been a second execution.
    #[error("one execution could not be guaranteed: {0}")]
    Refused(Uncoordinated),
}

impl<E: From<StrictError<Infallible>>> StrictError<E> {
    /// Returns the work's error unchanged, and converts the other variants into its type, so that `?` works with `anyhow`, `eyre`
    /// and `Box<dyn Error>`.
    ///
    /// ```
    /// # use tower_singleflight::{Group, group::StrictError};
    /// type Error = Box<dyn std::error::Error + Send + Sync>;
    ///
    /// async fn import(jobs: &Group<u64>) -> Result<u64, Error> {
    ///     jobs.run_strict("import", || async { Ok::<_, Error>(7) }).await.map_err(StrictError::flatten)
    /// }
    /// ```
    pub fn flatten(self) -> E {
        match self {
            Self::Work(error) => error,
            Self::NotStored(reason) => StrictError::NotStored(reason).into(),
            Self::Refused(reason) => StrictError::Refused(reason).into(),
        }
    }
}
