//! Calls for many ids, which share one query.

use std::{
    collections::{HashMap, HashSet},
    hash::Hash,
    ops::ControlFlow,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::task::{JoinSet, coop::consume_budget};

use super::{Group, Run, error_of_work};
use crate::{
    engine::{CallKind, LedKeys, NotLoaded, Query, QueryStart, RecentWrite, resume, with_permit},
    group::{key::GroupKey, key_type::KeyOf},
    monitor::{ExecutionResult, in_current_span},
    sync::lock,
};

/// The greatest number of ids in one query. Each needs a flight, with its memory and its renewals, until the query ends.
const MAX_BATCH: usize = 32_768;

/// The number of queries of a batch that are coalesced. A further one is for its own caller, who has waited long enough.
const COALESCED_QUERIES: usize = 2;

impl<T: Clone + Send + Sync + 'static, K: Send + Sync + 'static> Group<T, K> {
    /// Returns the values for many IDs, loading all the missing ones with one batch query.
    ///
    /// Each ID is coalesced like a key of [`run`](Self::run). `load` is called with the IDs that are neither cached nor being
    /// loaded by another caller, and returns their values as a map or as pairs. It is called again for IDs that another caller
    /// failed to load, but only after its first query has succeeded. More than 32 768 IDs are loaded sequentially, in chunks of
    /// that size.
    ///
    /// A hit in `Memory` or the near cache costs as much as in `run`. Each other ID costs one Redis command, pipelined 512 at a
    /// time, and about 10 kB of memory until its chunk is stored.
    /// If a query fails, every caller that was waiting for its IDs runs its own query.
    ///
    /// ```
    /// # #[cfg(feature = "json")]
    /// # #[tokio::main(flavor = "current_thread")] async fn main() {
    /// # use std::{collections::HashMap, convert::Infallible, time::Duration};
    /// # use tower_singleflight::{Group, backend::Memory};
    /// async fn load(ids: Vec<u64>) -> Result<HashMap<u64, String>, Infallible> {
    ///     Ok(ids.into_iter().map(|id| (id, format!("user {id}"))).collect())
    /// }
    ///
    /// let users: Group<String> = Group::new(Memory::new(), "users").ttl(Duration::from_secs(60));
    /// let found = users.run_many([7, 8, 9], load).await.unwrap();
    /// assert_eq!(found[&7], "user 7");
    /// # }
    /// # #[cfg(not(feature = "json"))] fn main() {}
    /// ```
    ///
    /// If `load` returns no value for an ID, that ID is missing from the result, its stale value is removed, and the next caller
    /// loads it again. To cache its absence, use a `Group<Option<T>>` and return `None` for the ID.
    ///
    /// # Errors
    ///
    /// Returns the error of this caller's own `load` as soon as one of its queries fails, unless
    /// [`stale_if_error`](Self::stale_if_error) has kept a value for each ID of that query.
    ///
    /// # Panics
    ///
    /// If `load` panics, the panic resumes here. Also panics outside a tokio runtime.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe. A query that has started continues, as in [`run`](Self::run).
    pub async fn run_many<Id, F, Fut, V, E>(
        &self,
        ids: impl IntoIterator<Item = Id>,
        mut load: F,
    ) -> Result<HashMap<Id, T>, E>
    where
        Id: KeyOf<K> + Clone + Eq + Hash + Send + 'static,
        F: FnMut(Vec<Id>) -> Fut + Send + 'static,
        Fut: Future<Output = Result<V, E>> + Send + 'static,
        V: IntoIterator<Item = (Id, T)> + 'static,
        E: Send + 'static,
    {
        let monitor = self.engine.monitor().clone();
        let of_caller = RecentWrite::current();
        let load = Arc::new(Mutex::new(move |ids| {
            let mut execution = monitor.execution(|| "", None);
            let query = match of_caller {
                Some(written) => written.during(|| load(ids)),
                None => load(ids),
            };
            async move {
                let values = RecentWrite::scope(of_caller, query).await;
                execution.set(if values.is_ok() { ExecutionResult::Shared } else { ExecutionResult::Failed });
                values.map(Vec::from_iter)
            }
        }));
        let without_permit = Arc::clone(&load);
        let next_query = move |start: Option<QueryStart>| {
            let load = Arc::clone(&load);
            let config = Arc::clone(&self.config);
            move |ids| async move {
                let query = || {
                    start.inspect(QueryStart::set);
                    lock(&load)(ids)
                };
                with_permit(&config.call(CallKind::Plain, Duration::ZERO), query)
                    .await
                    .expect("only strict calls are refused")
            }
        };

        let mut ids = Vec::from_iter(ids);
        let mut known = HashSet::with_capacity(ids.len());
        ids.retain(|id| known.insert(id.clone()));
        let mut values = HashMap::with_capacity(ids.len());
        while !ids.is_empty() {
            let mut missing: Vec<Id> = ids.drain(..ids.len().min(MAX_BATCH)).collect();
            if let Some(unshared) = self.unshared() {
                let query = |ids| lock(&without_permit)(ids);
                let locate = |id: &Id| (self.key(id), self.for_key(id).engine.clone());
                values.extend(unshared.run_many(missing, locate, query).await?);
                continue;
            }
            for _ in 0..COALESCED_QUERIES {
                if !missing.is_empty() {
                    let start = self.config.limiter.as_ref().map(|_| QueryStart::default());
                    missing = self.coalesce_batch(missing, next_query(start.clone()), start, &mut values).await?;
                }
            }
            if !missing.is_empty() {
                let wanted: HashSet<Id> = missing.iter().cloned().collect();
                let loaded = match next_query(None)(missing).await {
                    Ok(loaded) => loaded,
                    Err(error) => self.stand_ins(wanted.clone()).await.ok_or(error)?,
                };
                values.extend(loaded.into_iter().filter(|(id, _)| wanted.contains(id)));
            }
        }
        values.iter().for_each(|(id, value)| self.for_key(id).note_use(value));
        Ok(values)
    }

    /// Returns the expired values that replace a failed query, if each id has one.
    async fn stand_ins<Id: GroupKey>(&self, ids: HashSet<Id>) -> Option<Vec<(Id, T)>> {
        let mut values = Vec::new();
        for id in ids {
            let key = self.key(&id);
            values.push((id, self.stand_in(&key).await?.into_shared().value));
        }
        self.engine.monitor().refresh_failed();
        Some(values)
    }

    /// Adds the values of `ids`, with one call of `load` at most. Returns the ids that this caller had to load after that call had started.
    async fn coalesce_batch<Id, Fut, V, E>(
        &self,
        ids: Vec<Id>,
        load: impl FnOnce(Vec<Id>) -> Fut + Send + 'static,
        start: Option<QueryStart>,
        values: &mut HashMap<Id, T>,
    ) -> Result<Vec<Id>, E>
    where
        Id: KeyOf<K> + Clone + Eq + Hash + Send + 'static,
        Fut: Future<Output = Result<V, E>> + Send + 'static,
        V: IntoIterator<Item = (Id, T)> + 'static,
        E: Send + 'static,
    {
        let mut remote = Vec::new();
        for id in ids {
            let key = self.key(&id);
            match self.local_hit(&key, CallKind::Batch) {
                Some(hit) => drop(values.insert(id, hit.value)),
                None => remote.push((id, key)),
            }
            // A long list of hits must not hold up the other tasks of this thread.
            consume_budget().await;
        }
        if remote.is_empty() {
            return Ok(Vec::new());
        }

        let (query, loader) = Query::start(load, self.engine.budget().saturating_mul(2), start);
        let mut calls = JoinSet::new();
        // Another thread can run the first call before the last one has its ticket.
        let begins = query.ticket();
        for (id, key) in remote {
            let group = self.for_key(&id).into_owned();
            let loader = loader.clone();
            let ticket = query.next_ticket().await;
            calls.spawn(LedKeys::current().carry(in_current_span(async move {
                let miss = match group.read(&key, CallKind::Batch).await {
                    ControlFlow::Break(hit) => return (id, Ok(hit)),
                    ControlFlow::Continue(miss) => miss,
                };
                let missing = id.clone();
                let place = ticket.place.clone();
                let kind = Run::Apart { kind: CallKind::Batch, cause: |cause| *cause };
                (id, group.coalesce(key, miss, move |_| loader.load(missing, place), kind, Some(ticket)).await)
            })));
        }
        drop((loader, begins));

        let mut late = Vec::new();
        while let Some(call) = calls.join_next().await {
            let (id, result) = match call {
                Ok(ended) => ended,
                Err(error) => resume(error).await,
            };
            match result.map_err(error_of_work) {
                Ok(shared) => drop(values.insert(id, shared.value)),
                Err(NotLoaded::Absent) => {}
                Err(NotLoaded::Late) => late.push(id),
                Err(NotLoaded::Failed) => return Err(query.into_error().await),
            }
        }
        query.resume_panic().await;
        Ok(late)
    }
}
