//! [`Group`], and the path that all its calls take.

mod job;
mod many;
mod write;

use std::{convert::Infallible, fmt, ops::ControlFlow, panic::resume_unwind, sync::Arc, time::Duration};

use thiserror::Error;
use tokio::{sync::oneshot, time::Instant};

use super::{
    answer::{Answer, Hit, Read, Shared, SharedError, Source, Start, Uncoordinated, Work, WorkResult},
    batch::BatchTicket,
    config::Config,
    engine::{Engine, call::CallKind, permitted::with_permit},
    key::GroupKey,
    recent_write::RecentWrite,
    shutdown::work_is_gone,
    unshared::Unshared,
    used_tags::UsedTags,
};
use crate::{
    backend::BackendError,
    key::Key,
    monitor::{ExecutionResult, MonitoredRequest, RequestOutcome},
};

/// Coalesces concurrent calls with the same key into one execution, across all replicas.
///
/// All callers of a key receive the result of that execution, which prevents a cache stampede. With a [`ttl`](Self::ttl), the
/// result is also cached for later callers.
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
pub struct Group<T> {
    pub(super) engine: Engine<T>,
    pub(super) config: Arc<Config<T>>,
}

/// The method through which a call came, with what it does about errors.
enum Run<E> {
    Plain,
    Strict,
    /// `is_late` tells whether an error only means that the work did not run.
    Batch {
        is_late: fn(&E) -> bool,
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
            Self::Batch { .. } => CallKind::Batch,
            Self::SharingErrors { .. } => CallKind::SharingErrors,
        }
    }

    /// Returns what the flight learns about an error of the work.
    fn failure<T>(self, error: &E) -> WorkResult<T> {
        match self {
            Self::SharingErrors { erase, .. } => WorkResult::Error(erase(error)),
            Self::Batch { is_late } if is_late(error) => WorkResult::Declined,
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

impl<T> Clone for Group<T> {
    fn clone(&self) -> Self {
        Self { engine: self.engine.clone(), config: Arc::clone(&self.config) }
    }
}

impl<T> fmt::Debug for Group<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Group").field("config", &self.config).finish_non_exhaustive()
    }
}

impl<T: Clone + Send + Sync + 'static> Group<T> {
    /// Returns the value for `key` from the cache, from an execution that is already in flight, or by running `work`.
    ///
    /// The work may run in the caller's task or in another one, so it must not rely on the caller's task-local values.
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
    /// cancelled with its caller, unless it holds a permit of [`max_executions`](Self::max_executions).
    #[doc(alias = "Do")]
    pub async fn run<F, Fut, E>(&self, key: impl GroupKey, work: F) -> Result<T, E>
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
    pub async fn run_with_source<F, Fut, E>(&self, key: impl GroupKey, work: F) -> Result<Shared<T>, E>
    where
        F: FnOnce() -> Fut + Send + 'static,
        Fut: Future<Output = Result<T, E>> + Send + 'static,
        E: Send + 'static,
    {
        let shared = self.call(self.key(key), || async { work().await }, Run::Plain, None).await;
        shared.inspect(|shared| self.note_use(&shared.value)).map_err(error_of_work)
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
    pub async fn run_sharing_errors<F, Fut, E>(&self, key: impl GroupKey, work: F) -> Result<T, Arc<E>>
    where
        F: FnOnce() -> Fut + Send + 'static,
        Fut: Future<Output = Result<T, E>> + Send + 'static,
        E: Send + Sync + 'static,
    {
        let kind = Run::SharingErrors {
            erase: |error: &Arc<E>| Arc::clone(error) as _,
            restore: |error| error.downcast().ok(),
        };
        let shared = self.call(self.key(key), || async { work().await.map_err(Arc::new) }, kind, None).await;
        shared.map(|shared| shared.value).inspect(|value| self.note_use(value)).map_err(error_of_work)
    }

    /// Joins or leads the flight of `key`. `work` is called within the driver of the flight, hence must not panic.
    async fn call<F, Fut, E>(
        &self,
        key: Key,
        work: F,
        run: Run<E>,
        ticket: Option<BatchTicket>,
    ) -> Result<Shared<T>, StrictError<E>>
    where
        F: FnOnce() -> Fut + Send + 'static,
        Fut: Future<Output = Result<T, E>> + Send + 'static,
        E: Send + 'static,
    {
        let kind = run.kind();
        // A job runs once in any mode, and a batch that has started stays in its mode.
        if let CallKind::Plain | CallKind::SharingErrors = kind
            && let Some(unshared) = self.unshared()
        {
            return Box::pin(async move { unshared.run(&key, work()).await }).await.map_err(StrictError::Work);
        }
        if let Some(hit) = self.local_hit(&key, kind) {
            return Ok(hit);
        }

        let mut monitored = self.engine.monitor.request(|| "");
        let (read, waited) = self.read(&key, kind).await;
        if let Read::Fresh(Hit { value, age, .. }) = read {
            monitored.set(|| RequestOutcome::Hit);
            return Ok(Shared { value, source: Source::Hit { age } });
        }

        let (work, mut own_error) = self.flight_work(&key, work, run);
        let call = self.config.call(kind, waited);
        let answer = self.engine.coalesce_after(read, key, work, &call, ticket).await.0;
        match Self::conclude(answer, run, &mut monitored) {
            ControlFlow::Break(Some(result)) => return result,
            ControlFlow::Break(None) => {}
            ControlFlow::Continue((work, reason)) => {
                monitored.set(|| Source::Uncoordinated(reason).into());
                let result =
                    with_permit(&call, || work(Start::without_flight())).await.map_err(StrictError::Refused)?;
                if let WorkResult::Value { value, .. } | WorkResult::ForWaiters(value) = result {
                    return Ok(Shared { value, source: Source::Uncoordinated(reason) });
                }
            }
        }
        let Ok(error) = own_error.try_recv() else { work_is_gone().await };
        Err(StrictError::Work(error))
    }

    /// Returns the value in the memory of this process. A job asks the store in any case.
    fn local_hit(&self, key: &Key, kind: CallKind) -> Option<Shared<T>> {
        if kind.is_strict() {
            return None;
        }
        let (Hit { value, age, .. }, now) = self.engine.reader.local_with_time(key)?;
        self.engine.monitor.local_hit(|| now.unwrap_or_else(Instant::now));
        Some(Shared { value, source: Source::Hit { age } })
    }

    /// Reads the value without a flight if it should be fresh. Also returns the time that this took.
    async fn read(&self, key: &Key, kind: CallKind) -> (Read<T>, Duration) {
        if kind.is_strict() || !self.engine.reader.expects_hit(key) {
            return (Read::Skipped, Duration::ZERO);
        }
        let arrived = Instant::now();
        let read = self.engine.reader.read(key, self.config.options.wait_timeout).await;
        (read, arrived.elapsed())
    }

    /// Returns the work for the flight, and the channel on which its error goes past the flight to its own caller.
    fn flight_work<F, Fut, E>(&self, key: &Key, work: F, run: Run<E>) -> (Work<T>, oneshot::Receiver<E>)
    where
        F: FnOnce() -> Fut + Send + 'static,
        Fut: Future<Output = Result<T, E>> + Send + 'static,
        E: Send + 'static,
    {
        let (failed, own_error) = oneshot::channel();
        let config = Arc::clone(&self.config);
        let monitor = self.engine.monitor.clone();
        let key = key.clone();
        let of_caller = RecentWrite::current();
        let work: Work<T> = Box::new(move |start| {
            // The query of a batch is counted once, for all its ids.
            let mut execution = (run.kind() != CallKind::Batch).then(|| monitor.execution(|| "", Some(&key)));
            let result = RecentWrite::scope(start.recent_write.or(of_caller), work());
            Box::pin(async move {
                let mut result = match result.await {
                    Ok(value) => config.result(value),
                    Err(error) => {
                        let result = run.failure(&error);
                        let _ = failed.send(error);
                        result
                    }
                };
                if let WorkResult::Value { fresh, .. } = &mut result
                    && run.kind() != CallKind::Job
                {
                    *fresh = config.jittered(*fresh);
                }
                if let Some(execution) = &mut execution {
                    if start.is_alone() && !matches!(result, WorkResult::Failed(_) | WorkResult::Error(_)) {
                        execution.set(ExecutionResult::Bypassed);
                    }
                    result.report(execution);
                }
                result
            })
        });
        (work, own_error)
    }

    /// Turns the answer of the flight into the result of the call.
    fn conclude<E>(answer: Answer<T>, run: Run<E>, monitored: &mut MonitoredRequest) -> Conclusion<T, E> {
        let (outcome, result) = match answer {
            Answer::Value(value, source) => (source.into(), Some(Ok(Shared { value, source }))),
            Answer::Refused(reason) => {
                (RequestOutcome::Refused(reason.label()), Some(Err(StrictError::Refused(reason))))
            }
            Answer::NotShared => (RequestOutcome::Led, None),
            Answer::Error(error, work) => match run.shared_error(error) {
                Some(error) => (RequestOutcome::Joined, Some(Err(StrictError::Work(error)))),
                None => return ControlFlow::Continue((work, Uncoordinated::Poisoned)),
            },
            Answer::Uncoordinated(work, reason) => return ControlFlow::Continue((work, reason)),
            Answer::Panicked(panic) => resume_unwind(panic),
            Answer::Running(_) | Answer::Announced(..) | Answer::Outdated(..) => {
                unreachable!("the work of a group announces nothing, and the engine joins again")
            }
        };
        monitored.set(|| outcome);
        ControlFlow::Break(result)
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
    pub async fn get(&self, key: impl GroupKey) -> Result<Option<Shared<T>>, BackendError> {
        if self.unshared().is_some() {
            return Ok(None);
        }
        Ok(self.engine.get(&self.key(key)).await?.inspect(|shared| self.note_use(&shared.value)))
    }

    /// Lets the layer around a handler check that its response has the tags of this value.
    fn note_use(&self, value: &T) {
        UsedTags::note(&self.config.name, || (self.engine.tags)(value));
    }

    /// Returns `None` in the mode "on".
    fn unshared(&self) -> Option<Unshared<'_, T>> {
        Unshared::of(&self.engine, &self.config)
    }

    pub(super) fn key(&self, key: impl GroupKey) -> Key {
        self.key_in(self.config.version, key)
    }

    fn key_in(&self, version: u32, key: impl GroupKey) -> Key {
        key.add_to(Key::builder("group").part(&self.config.name).part(version.to_be_bytes())).finish()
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
