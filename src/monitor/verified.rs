//! Reports what `verify` finds, for each route.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::time::Instant;

#[cfg(feature = "admin")]
use super::activity::{Report, Verified};
use super::{log::log, metrics::Series};
use crate::{
    bounded::{Pace, RouteTable, Throttle},
    sync::lock,
};

/// The number of leaks after which racing writes no longer explain them.
const RECURRING: u8 = 3;

/// The time without a leak after which the count starts again, so that rare races do not add up in a long-lived process.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(3600);

/// Why the handler's response differs from a cached one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Finding {
    Outdated,
    /// Different requests for one key have different results.
    Personal,
    /// The handler refuses a request that the cache has served.
    Refused,
    /// The same request has a new result each time.
    Clock,
}

pub(crate) struct Difference {
    pub(crate) stored_at: Instant,
    /// The age of the cached response at the start of the check.
    pub(crate) age: Duration,
    /// The names of the parts that differ, such as `body`.
    pub(crate) parts: String,
}

/// The findings of the layers with one name.
#[derive(Debug)]
pub(super) struct VerifiedRoutes {
    layer: Arc<str>,
    routes: Mutex<RouteTable<Arc<Mutex<Findings>>>>,
}

#[derive(Debug, Default)]
struct Findings {
    checks: u64,
    differences: u64,
    warnings: Throttle,
    has_refused: bool,
    refusals: Leaks,
    personal_results: Leaks,
    is_personal: bool,
    has_clock: bool,
    /// A response has stayed the same for longer than one with a clock would.
    is_steady: bool,
}

/// The recent leaks of one kind, including those that a write may explain.
#[derive(Debug, Default)]
struct Leaks {
    count: u8,
    last: Option<Instant>,
}

/// The findings of `verify` for the route of a request.
#[derive(Clone)]
pub(crate) struct VerifiedRoute {
    layer: Arc<str>,
    name: Arc<str>,
    /// The name, or "other".
    label: Arc<str>,
    findings: Arc<Mutex<Findings>>,
}

impl VerifiedRoutes {
    pub(crate) fn new(layer: &str) -> Self {
        Self { layer: layer.into(), routes: Mutex::default() }
    }

    /// Returns the route with this name. Clients can invent the names that the application has not declared.
    pub(crate) fn route(&self, name: &str, is_declared: bool) -> VerifiedRoute {
        let mut routes = lock(&self.routes);
        let label = routes.label(name, is_declared).into();
        let findings = Arc::clone(routes.route(name, is_declared, |_| Arc::default()));
        VerifiedRoute { layer: Arc::clone(&self.layer), name: name.into(), label, findings }
    }

    #[cfg(feature = "admin")]
    pub(super) fn add_to(&self, report: &mut Report) {
        for (route, findings) in lock(&self.routes).iter() {
            let Findings { checks, differences, is_personal, has_clock, has_refused, .. } = *lock(findings);
            report.verified.push(Verified {
                layer: self.layer.to_string(),
                route: route.to_string(),
                checks,
                differences,
                personal: is_personal || has_refused,
                clock: has_clock,
            });
        }
    }
}

impl VerifiedRoute {
    pub(crate) fn is_personal(&self) -> bool {
        lock(&self.findings).is_personal
    }

    /// Returns whether all of its responses seem to have a clock.
    pub(crate) fn is_left_alone(&self) -> bool {
        let findings = lock(&self.findings);
        findings.has_clock && !findings.is_steady && self.label == self.name
    }

    pub(crate) fn note_steady(&self) {
        lock(&self.findings).is_steady = true;
    }

    pub(crate) fn note_personal(&self) {
        lock(&self.findings).is_personal = true;
    }

    /// Counts a refusal or a personal response, and returns whether it must be reported even if an invalidation follows.
    #[expect(clippy::disallowed_methods, reason = "occurrences that are far apart do not add up")]
    pub(crate) fn is_recurring(&self, leak: Finding, difference: &Difference) -> bool {
        let mut findings = lock(&self.findings);
        let leaks = if leak == Finding::Refused { &mut findings.refusals } else { &mut findings.personal_results };
        if leaks.last.is_some_and(|last| last.elapsed() > FORGOTTEN_AFTER) {
            *leaks = Leaks::default();
        }

        // One revocation can race with the checks of many responses, but only of those that were cached before it.
        if leaks.last.is_none_or(|last| last <= difference.stored_at) {
            *leaks = Leaks { count: leaks.count.saturating_add(1), last: Some(Instant::now()) };
        }
        leaks.count >= RECURRING
    }

    pub(crate) fn count_check(&self) {
        lock(&self.findings).checks += 1;
        let labels = [("layer", &*self.layer), ("route", &self.label)];
        Series::new("singleflight_verify_checks_total", &labels).counter().increment(1);
        // Prometheus sees no increase when a counter appears with its first event.
        for kind in ["outdated", "personal"] {
            self.count_differences(kind, 0);
        }
    }

    fn count_differences(&self, kind: &str, count: u64) {
        let labels = [("layer", &*self.layer), ("route", &self.label), ("kind", kind)];
        Series::new("singleflight_verify_differences_total", &labels).counter().increment(count);
    }

    pub(crate) fn report(&self, finding: Finding, difference: &Difference) {
        let Self { layer, name, .. } = self;
        let Difference { age, parts, .. } = difference;
        let (kind, causes) = match finding {
            Finding::Clock => return self.report_clock(parts),
            Finding::Refused => (
                "personal",
                "the handler refuses this request as unauthenticated or forbidden (401 or 403), so the cache leaks the response to \
                 clients without permission: move authentication and permission checks outside the layer, or stop caching the route \
                 and cache its data with a `Group` after the check, and then purge; the other causes are a revocation that has not \
                 invalidated the route, or a task-local user that the handler lacks in the background (set `scope`)",
            ),
            Finding::Outdated if !self.is_personal() => (
                "outdated",
                "the likely causes are a job or another service that writes without purging (call `Handle::apply_rules` or \
                 `purge_tags` there), a rule that lacks this route as a target, a response that depends on something outside the key, \
                 a task-local value that the handler lacks in the background (set `scope`), a write that responds over 5 s after its \
                 commit, or a deploy; if the route is meant to lag by its TTL, set `verify(0.0)` on its clone",
            ),
            Finding::Outdated | Finding::Personal => {
                self.note_personal();
                (
                    "personal",
                    "its results differ between requests, so it may be personal and depend on something outside the key, and clients \
                     receive each other's responses: stop ignoring the cookie or header that its handler reads, add it to the key, or \
                     set `Identity::partition_by`; `verify` does not invalidate its entries",
                )
            }
        };

        self.count_differences(kind, 1);
        let mut findings = lock(&self.findings);
        findings.differences += 1;
        findings.has_refused |= finding == Finding::Refused;
        let is_logged = findings.warnings.is_due(Pace::EACH_MINUTE, kind, finding == Finding::Refused);
        drop(findings);

        if is_logged {
            log!(
                WARN,
                "verify in the layer {layer:?}, route {name:?}: a cached response with an age of {:.1} s differs from the handler's in: \
                 {parts}, and no invalidation explains that; {causes}",
                age.as_secs_f64()
            );
        }
    }

    fn report_clock(&self, parts: &str) {
        let Self { layer, name, .. } = self;
        if !std::mem::replace(&mut lock(&self.findings).has_clock, true) {
            log!(
                WARN,
                "verify in the layer {layer:?}, route {name:?}: the same request gives a new result every second (in: {parts}), as with a \
                 clock, a nonce or a counter, so such responses are no longer checked; if a frequent write changes them, add this \
                 route to its rule; if each client needs its own, send \
                 `Cache-Control: private`, and otherwise set `verify(0.0)` on the route's clone"
            );
        }
    }
}
