//! The rules of invalidation that shadow mode suggests.
//!
//! Each execution is compared with the previous one of its page, so that changes show even where `everything()` prevents a mismatch.

mod blame;
mod evidence;
mod exchange;
mod patterns;
mod plan;
mod suggestion;
mod timeline;

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use http::{StatusCode, request::Parts};
use tokio::{
    runtime::Handle as Runtime,
    task::JoinHandle,
    time::{Instant, sleep},
};

use self::{
    evidence::{MAX_CACHED_ROUTES, Page, Routes},
    exchange::{Exchange, Outbox, Sent, TICK},
    plan::Situation,
    suggestion::Suggestions,
    timeline::Timeline,
};
pub(crate) use self::{
    patterns::id_of,
    timeline::{Span, Traits},
};
use crate::{
    bounded::Table,
    engine::{Notes, Recent},
    key::Digest,
    middleware::{
        config::{Config, family::Family},
        diagnostics::events::ShadowResult,
        outcome::BypassReason,
        request::{
            classify::lines_with_reason,
            route_name::route_name,
            sender::{Seen, Sender},
            target::original,
        },
    },
    sync::lock,
};

const MAX_PAGES: usize = 16_384;

/// The time in which a write on another replica has responded, and its note has arrived.
const DELAY: Duration = Duration::from_secs(6);

/// The time without a request in shadow mode after which the advisor stops.
const IDLE: Duration = Duration::from_secs(300);

/// Collects the evidence of a layer and its clones, and reviews it in a task.
pub(crate) struct Advisor {
    notes: Notes,
    suggestions: Mutex<Suggestions>,
    is_running: AtomicBool,
    /// Separate from the evidence, so that no write waits for a review.
    inbox: Mutex<Inbox>,
    state: Mutex<State>,
    pages: Recent<Digest, Page, MAX_PAGES>,
}

#[derive(Default)]
struct Inbox {
    task: Option<JoinHandle<()>>,
    last_request: Option<Instant>,
    writes: Outbox,
    /// The routes that this replica caches, or would cache.
    cached_routes: Table<String, (), { MAX_CACHED_ROUTES + 1 }>,
}

#[derive(Default)]
struct State {
    timeline: Timeline,
    /// The serial number of the last write of each replica that the timeline has.
    known: BTreeMap<u64, u64>,
    routes: Routes,
    has_mismatch: bool,
}

impl Advisor {
    pub(super) fn new(notes: Notes) -> Self {
        Self {
            notes,
            suggestions: Mutex::default(),
            is_running: false.into(),
            inbox: Mutex::default(),
            state: Mutex::default(),
            pages: Recent::default(),
        }
    }

    #[cfg(feature = "admin")]
    pub(crate) fn add_to(&self, report: &mut crate::monitor::Report) {
        let layer = self.notes.layer.to_string();
        let Suggestions { latest, given, .. } = &*lock(&self.suggestions);
        for route in report.shadow.iter_mut().filter(|route| route.layer == layer) {
            route.writes.retain(|write, _| !latest.cleared.contains(&(route.route.clone(), write.clone())));
        }

        let notes = [given.conditions.clone(), given.explanation(), given.open.clone()].concat();
        let advice = crate::monitor::Advice { layer, rules: given.code(), notes, comparisons: given.comparisons };
        report.advice.extend(Some(advice).filter(|advice| !advice.notes.is_empty()));
    }

    pub(crate) fn is_running(&self) -> bool {
        self.is_running.load(Ordering::Relaxed)
    }

    /// Keeps the task running, or starts it.
    fn wake(self: &Arc<Self>, family: &Family, since: Instant) -> MutexGuard<'_, Inbox> {
        let mut inbox = lock(&self.inbox);
        inbox.last_request = inbox.last_request.max(Some(since));
        if inbox.task.as_ref().is_none_or(JoinHandle::is_finished)
            && let Ok(runtime) = Runtime::try_current()
        {
            self.is_running.store(true, Ordering::Relaxed);
            inbox.task = Some(runtime.spawn(run(Arc::downgrade(self), family.clone(), since)));
        }
        inbox
    }

    pub(crate) fn add_write(self: &Arc<Self>, family: &Family, route: &str, traits: Traits, span: Span) {
        self.wake(family, span.start).writes.add(route, traits, span);
    }

    /// Notes a route that each rule must account for, whether or not its responses are compared.
    pub(crate) fn add_cached_route(&self, route: &str) {
        lock(&self.inbox).cached_routes.row(route);
    }

    /// Notes a mismatch after a write, which shows that the current rules are not enough.
    pub(crate) fn note_missed_write(&self) {
        lock(&self.state).has_mismatch = true;
    }

    /// Notes what each rule must account for, from a request that would be coalesced.
    pub(crate) fn add_request(&self, config: &Config, head: &Parts, is_sampled: bool) {
        if !config.takes_advice() {
            return;
        }
        if !is_sampled {
            self.add_cached_route(&route_name(head, config.semantics).0);
        } else if lines_with_reason(&head.headers, &config.identity).any(|(.., why)| why == BypassReason::Identity) {
            // A request with a credential has a key only if the credential is a part of that key.
            config.family.note_partition();
        }
    }

    /// Compares an execution with the previous one of its page.
    pub(crate) fn add_execution(self: &Arc<Self>, config: &Config, execution: &ShadowResult<'_>) {
        let ShadowResult { request, response, times: [start, end], .. } = *execution;
        if !config.takes_advice()
            || response.status.is_server_error()
            || response.status == StatusCode::TOO_MANY_REQUESTS
        {
            return;
        }
        let route = &*route_name(request, config.semantics).0;
        let is_cacheable = execution.lifetime.is_some();
        if is_cacheable {
            self.add_cached_route(route);
        }

        let Some(digest) = execution.digest else { return };
        let result = Seen { sender: Sender::of(&request.headers, &config.identity), digest };
        let span = Span { start, end, id: id_of(route, original(request).path()) };
        let key = execution.key.digest();
        drop(self.wake(&config.family, start));

        let mut state = lock(&self.state);
        let mut pages = self.pages.lock();
        // A page that has turned into a 404 has changed too.
        let last = pages.remove(&key).map(|(_, page)| page);
        let Some(evidence) = (is_cacheable || last.is_some()).then(|| state.routes.row(route)).flatten() else {
            return;
        };

        evidence.is_partitioned |= config.family.is_partitioned();
        evidence.count_read(request.uri.query().unwrap_or_default(), last.is_some());
        let page = last.map(|mut page| {
            evidence.compare(&mut page, result, span);
            page
        });
        if is_cacheable {
            pages.insert(key, page.unwrap_or_else(|| Page::new(result, span)));
        }
    }
}

impl State {
    fn receive(&mut self, notes: &[Sent]) {
        let mut replaced = 0;
        for (replica, note, sent) in notes {
            for (route, traits, spans) in note.writes_after(self.known.get(replica).copied().unwrap_or(0), *sent) {
                replaced |= self.timeline.add(route, traits, &spans);
            }
            for route in &note.cached_routes {
                self.routes.row(route.as_str());
            }
        }

        // A digest can be older than the notes that this replica has collected itself.
        let last = |(replica, note, _): &Sent| (*replica, note.last.max(self.known.get(replica).copied().unwrap_or(0)));
        self.known = notes.iter().map(last).collect();
        if replaced != 0 {
            self.routes.values_mut().for_each(|route| route.forget(replaced));
        }
    }
}

/// Exchanges writes with the other replicas, and reviews the evidence, until shadow mode is no longer used.
async fn run(advisor: Weak<Advisor>, family: Family, started: Instant) {
    let replica = rand::random();
    let mut exchange = Exchange::default();
    let mut complete_since = started;
    loop {
        sleep(TICK).await;
        let Some(advisor) = advisor.upgrade() else { return };
        let own = {
            let Inbox { last_request, writes, cached_routes, .. } = &mut *lock(&advisor.inbox);
            if last_request.is_none_or(|last| last.elapsed() > IDLE) {
                return advisor.is_running.store(false, Ordering::Relaxed);
            }
            (replica, writes.note(cached_routes.keys().cloned().collect()), Instant::now())
        };

        // A change beside a write that this replica has missed would clear that write.
        let mut notes = exchange.run(&advisor.notes, &own).await.unwrap_or_else(|_| {
            complete_since = Instant::now();
            Vec::new()
        });
        notes.push(own);

        let rules = family.rules().map(|rules| rules.clone()).unwrap_or_default();
        let has_partition = family.has_partitioned_member();
        let mut state = lock(&advisor.state);
        state.receive(&notes);
        let State { timeline, routes, has_mismatch, .. } = &mut *state;
        for route in routes.values_mut() {
            route.settle(timeline, complete_since, DELAY + exchange.delay);
        }

        let has_overflowed = routes.len() > MAX_CACHED_ROUTES;
        let observed_for = started.elapsed();
        let suggestion = Situation {
            timeline,
            routes,
            rules: &rules,
            observed_for,
            has_overflowed,
            has_partition,
            has_mismatch: *has_mismatch,
        }
        .suggestion();
        drop(state);
        lock(&advisor.suggestions).update(&advisor.notes.layer, suggestion);
    }
}
