//! The engine's side of the [cache for outages](OutageCache): reading copies, keeping results, and refreshing stale copies.

use std::{collections::hash_map::Entry, sync::Arc, time::Duration};

use tokio::{sync::oneshot, time::Instant};
use tokio_util::sync::CancellationToken;

use super::{
    admission::Queueing,
    answer::{Start, StoredValue, TagsOf, Work, WorkResult},
    execution::{Ended, Marks},
    nesting::LedKeys,
    own_refresh::OwnRefresh,
    permitted::admit_spare,
    store_client::decode,
    table::Table,
    waiter::Waiter,
    window::Window,
};
use crate::{
    backend::{
        AnyBackend, Fence, Lifetimes, Record, Subject, Tags, Use,
        outage::{Mark, OutageCache},
    },
    codec::Codec,
    key::Key,
    protocol::flight::{Uncoordinated, WorkOutcome},
    sync::lock,
};

/// The cache for outages, for the values of one engine.
pub(super) struct Copies<T> {
    pub(super) backend: AnyBackend,
    pub(super) codec: Arc<dyn Codec<T>>,
    pub(super) tags: Arc<TagsOf<T>>,
    pub(super) table: Arc<Table<T>>,
}

/// A value from the cache for outages.
pub(super) struct Recalled<T> {
    pub(super) stored: StoredValue<T>,
    /// It is fresh or stale, and not only kept as the input of work.
    pub(super) is_usable: bool,
    mark: Mark,
}

/// The part of one flight in the cache for outages: the copy that it has read, and the result that it may have to keep.
pub(super) struct FlightCopies<T> {
    pub(super) copies: Arc<Copies<T>>,
    key: Key,
    /// The copy that callers receive, or from which the work starts.
    recalled: Option<Recalled<T>>,
    /// The mark with which the last result becomes a copy if the store does not receive it.
    unstored: Option<Mark>,
}

/// The refresh of a stale copy. A key has one at a time.
struct Refresh<T> {
    copies: Arc<Copies<T>>,
    key: Key,
    /// It is also set while the work runs, so that a panic or a timeout pauses the refreshes like a failure.
    has_failed: bool,
}

impl<T: Clone + Send + Sync + 'static> Copies<T> {
    fn cache(&self) -> &dyn OutageCache {
        self.backend.extras().outage_cache().expect("only a backend with a cache for outages has copies")
    }

    pub(super) fn recall(&self, key: &Key) -> Option<Recalled<T>> {
        let (mut found, mark) = self.cache().recall(key)?;
        let provenance = mark.provenance;
        let validity = self.backend.ledger().judge(Subject::Result(&found.tags, provenance, Some(key)), Use::Outage);
        if !validity.is_usable() {
            return None;
        }
        if let Some((expiry, now)) = validity.expiry() {
            found.expire(expiry, now);
        }

        let stored = StoredValue { is_outage_copy: true, provenance, ..decode(&*self.codec, &found)? };
        Some(Recalled { stored, is_usable: found.is_usable(), mark })
    }

    /// Returns the mark for work that starts now.
    fn mark(&self, key: &Key, window: &Window) -> Mark {
        let mut mark = self.cache().mark(key);
        mark.provenance = window.provenance();
        mark
    }

    fn keep(&self, key: &Key, mark: Mark, value: &T, lifetimes: Lifetimes, cost: Duration, tags: Tags) {
        if let Ok(payload) = self.codec.encode(value) {
            self.cache().keep(key, mark, Record { lifetimes, cost, trace: None, tags, payload });
        }
    }

    /// Refreshes a copy with the work of a caller that receives it, unless that is under way or has just failed.
    ///
    /// This is no flight. Callers that joined one would receive the copy without asking whether the store is back.
    fn refresh(self: &Arc<Self>, key: &Key, old: Recalled<T>, caller: &mut Waiter<T>) {
        if self.table.refresh_pauses.contains(key.digest()) {
            return;
        }
        let Some(reservation) = self.table.refreshing.take(caller.terms.max_detached) else { return };
        let Some(refresh) = Refresh::start(self, key) else { return };
        let Some(work) = caller.work.take() else { return };

        let settle = caller.terms.settle;
        let timing = caller.terms.timing;
        let queueing = caller.terms.queueing.as_deref().map(Queueing::for_spare_permit);
        let trigger = caller.terms.own_refresh.as_ref().and_then(OwnRefresh::trigger_for_stale);
        tokio::spawn(async move {
            let work = refresh.run(old, work, settle);
            let Some(work) = admit_spare(queueing, timing.max_work, timing.refresh, work).await else { return };
            let work = async move {
                work.await;
                drop(reservation);
            };
            match trigger {
                Some(trigger) => trigger.send(work),
                None => work.await,
            }
        });
    }
}

impl<T: Clone + Send + Sync + 'static> FlightCopies<T> {
    pub(super) fn new(copies: Arc<Copies<T>>, key: Key) -> Box<Self> {
        Box::new(Self { copies, key, recalled: None, unstored: None })
    }

    /// Looks for a copy, because the store has not answered.
    pub(super) fn recall(&mut self, last: Option<&Ended<T>>) -> Option<&Recalled<T>> {
        // A store that hangs has not refused the last result yet, so keep that result first. It is the newest copy.
        self.not_stored(last);
        self.recalled = self.copies.recall(&self.key);
        self.recalled.as_ref()
    }

    /// Returns the token of a running refresh of the copy, unless a client has given up on it.
    pub(super) fn running_refresh(&self) -> Option<CancellationToken> {
        let token = lock(&self.copies.table.outage_refreshes).get(&self.key)?.clone();
        token.filter(|token| !token.is_cancelled())
    }

    /// Returns whether a refresh of the copy still runs although a client has given up on it.
    pub(super) fn has_abandoned_refresh(&self) -> bool {
        let refreshes = lock(&self.copies.table.outage_refreshes);
        matches!(refreshes.get(&self.key), Some(Some(token)) if token.is_cancelled())
    }

    /// Refreshes the copy that this caller receives, if it is stale.
    pub(super) fn served(&mut self, caller: &mut Waiter<T>) {
        if let Some(stale) = self.recalled.take().filter(|copy| copy.stored.source().fresh_age().is_none()) {
            self.copies.refresh(&self.key, stale, caller);
        }
    }

    /// Returns the marks for work that starts now.
    pub(super) fn start(&mut self, window: &Window) -> Box<Marks> {
        Box::new(Marks {
            start: self.copies.mark(&self.key, window),
            previous: self.recalled.take().map(|copy| copy.mark),
        })
    }

    /// Keeps the result of work as a copy: now if the flight is cut off, and otherwise only if the store then fails to receive it.
    pub(super) fn worked(
        &mut self,
        ended: &Ended<T>,
        outcome: WorkOutcome,
        marks: &Marks,
        lease: Option<Result<Fence, Uncoordinated>>,
    ) {
        let is_cut_off = lease == Some(Err(Uncoordinated::Unavailable));
        if is_cut_off && matches!(outcome, WorkOutcome::Uncacheable { evicts: true, .. }) {
            self.copies.cache().end(&self.key);
        }

        // Work that has failed may return the previous value instead of its error.
        let has_failed = self.copies.table.refresh_pauses.contains(self.key.digest());
        let mark = if has_failed { marks.previous } else { Some(marks.start) };
        let is_current = is_cut_off || matches!(lease, Some(Ok(_)));
        self.unstored = if is_current && outcome == WorkOutcome::Value { mark } else { None };
        if is_cut_off {
            self.not_stored(Some(ended));
        }
    }

    /// The store has answered about the last result.
    pub(super) fn store_answered(&mut self) {
        self.unstored = None;
    }

    /// Keeps the last result, unless the store has answered about it.
    pub(super) fn not_stored(&mut self, last: Option<&Ended<T>>) {
        if let (Some(mark), Some(Ended { value: Some((value, lifetimes)), at, cost, tags, .. })) =
            (self.unstored.take(), last)
        {
            self.copies.keep(&self.key, mark, value, lifetimes.after(at.elapsed()), *cost, tags.clone());
        }
    }
}

impl<T: Clone + Send + Sync + 'static> Refresh<T> {
    fn start(copies: &Arc<Copies<T>>, key: &Key) -> Option<Self> {
        let mut refreshes = lock(&copies.table.outage_refreshes);
        let Entry::Vacant(entry) = refreshes.entry(key.clone()) else { return None };
        entry.insert(None);
        Some(Self { copies: Arc::clone(copies), key: key.clone(), has_failed: false })
    }

    async fn run(mut self, old: Recalled<T>, work: Work<T>, settle: Duration) {
        let Self { copies, key, has_failed } = &mut self;
        let pauses = &copies.table.refresh_pauses;
        let started = Instant::now();
        let ledger = copies.backend.ledger();
        let window = Window::new(ledger, key, settle, None);
        let mark = copies.mark(key, &window);
        // A write may have ended the copy while this waited for a permit, and the work must not return it then. Purges after
        // the stamp are noticed through the tags of the result.
        if copies.recall(key).is_none() {
            return;
        }

        let (_storing, stored) = oneshot::channel();
        let start = Start {
            previous: Some(old.stored),
            refreshes: true,
            uncoordinated: Some(Uncoordinated::Unavailable),
            recent_write: window.unknown_write().or_else(|| window.recent_write(ledger, key, started)),
            window: window.clone(),
            stored: Some(stored),
            ..Start::without_flight()
        };
        lock(&copies.table.outage_refreshes).insert(key.clone(), Some(CancellationToken::new()));
        *has_failed = true;
        let inputs = Arc::clone(&window.inputs);
        let result =
            LedKeys::current().start(&*copies.table, key, &Arc::default(), inputs, false, || work(start)).await;
        *has_failed = false;

        match result {
            WorkResult::Value { value, fresh, stale, keep, earlier_cost } => {
                pauses.succeeded(key.digest(), started);
                let stands_in = pauses.contains(key.digest());
                let mark = if stands_in { old.mark } else { mark };
                let mut lifetimes = Lifetimes { fresh, stale, keep: fresh.saturating_add(stale).saturating_add(keep) };
                let mut tags = window.tags((copies.tags)(&value));
                let verdict = window.judge(ledger, &tags, &lifetimes, started);
                if !verdict.is_usable() {
                    return;
                }
                if !stands_in && let Some(limited) = verdict.limit() {
                    lifetimes = limited;
                    tags.set_provisional();
                }
                copies.keep(key, mark, &value, lifetimes, started.elapsed().max(earlier_cost), tags);
            }
            WorkResult::Uncacheable { evicts: true, .. } => copies.cache().end(key),
            WorkResult::Declined => {}
            _ => *has_failed = true,
        }
    }
}

impl<T> Drop for Refresh<T> {
    fn drop(&mut self) {
        if self.has_failed {
            self.copies.table.refresh_pauses.failed(self.key.digest(), Duration::ZERO);
        }
        let running = lock(&self.copies.table.outage_refreshes).remove(&self.key).flatten();
        running.inspect(CancellationToken::cancel);
    }
}
