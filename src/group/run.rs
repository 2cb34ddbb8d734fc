//! [`Group`], which only converts between the types of the application and those of the [erased](erased) group.

mod borrowed;
mod commit;
mod departures;
mod erased;
mod job;
mod many;
mod parked;
mod work;
mod write;

use std::{any::TypeId, borrow::Cow, convert::Infallible, fmt, sync::Arc};

use thiserror::Error;

pub(super) use self::erased::ErasedGroup;
use self::erased::{CallError, Run};
use super::key_type::{AnyKey, KeyOf};
use crate::{
    backend::{BackendError, Tag},
    engine::{AnyValue, CallKind, Shared, Uncoordinated},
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
    pub(super) erased: Arc<ErasedGroup>,
    pub(super) key_tags: Option<Arc<KeyTags<T, K>>>,
}

/// Returns the further tags of a value that depend on its key.
type KeyTags<T, K> = dyn Fn(&K, &T) -> Vec<Tag> + Send + Sync;

impl<T, K> Clone for Group<T, K> {
    fn clone(&self) -> Self {
        Self { erased: Arc::clone(&self.erased), key_tags: self.key_tags.clone() }
    }
}

impl<T, K> fmt::Debug for Group<T, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Group").field("config", &self.erased.config).finish_non_exhaustive()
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
        let result = self.call(key, work, CallError::own, CallKind::Plain.into()).await;
        Ok(result.map_err(CallError::into_own)?.value)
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
        self.call(key, work, CallError::own, CallKind::Plain.into()).await.map_err(CallError::into_own)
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
        let run = Run { kind: CallKind::SharingErrors, shared_errors: Some(TypeId::of::<E>()) };
        let result = self.call(key, work, |error| CallError::Shared(Arc::new(error)), run).await;
        Ok(result.map_err(CallError::into_shared)?.value)
    }

    /// Returns a hit, or the result of a flight. A hit in this process allocates nothing for the work.
    async fn call<F, Fut, E>(
        &self,
        key: impl KeyOf<K>,
        work: F,
        erase: fn(E) -> CallError,
        run: Run,
    ) -> Result<Shared<T>, CallError>
    where
        F: FnOnce() -> Fut + Send + 'static,
        Fut: Future<Output = Result<T, E>> + Send + 'static,
        E: 'static,
    {
        let (group, key) = (self.for_key(&key), self.erased.key(&key));
        let shared = match group.local_hit(&key, run.kind) {
            Some(hit) => hit,
            None => {
                group.call(key, Box::pin(async move { work().await.map(AnyValue::new).map_err(erase) }), run).await?
            }
        };
        Ok(group.deliver(shared))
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
        let (group, key) = (self.for_key(&key), self.erased.key(&key));
        Ok(group.get(key).await?.map(|shared| group.deliver(shared)))
    }

    /// Returns the group for one call. The engine asks only a value for its tags, so its function must already know the key.
    fn for_key(&self, key: &impl KeyOf<K>) -> Cow<'_, Arc<ErasedGroup>> {
        let Some(key_tags) = self.key_tags.clone() else { return Cow::Borrowed(&self.erased) };
        let key = key.to_key();
        Cow::Owned(self.erased.with_further_tags(Box::new(move |value| key_tags(&key, value.get()))))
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
