//! The requests of one flight to the store, with values instead of bytes.

use std::{mem, pin::Pin, sync::Arc, time::Duration};

use tokio::time::{Instant, sleep, timeout};

use super::{
    answer::{MissedRead, StoredValue},
    execution::Ended,
    local_flight::AskedLease,
    patience::within_budget,
    retries::{flush_key, flush_purges},
};
use crate::{
    backend::{
        AnyBackend, Backoff, Begin, Completed, ErrorKind, Fence, Found, Handover, LeaderSign, Lifetimes, Owner,
        Provenance, Reason, Record, Renewed, Subject, Superseded, Tags, Uncacheable, Use, Watch, WriteNumber,
    },
    codec::Codec,
    key::Key,
    monitor::{CodecMonitor, LeaseEvent, lease},
    protocol::{
        flight::{Attempt, Input, Joins, Timing, Unanswered, Uncoordinated},
        lease::Begun,
    },
    sync::lock,
};

/// The reason for aborting a flight whose value could not be encoded.
const UNENCODABLE: Uncacheable = Uncacheable { ttl: Duration::from_secs(1), waited: true, evicts: false };

/// A request that is being sent.
pub(super) type StoreFuture<T> = Pin<Box<dyn Future<Output = StoreReply<T>> + Send>>;

/// Sends the requests of one flight.
pub(super) struct StoreClient<T> {
    backend: AnyBackend,
    codec: Arc<dyn Codec<T>>,
    key: Key,
    pub(super) timing: Timing,
    /// A caller of `run_strict` was waiting at the last begin.
    pub(super) has_job_caller: bool,
    /// The start of the flight.
    started: Instant,
    /// The backend's interval of upkeep, as of the last begin or renewal.
    interval: Duration,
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
    /// The followed flight still runs. Without a watch, the previous watch stays valid.
    Checked {
        attempt: Attempt,
        fence: Fence,
        leader: LeaderSign,
        watch: Option<Watch>,
    },
    /// A hedge that is granted has a watch, unless the store has no say.
    Hedged {
        attempt: Attempt,
        is_granted: Option<bool>,
        watch: Option<Watch>,
    },
    /// The end of a request that the flight does not wait for.
    Sent,
    /// A reply that only the protocol needs.
    Other(Input),
}

impl<T> StoreReply<T> {
    /// Returns whether the store has found a flight current, whose result callers receive later.
    pub(super) fn confirms(&self) -> bool {
        matches!(
            self,
            Self::Begun { begun: Ok(Begun::Lead { .. } | Begun::Follow { .. }), .. }
                | Self::Hedged { is_granted: Some(true), .. }
                | Self::Other(
                    Input::Renewed(_, _, Some(Renewed::Held))
                        | Input::Completed(_, Some(Completed::Stored))
                        | Input::Unstorable(_)
                )
        )
    }

    /// Returns the event for the protocol.
    pub(super) fn input(&self) -> Option<Input> {
        Some(match self {
            Self::Begun { attempt, begun, .. } => Input::Begun(*attempt, *begun),
            Self::Checked { attempt, fence, leader, .. } => {
                let left = leader.until.saturating_duration_since(Instant::now());
                Input::Begun(*attempt, Ok(Begun::Follow { fence: *fence, left, watch: () }))
            }
            Self::Hedged { attempt, is_granted, .. } => Input::Hedged(*attempt, *is_granted),
            Self::Sent => return None,
            Self::Other(input) => *input,
        })
    }

    /// Returns the events that precede it, with what else the store knows about the flight to follow.
    pub(super) fn hints(&self) -> [Option<Input>; 2] {
        let Self::Begun { attempt, begun: Ok(Begun::Follow { fence, .. }), watch: Some(watch), .. } = self else {
            return [None, None];
        };
        [
            watch.is_given_up().then_some(Input::GivenUp(*attempt, *fence)),
            watch.failures().map(|count| Input::Failures(*attempt, count)),
        ]
    }
}

/// Returns the value of a record, or `None` if it cannot be decoded.
pub(super) fn decode<T: 'static>(codec: &dyn Codec<T>, found: &Found) -> Option<StoredValue<T>> {
    decode_for(false, codec, found)
}

/// Returns whether a record may be the only evidence that a job has run.
///
/// The stored result of a job may lack its tag, so the caller of a job must assume that any result of work is a job's. A value
/// from `put` is recognized by its cost of zero.
fn is_job_result(has_job_caller: bool, found: &Found) -> bool {
    found.tags.is_job() || has_job_caller && !found.cost.is_zero()
}

fn decode_for<T: 'static>(has_job_caller: bool, codec: &dyn Codec<T>, found: &Found) -> Option<StoredValue<T>> {
    let is_job = is_job_result(has_job_caller, found);
    let value = CodecMonitor::decoding(is_job, || codec.decode(found.payload.clone())).ok()?;
    let now = Instant::now();
    let stored_at = now.checked_sub(found.age).unwrap_or(now);
    Some(StoredValue {
        value,
        stored_at,
        for_waiters: found.lifetimes.usable().is_zero(),
        fresh: found.lifetimes.fresh,
        stale: found.lifetimes.stale,
        is_outage_copy: false,
        fence: found.fence,
        expires_soon: found.expires_soon(),
        cost: found.cost,
        tags: found.tags.clone(),
        provenance: Provenance::Flight(found.fence),
        trace: found.trace,
    })
}

impl<T: Send + 'static> StoreClient<T> {
    pub(super) fn new(backend: AnyBackend, codec: Arc<dyn Codec<T>>, key: Key, timing: Timing) -> Self {
        Self {
            backend,
            codec,
            key,
            timing,
            has_job_caller: false,
            started: Instant::now(),
            interval: Duration::ZERO,
            first_owner: rand::random(),
            refreshes: Fence::NONE,
            leader: None,
            miss: None,
        }
    }

    /// Returns the client of another flight, which refreshes the record with this fence before it expires.
    pub(super) fn refreshing(&self, fence: Fence) -> Self {
        let backend = self.backend.clone();
        let codec = self.codec.clone();
        Self { refreshes: fence, ..Self::new(backend, codec, self.key.clone(), self.timing) }
    }

    /// Returns the time limits for the next begin or renewal, which depend on the number of flights in this process.
    pub(super) fn stretch(&mut self) -> Timing {
        self.interval = self.backend.extras().upkeep_interval();
        self.stretched()
    }

    fn stretched(&self) -> Timing {
        self.timing.stretched(self.interval)
    }

    fn owner(&self, attempt: Attempt) -> Owner {
        Owner(self.first_owner.wrapping_add(attempt.into()))
    }

    pub(super) fn decode(&self, found: &Found) -> Option<StoredValue<T>> {
        let mut stored = decode_for(self.has_job_caller, &*self.codec, found)?;
        // The leader may lack the rules of this replica.
        stored.tags.include(self.key.tags());
        Some(stored)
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
        let owner = self.owner(attempt);
        let lease = self.stretched().first_lease;
        let request = BeginRequest {
            backend: self.backend.clone(),
            codec: Arc::clone(&self.codec),
            key: self.key.clone(),
            attempt,
            has_job_caller: self.has_job_caller,
            begin: Begin { owner, lease, followed, refreshes: self.refreshes, expects_record },
        };
        let max_work = self.timing.max_work;
        let miss = self.miss.take();

        Box::pin(async move {
            let has_read = miss.is_some();
            if !request.may_be_sent(miss).await {
                return request.unanswered(Unanswered::default());
            }
            let sent = request.backend.ledger().log.last();
            if let Some(reply) = request.read_instead(has_read, spares_stale, sent).await {
                return reply;
            }

            // The lease is kept from before the request, because a busy runtime may read the answer after the lease has ended.
            let kept = request.backend.extras().keep_lease(&request.key, owner, lease, max_work);
            *lock(&asked_lease) = kept.map(|lease| (attempt, lease));
            let sent_at = Instant::now();
            let mut reply = request.send(sent).await;

            // A leader can store the previous value again in place of an error. Its age must include the way there and back, or each
            // failure would extend its life by a round trip.
            if let StoreReply::Begun { begun: Ok(Begun::Lead { .. }), value: Some(previous), .. } = &mut reply {
                previous.stored_at = previous.stored_at.checked_sub(sent_at.elapsed()).unwrap_or(previous.stored_at);
            }
            reply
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
                Err(_) => (Err(Unanswered::default()), None, None),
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
        let lease = self.stretched().lease;
        // The next renewal follows after a third of the lease.
        backend.extras().keep_purges(self.started.elapsed().saturating_add(lease / 2));
        Box::pin(async move {
            let start = Instant::now();
            let batched = if is_urgent { None } else { backend.extras().renew_in_batch(&key, owner, lease) };
            let renewed = batched.unwrap_or_else(|| backend.renew(&key, owner, lease)).await.ok();
            if let Some((_, kept)) =
                lock(&asked_lease).as_ref().filter(|(kept, _)| *kept == attempt && renewed.is_some())
            {
                kept.renewed(start, lease);
            }
            StoreReply::Other(Input::Renewed(attempt, asked, renewed))
        })
    }

    /// Tells the store that a client has given up on the flight with this fence.
    pub(super) fn give_up(&self, fence: Fence) -> StoreFuture<T> {
        let backend = self.backend.clone();
        let key = self.key.clone();
        Box::pin(async move {
            // If this mark is lost, the next client that leaves another replica sends it again.
            within_budget(&backend, &key, backend.extras().give_up(&key, fence)).await;
            StoreReply::Sent
        })
    }

    pub(super) fn backend(&self) -> &AnyBackend {
        &self.backend
    }

    /// Asks for the hedge of the flight with this fence.
    pub(super) fn hedge(&self, attempt: Attempt, fence: Fence) -> StoreFuture<T> {
        let backend = self.backend.clone();
        let key = self.key.clone();
        let owner = self.owner(attempt);
        Box::pin(async move {
            let reply = match backend.extras().hedge(&key, owner, fence) {
                Some(request) => within_budget(&backend, &key, request).await.and_then(Result::ok),
                None => None,
            };
            StoreReply::Hedged { attempt, is_granted: reply.as_ref().map(Option::is_some), watch: reply.flatten() }
        })
    }

    /// Tells the replicas that followed superseded work that it still runs.
    pub(super) fn keep_followers(&self, attempt: Attempt) -> StoreFuture<T> {
        let backend = self.backend.clone();
        let key = self.key.clone();
        let owner = self.owner(attempt);
        let running = Handover::Running(self.timing.first_lease);
        Box::pin(async move {
            StoreReply::Other(Input::Awaited(attempt, backend.hand_over(&key, owner, running).await.ok()))
        })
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
                Ok(_) => StoreReply::Other(Input::Awaited(attempt, Some(false))),
                Err(_) => give_back.await,
            }
        })
    }

    /// Ends the flight without a result.
    pub(super) fn abort(&self, attempt: Attempt, reason: Reason) -> StoreFuture<T> {
        let backend = self.backend.clone();
        let key = self.key.clone();
        let owner = self.owner(attempt);
        Box::pin(
            async move { StoreReply::Other(Input::Aborted(attempt, backend.abort(&key, owner, reason).await.is_ok())) },
        )
    }

    /// Gives back a lease that no work uses. Retries as long as the lease may hold up other replicas.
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
            StoreReply::Other(Input::Aborted(attempt, timeout(lease, again).await.is_ok()))
        })
    }

    /// Stores a value. If that is impossible, other replicas run their own work.
    ///
    /// Without `lifetimes`, the flight ends without its result.
    pub(super) fn complete(
        &self,
        attempt: Attempt,
        fence: Fence,
        ended: &Ended<T>,
        lifetimes: Option<Lifetimes>,
    ) -> StoreFuture<T> {
        let backend = self.backend.clone();
        let key = self.key.clone();
        let owner = self.owner(attempt);
        let record = lifetimes.and_then(|lifetimes| self.record(ended, lifetimes));
        let first_lease = self.timing.first_lease;
        let is_error = ended.error.is_some();
        let has_stand_in = ended.error.as_ref().is_some_and(|error| error.is::<StoredValue<T>>());
        Box::pin(async move {
            let reason = match record {
                Some(record) => match backend.complete(&key, owner, fence, record).await {
                    // The store may have no memory for the value. Other replicas must not wait for it.
                    Err(error) if error.kind() == ErrorKind::Refused => Reason::Abandon,
                    completed => {
                        if let Ok(Completed::Superseded) = completed {
                            lease(LeaseEvent::Superseded);
                        }
                        return StoreReply::Other(Input::Completed(attempt, completed.ok()));
                    }
                },
                // Replicas with `stale_if_error` then read the expired value themselves.
                None if has_stand_in => Reason::ERROR,
                // An error cannot be sent to other replicas, so the next replica runs its own work.
                None if is_error || lifetimes.is_none() => Reason::Abandon,
                None => Reason::Uncacheable(UNENCODABLE),
            };

            // An abort does not say whether the result was current, which the callers of this process need to know.
            let renewed = backend.renew(&key, owner, first_lease).await;
            match (renewed, backend.abort(&key, owner, reason).await) {
                (_, Err(_)) => StoreReply::Other(Input::Completed(attempt, None)),
                (Ok(Renewed::Lost), _) => StoreReply::Other(Input::Completed(attempt, Some(Completed::Superseded))),
                _ => StoreReply::Other(Input::Unstorable(attempt)),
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

/// A begin on its way to the store.
struct BeginRequest<T> {
    backend: AnyBackend,
    codec: Arc<dyn Codec<T>>,
    key: Key,
    attempt: Attempt,
    has_job_caller: bool,
    begin: Begin,
}

impl<T: 'static> BeginRequest<T> {
    fn unanswered(&self, failure: Unanswered) -> StoreReply<T> {
        StoreReply::Begun { attempt: self.attempt, begun: Err(failure), value: None, watch: None }
    }

    /// Returns `false` if the caller's own read is still unanswered, or if a failed write of the key cannot be sent first.
    async fn may_be_sent(&self, miss: Option<MissedRead>) -> bool {
        // Another command would only queue behind the late read. If that has ended, the backend may be back.
        if let Some(mut late_read) = miss.and_then(|miss| miss.late_read).filter(|read| read.has_changed().is_ok()) {
            let _ = late_read.changed().await;
            return false;
        }
        flush_key(&self.backend, &self.key).await
    }

    /// Returns whether a purge of this process must reach the store before the record with these tags can be judged.
    fn awaits_purge(&self, tags: &Tags, sent: WriteNumber) -> bool {
        self.backend.ledger().judge(Subject::Result(tags, Provenance::Read(sent), None), Use::Hit).needs_store()
    }

    /// Answers with a plain read if the record should be fresh, or if a stale one must not be refreshed now.
    async fn read_instead(&self, has_read: bool, spares_stale: bool, sent: WriteNumber) -> Option<StoreReply<T>> {
        let Self { backend, key, .. } = self;
        let reply = |found: Found| {
            let value = (!self.awaits_purge(&found.tags, sent))
                .then(|| decode_for(self.has_job_caller, &*self.codec, &found))??;
            let begun = if found.is_fresh() { Begun::Hit(found.info()) } else { Begun::Stale(found.info()) };
            Some(StoreReply::Begun { attempt: self.attempt, begun: Ok(begun), value: Some(value), watch: None })
        };

        if self.begin.refreshes == Fence::NONE
            && !has_read
            && backend.is_known_fresh(key)
            && let Some(Ok(Some(found))) = backend.read_known(key.clone()).await
            && found.is_fresh()
            && let Some(reply) = reply(found)
        {
            return Some(reply);
        }
        if !spares_stale || backend.is_slow(key) {
            return None;
        }
        backend.get(key).await.ok()?.filter(Found::is_usable).and_then(reply)
    }

    /// Sends the begin, and sends it again after an unusable record has been removed, or an invalidation has overtaken the reply.
    async fn send(&self, mut sent: WriteNumber) -> StoreReply<T> {
        let Self { backend, key, .. } = self;
        let mut has_invalidated = false;
        let mut has_led = false;
        loop {
            let mut value = None;
            let mut watch = None;
            let mut job_tags = None;
            let job = self.has_job_caller.then(|| backend.extras().begin_job(key, self.begin)).flatten();
            let mut begun = match job.unwrap_or_else(|| backend.begin(key, self.begin)).await {
                Ok(begun) => begun.map(
                    |found| {
                        value = decode_for(self.has_job_caller, &*self.codec, &found);
                        if value.is_none() && is_job_result(self.has_job_caller, &found) {
                            job_tags = Some(found.tags.clone());
                        }
                        found.info()
                    },
                    |armed| watch = Some(armed),
                ),
                Err(error) => {
                    let may_have_run = has_led || error.may_have_run();
                    let is_refused = error.kind() == ErrorKind::Refused;
                    let obstacle = error.is_evictable.then_some(Uncoordinated::Evictable);
                    return self.unanswered(Unanswered { may_have_run, is_refused, obstacle });
                }
            };

            let is_undecodable = job_tags.is_some();
            let is_job_purged = job_tags.is_some_and(|tags| self.awaits_purge(&tags, sent));

            // A notice names no flight, so an invalidation of the previous flight would end this flight too, and waste its execution.
            // Another `begin` returns the same lease if it is still valid. It is sent only once, because frequent writes could overtake
            // each reply.
            if matches!(begun, Begun::Lead { .. })
                && watch.as_ref().is_some_and(Watch::has_invalidation)
                && !mem::replace(&mut has_led, true)
            {
                continue;
            }

            // A purge of this record has failed. A leader only drops the record, and any other caller sends the purge first.
            if (is_job_purged || value.take_if(|value| self.awaits_purge(&value.tags, sent)).is_some())
                && !matches!(begun, Begun::Lead { .. })
            {
                if !flush_purges(backend).await {
                    return self.unanswered(Unanswered::default());
                }
                sent = backend.ledger().log.last();
                continue;
            }

            match &mut begun {
                // Removing it would run the job again, each time that the other build of a deploy is asked.
                Begun::Hit(_) | Begun::Stale(_) if is_undecodable => {
                    return self.unanswered(Unanswered {
                        obstacle: Some(Uncoordinated::Undecodable),
                        ..Unanswered::default()
                    });
                }
                // The record cannot be decoded, and would be returned until it expires. Invalidate it once.
                Begun::Hit(_) | Begun::Stale(_) if value.is_none() => {
                    if mem::replace(&mut has_invalidated, true) || backend.invalidate(key).await.is_err() {
                        return self.unanswered(Unanswered::default());
                    }
                    continue;
                }
                Begun::Lead { previous, .. } if value.is_none() => *previous = None,
                _ => {}
            }
            return StoreReply::Begun { attempt: self.attempt, begun: Ok(begun), value, watch };
        }
    }
}
