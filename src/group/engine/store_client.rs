//! The requests of one flight to the store, with values instead of bytes.

use std::{
    future::Future,
    pin::{Pin, pin},
    sync::Arc,
    time::Duration,
};

use tokio::time::{Instant, sleep, timeout};

use super::{execution::Ended, local_flight::AskedLease, retries::RetryQueue};
use crate::{
    backend::{
        AnyBackend, Backoff, Begin, Completed, ErrorKind, Fence, Found, Handover, LeaderSign, Lifetimes, Owner, Reason,
        Record, Renewed, Superseded, Uncacheable, Watch, patient_timeout,
    },
    codec::Codec,
    group::answer::{MissedRead, StoredValue},
    key::Key,
    monitor::{LeaseEvent, lease},
    protocol::{
        flight::{Attempt, Joins, Timing, Unanswered},
        lease::Begun,
    },
    sync::lock,
};

/// The reason of a flight whose value could not be encoded.
const UNENCODABLE: Uncacheable = Uncacheable { ttl: Duration::from_secs(1), waited: true, evicts: false };

/// The time after which a caller that waits beyond its budget asks again whether the store is answering.
pub(super) const EXTENSION: Duration = Duration::from_millis(15);

/// A request that is being sent.
pub(super) type StoreFuture<T> = Pin<Box<dyn Future<Output = StoreReply<T>> + Send>>;

/// Sends the requests of one flight.
pub(super) struct StoreClient<T> {
    backend: AnyBackend,
    codec: Arc<dyn Codec<T>>,
    key: Key,
    pub(super) timing: Timing,
    retries: Arc<RetryQueue>,
    /// A random number. The owner of an attempt is its sum with the number of the attempt.
    first_owner: u128,
    /// The fresh record that the flight refreshes early, or [`Fence::NONE`].
    refreshes: Fence,
    /// What the last check has found out about the followed flight.
    pub(super) leader: Option<LeaderSign>,
    /// The read that the first caller has sent before the flight. The first begin continues from there.
    pub(super) miss: Option<MissedRead>,
}

/// The answer of the store.
pub(super) enum StoreReply<T> {
    Begun {
        attempt: Attempt,
        begun: Result<Begun, Unanswered>,
        value: Option<StoredValue<T>>,
        watch: Option<Watch>,
    },
    /// The followed flight still runs. Without a watch, the last one stays valid.
    Checked {
        attempt: Attempt,
        fence: Fence,
        leader: LeaderSign,
        watch: Option<Watch>,
    },
    Renewed(Attempt, Joins, Option<Renewed>),
    Completed(Attempt, Option<Completed>),
    Unstorable(Attempt),
    Awaited(Attempt, Option<bool>),
    Aborted(Attempt, bool),
}

impl<T> StoreReply<T> {
    /// Returns whether the store has found a flight current, whose result callers receive later.
    pub(super) fn confirms(&self) -> bool {
        matches!(
            self,
            Self::Begun { begun: Ok(Begun::Lead { .. } | Begun::Follow { .. }), .. }
                | Self::Renewed(_, _, Some(Renewed::Held))
                | Self::Completed(_, Some(Completed::Stored))
                | Self::Unstorable(_)
        )
    }
}

/// Returns the value of a record, or `None` if it cannot be decoded.
pub(super) fn decode<T: 'static>(codec: &dyn Codec<T>, found: &Found) -> Option<StoredValue<T>> {
    let value = codec.decode(found.payload.clone()).ok()?;
    let now = Instant::now();
    let stored_at = now.checked_sub(found.age).unwrap_or(now);
    Some(StoredValue {
        value,
        stored_at,
        for_waiters: found.lifetimes.usable().is_zero(),
        fresh: found.lifetimes.fresh,
        is_outage_copy: false,
        fence: found.fence,
        expires_soon: found.expires_soon(),
        cost: found.cost,
        tags: found.tags.clone(),
        trace: found.trace,
    })
}

/// Returns the output of a request about `key`, or `None` if the store takes longer than a caller waits for it.
pub(crate) async fn within_budget<F: Future>(backend: &AnyBackend, key: &Key, request: F) -> Option<F::Output> {
    let mut request = pin!(request);
    let mut limit = backend.budget();
    let mut overtime = Duration::ZERO;
    loop {
        let output = patient_timeout(limit, &mut request).await;
        if output.is_some() || !backend.extras().is_answering(key, overtime) {
            return output;
        }
        limit = EXTENSION;
        overtime += EXTENSION;
    }
}

impl<T: Send + 'static> StoreClient<T> {
    pub(super) fn new(
        backend: AnyBackend,
        codec: Arc<dyn Codec<T>>,
        key: Key,
        timing: Timing,
        retries: Arc<RetryQueue>,
    ) -> Self {
        let first_owner = rand::random();
        let refreshes = Fence::NONE;
        Self { backend, codec, key, timing, retries, first_owner, refreshes, leader: None, miss: None }
    }

    /// Returns the client of another flight, which refreshes the record with this fence before it expires.
    pub(super) fn refreshing(&self, fence: Fence) -> Self {
        let backend = self.backend.clone();
        let codec = self.codec.clone();
        let retries = self.retries.clone();
        Self { refreshes: fence, ..Self::new(backend, codec, self.key.clone(), self.timing, retries) }
    }

    fn owner(&self, attempt: Attempt) -> Owner {
        Owner(self.first_owner.wrapping_add(attempt.into()))
    }

    pub(super) fn decode(&self, found: &Found) -> Option<StoredValue<T>> {
        decode(&*self.codec, found)
    }

    /// Finds a record, leads or follows. With `spares_stale`, it does not lead while the record can be served.
    pub(super) fn begin(
        &mut self,
        attempt: Attempt,
        followed: Fence,
        expects_record: bool,
        spares_stale: bool,
        asked_lease: Arc<AskedLease>,
    ) -> StoreFuture<T> {
        let backend = self.backend.clone();
        let codec = Arc::clone(&self.codec);
        let key = self.key.clone();
        let owner = self.owner(attempt);
        let refreshes = self.refreshes;
        let begin = Begin { owner, lease: self.timing.first_lease, followed, refreshes, expects_record };
        let retries = Arc::clone(&self.retries);
        let max_work = self.timing.max_work;
        let miss = self.miss.take();
        Box::pin(async move {
            let failed = |may_have_run| StoreReply::Begun {
                attempt,
                begun: Err(Unanswered { may_have_run }),
                value: None,
                watch: None,
            };
            let has_read = miss.is_some();
            // Another command would only queue behind the late one. If that has ended, the backend may be back.
            if let Some(mut late_read) = miss.and_then(|miss| miss.late_read).filter(|read| read.has_changed().is_ok())
            {
                let _ = late_read.changed().await;
                return failed(false);
            }
            if retries.concerns(&key) && !Box::pin(retries.flush(&backend, &key)).await {
                return failed(false);
            }

            let mut pending = retries.pending_tags();
            if refreshes == Fence::NONE
                && !has_read
                && backend.is_known_fresh(&key)
                && let Some(Ok(Some(found))) = backend.read_known(key.clone()).await
                && found.is_fresh()
                && !pending.concern(&found.tags)
                && let Some(value) = decode(&*codec, &found)
            {
                let begun = Ok(Begun::Hit(found.info()));
                return StoreReply::Begun { attempt, begun, value: Some(value), watch: None };
            }
            if spares_stale
                && !backend.is_slow(&key)
                && let Ok(Some(found)) = backend.get(&key).await
                && found.is_usable()
                && !pending.concern(&found.tags)
                && let Some(value) = decode(&*codec, &found)
            {
                let begun = Ok(if found.is_fresh() { Begun::Hit(found.info()) } else { Begun::Stale(found.info()) });
                return StoreReply::Begun { attempt, begun, value: Some(value), watch: None };
            }

            // Before the request, because a busy runtime may read the answer after the lease has ended.
            *lock(&asked_lease) =
                backend.extras().keep_lease(&key, owner, begin.lease, max_work).map(|lease| (attempt, lease));
            let mut has_invalidated = false;
            loop {
                let mut value = None;
                let mut watch = None;
                let mut begun = match backend.begin(&key, begin).await {
                    Ok(begun) => begun.map(
                        |found| {
                            value = decode(&*codec, &found);
                            found.info()
                        },
                        |armed| watch = Some(armed),
                    ),
                    Err(error) => return failed(error.may_have_run()),
                };

                if value.take_if(|value| pending.concern(&value.tags)).is_some() && !matches!(begun, Begun::Lead { .. })
                {
                    if !Box::pin(retries.flush_purges(&backend)).await {
                        return failed(false);
                    }
                    pending = retries.pending_tags();
                    continue;
                }
                if let Begun::Follow { .. } = begun
                    && let Some(purge) = pending.purge()
                {
                    // The tags of that work are not known yet. It may be later than the purges that this process knew when its own failed.
                    backend.extras().sync_purges().await;
                    let known = &backend.process_state().purges;
                    known.purge_here(&purge, known.last());
                }

                if value.is_none() {
                    match &mut begun {
                        // The record cannot be decoded, and would be returned until it expires. Invalidate it once.
                        Begun::Hit(_) | Begun::Stale(_) => {
                            if has_invalidated || backend.invalidate(&key).await.is_err() {
                                return failed(false);
                            }
                            has_invalidated = true;
                            continue;
                        }
                        Begun::Lead { previous, .. } => *previous = None,
                        _ => {}
                    }
                }
                return StoreReply::Begun { attempt, begun: Ok(begun), value, watch };
            }
        })
    }

    /// Asks for the result of the superseded flight with this fence, and sends `begin` if there will be none.
    pub(super) fn follow_superseded(&self, attempt: Attempt, fence: Fence, begin: StoreFuture<T>) -> StoreFuture<T> {
        let backend = self.backend.clone();
        let codec = Arc::clone(&self.codec);
        let key = self.key.clone();
        Box::pin(async move {
            let (begun, value, watch) = match backend.extras().follow_superseded(&key, fence).await {
                Ok(Some(Superseded::Running(left, watch))) => {
                    (Ok(Begun::Follow { fence, left, watch: () }), None, Some(watch))
                }
                Ok(Some(Superseded::Landed(found))) => match decode(&*codec, &found) {
                    Some(value) => (Ok(Begun::Hit(found.info())), Some(value), None),
                    None => return begin.await,
                },
                Ok(None) => return begin.await,
                Err(_) => (Err(Unanswered { may_have_run: false }), None, None),
            };
            StoreReply::Begun { attempt, begun, value, watch }
        })
    }

    /// Asks whether the flight with this fence still runs, and sends `begin` unless that is certain.
    pub(super) fn check_leader(&self, attempt: Attempt, fence: Fence, begin: StoreFuture<T>) -> StoreFuture<T> {
        let backend = self.backend.clone();
        let key = self.key.clone();
        let last = self.leader.clone();
        Box::pin(async move {
            match backend.extras().check_leader(&key, fence, last).await {
                Some((leader, watch)) => StoreReply::Checked { attempt, fence, leader, watch },
                None => begin.await,
            }
        })
    }

    /// Returns whether callers should wait for the store beyond their budget.
    pub(super) fn is_answering(&self, overtime: Duration) -> bool {
        self.backend.extras().is_answering(&self.key, overtime)
    }

    /// Asks for the purges in the same round trip as `request`.
    pub(super) fn with_purges(&self, request: StoreFuture<T>) -> StoreFuture<T> {
        let backend = self.backend.clone();
        Box::pin(async move { tokio::join!(request, backend.extras().sync_purges()).0 })
    }

    /// Renews the lease. It `is_urgent` if callers may wait for the answer.
    pub(super) fn renew(
        &self,
        attempt: Attempt,
        asked: Joins,
        is_urgent: bool,
        asked_lease: Arc<AskedLease>,
    ) -> StoreFuture<T> {
        let backend = self.backend.clone();
        let key = self.key.clone();
        let owner = self.owner(attempt);
        let lease = self.timing.lease;
        Box::pin(async move {
            let start = Instant::now();
            let batched = if is_urgent { None } else { backend.extras().renew_in_batch(&key, owner, lease) };
            let renewed = batched.unwrap_or_else(|| backend.renew(&key, owner, lease)).await.ok();
            if let Some((_, kept)) =
                lock(&asked_lease).as_ref().filter(|(kept, _)| *kept == attempt && renewed.is_some())
            {
                kept.renewed(start);
            }
            StoreReply::Renewed(attempt, asked, renewed)
        })
    }

    /// Tells the replicas that followed superseded work that it still runs.
    pub(super) fn keep_followers(&self, attempt: Attempt) -> StoreFuture<T> {
        let backend = self.backend.clone();
        let key = self.key.clone();
        let owner = self.owner(attempt);
        let running = Handover::Running(self.timing.first_lease);
        Box::pin(async move { StoreReply::Awaited(attempt, backend.hand_over(&key, owner, running).await.ok()) })
    }

    /// Sends the result of superseded work to the replicas that followed it.
    pub(super) fn hand_over(&self, attempt: Attempt, fence: Fence, ended: &Ended<T>) -> StoreFuture<T> {
        let Some(record) = self.record(ended, Lifetimes::default()) else { return self.give_back(attempt) };
        let backend = self.backend.clone();
        let key = self.key.clone();
        let owner = self.owner(attempt);
        let give_back = self.give_back(attempt);
        Box::pin(async move {
            match backend.hand_over(&key, owner, Handover::Landed(fence, record)).await {
                Ok(_) => StoreReply::Awaited(attempt, Some(false)),
                Err(_) => give_back.await,
            }
        })
    }

    /// Ends the flight without a result.
    pub(super) fn abort(&self, attempt: Attempt, reason: Reason) -> StoreFuture<T> {
        let backend = self.backend.clone();
        let key = self.key.clone();
        let owner = self.owner(attempt);
        Box::pin(async move { StoreReply::Aborted(attempt, backend.abort(&key, owner, reason).await.is_ok()) })
    }

    /// Gives back a lease that no work uses. Repeats it as long as the lease may hold up other replicas.
    pub(super) fn give_back(&self, attempt: Attempt) -> StoreFuture<T> {
        let backend = self.backend.clone();
        let key = self.key.clone();
        let owner = self.owner(attempt);
        let lease = self.timing.lease;
        Box::pin(async move {
            let again = async {
                let mut backoff = Backoff::STORE;
                while backend.abort(&key, owner, Reason::Abandon).await.is_err() {
                    sleep(backoff.pause()).await;
                }
            };
            StoreReply::Aborted(attempt, timeout(lease, again).await.is_ok())
        })
    }

    /// Stores a value. If that is impossible, other replicas run their own work.
    pub(super) fn complete(
        &self,
        attempt: Attempt,
        fence: Fence,
        ended: &Ended<T>,
        lifetimes: Lifetimes,
    ) -> StoreFuture<T> {
        let backend = self.backend.clone();
        let key = self.key.clone();
        let owner = self.owner(attempt);
        let record = self.record(ended, lifetimes);
        let first_lease = self.timing.first_lease;
        let is_error = ended.error.is_some();
        Box::pin(async move {
            let reason = match record {
                Some(record) => match backend.complete(&key, owner, fence, record).await {
                    // The store may have no memory for the value. Other replicas must not wait for it.
                    Err(error) if error.kind() == ErrorKind::Refused => Reason::Abandon,
                    completed => {
                        if let Ok(Completed::Superseded) = completed {
                            lease(LeaseEvent::Superseded);
                        }
                        return StoreReply::Completed(attempt, completed.ok());
                    }
                },
                // The next replica finds out by itself, because the error cannot be sent.
                None if is_error => Reason::Abandon,
                None => Reason::Uncacheable(UNENCODABLE),
            };

            // An abort does not say whether the result was current, which the callers of this process need to know.
            let renewed = backend.renew(&key, owner, first_lease).await;
            match (renewed, backend.abort(&key, owner, reason).await) {
                (_, Err(_)) => StoreReply::Completed(attempt, None),
                (Ok(Renewed::Lost), _) => StoreReply::Completed(attempt, Some(Completed::Superseded)),
                _ => StoreReply::Unstorable(attempt),
            }
        })
    }

    /// Returns the record for the value of ended work, or `None` if it has none, or it cannot be encoded.
    fn record(&self, ended: &Ended<T>, lifetimes: Lifetimes) -> Option<Record> {
        let (value, _) = ended.value.as_ref()?;
        let payload = self.codec.encode(value).ok()?;
        Some(Record { lifetimes, cost: ended.cost, trace: ended.trace.id(), tags: ended.tags.clone(), payload })
    }
}
