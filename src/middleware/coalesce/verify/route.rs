//! What earlier checks have shown about a route. It decides whether further hits are checked, and whether an entry may be removed.

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use http::request::Parts;
use tokio::time::Instant;

use crate::{
    bounded::RouteTable,
    middleware::{
        context::Context,
        request::{route_name::route_name, sender::Sender},
    },
    monitor::{Difference, Finding, VerifyMonitor},
    sync::lock,
};

/// The number of leaks after which racing writes no longer explain them.
const RECURRING: u8 = 3;

/// The time without a leak after which the count starts again, so that rare races do not add up in a long-lived process.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(3600);

/// The number of senders whose first hit across an ignored credential is checked, whatever the share.
const FIRST_CHECKS: usize = 20;

pub(super) type CheckedRoutes = Mutex<RouteTable<Arc<Row>>>;

pub(super) struct Row {
    history: Mutex<RouteHistory>,
    monitor: Arc<VerifyMonitor>,
}

#[derive(Default)]
struct RouteHistory {
    refusals: Leaks,
    personal_results: Leaks,
    is_personal: bool,
    has_clock: bool,
    /// A response has stayed the same for longer than one with a clock would.
    is_steady: bool,
    /// The senders that have had one of the [`FIRST_CHECKS`].
    first_senders: Vec<Sender>,
}

/// The recent leaks of one kind, including those that a write may explain.
#[derive(Debug, Default)]
struct Leaks {
    count: u8,
    last: Option<Instant>,
}

/// The route of a checked request.
pub(super) struct CheckedRoute {
    name: String,
    is_grpc: bool,
    /// Other routes use the same row, because clients have invented too many.
    shares_row: bool,
    row: Arc<Row>,
}

/// Returns whether the route of a request still needs a first check of its sender. `crossing` is asked only while it needs any.
pub(super) fn needs_first_check(
    routes: &CheckedRoutes,
    context: &Context,
    head: &Parts,
    crossing: impl FnOnce() -> Option<Sender>,
) -> bool {
    let (name, is_declared) = route_name(head, context.config.semantics);
    let routes = lock(routes);
    let row = routes.get(routes.label(&name, is_declared));
    let is_done = |row: &Arc<Row>| {
        let history = lock(&row.history);
        history.first_senders.len() >= FIRST_CHECKS || history.is_personal || history.has_clock
    };
    if row.is_some_and(is_done) {
        return false;
    }

    let row = row.cloned();
    drop(routes);
    crossing().is_some_and(|sender| row.is_none_or(|row| !lock(&row.history).first_senders.contains(&sender)))
}

impl CheckedRoute {
    pub(super) fn of(routes: &CheckedRoutes, context: &Context, head: &Parts) -> Self {
        let new = |label: &str| {
            let monitor = Arc::new(VerifyMonitor::new(&context.config.keys.layer, label));
            #[cfg(feature = "admin")]
            context.engine.process_state().process.add_part(&monitor);
            Arc::new(Row { history: Mutex::default(), monitor })
        };

        let (name, is_declared) = route_name(head, context.config.semantics);
        let mut routes = lock(routes);
        let shares_row = routes.label(&name, is_declared) != name;
        let row = Arc::clone(routes.route(&name, is_declared, new));
        Self { name: name.into(), is_grpc: context.config.is_grpc(), shares_row, row }
    }

    fn history(&self) -> MutexGuard<'_, RouteHistory> {
        lock(&self.row.history)
    }

    pub(super) fn is_personal(&self) -> bool {
        self.history().is_personal
    }

    /// Returns whether all of its responses seem to have a clock.
    pub(super) fn is_left_alone(&self) -> bool {
        let history = self.history();
        history.has_clock && !history.is_steady && !self.shares_row
    }

    pub(super) fn note_first_check(&self, sender: Sender) {
        self.history().first_senders.push(sender);
    }

    pub(super) fn note_steady(&self) {
        self.history().is_steady = true;
    }

    pub(super) fn note_personal(&self) {
        self.history().is_personal = true;
        self.row.monitor.show_as_personal();
    }

    /// Counts a refusal or a personal response, and returns whether it must be reported even if an invalidation follows.
    pub(super) fn is_recurring(&self, leak: Finding, stored_at: Instant) -> bool {
        let mut history = self.history();
        let leaks = if leak == Finding::Refused { &mut history.refusals } else { &mut history.personal_results };
        if leaks.last.is_some_and(|last| last.elapsed() > FORGOTTEN_AFTER) {
            *leaks = Leaks::default();
        }

        // One revocation can race with the checks of many responses, but only of those that were cached before it.
        if leaks.last.is_none_or(|last| last <= stored_at) {
            *leaks = Leaks { count: leaks.count.saturating_add(1), last: Some(Instant::now()) };
        }
        leaks.count >= RECURRING
    }

    pub(super) fn count_check(&self) {
        self.row.monitor.count_check();
    }

    /// Remembers a finding, and reports it. On a personal route, a difference is not blamed on changed data.
    pub(super) fn report(&self, finding: Finding, difference: &Difference) {
        let finding = if finding == Finding::Outdated && self.is_personal() { Finding::Personal } else { finding };
        match finding {
            Finding::Personal => self.note_personal(),
            Finding::Clock => self.history().has_clock = true,
            Finding::Outdated | Finding::Refused => {}
        }
        self.row.monitor.report(&self.name, self.is_grpc, finding, difference);
    }
}
