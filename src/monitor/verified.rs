//! Reports what `verify` finds, for each route.

use std::{sync::Mutex, time::Duration};

#[cfg(feature = "admin")]
use super::activity::{Report, ReportPart, Verified};
use super::{log::log_due, metrics::Series};
use crate::{bounded::Throttle, sync::lock};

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
    /// The age of the cached response at the start of the check.
    pub(crate) age: Duration,
    /// The names of the parts that differ, such as `body`.
    pub(crate) parts: String,
}

/// The metrics, the log and the row on the live page for one route.
pub(crate) struct VerifyMonitor {
    layer: String,
    /// The route, or "other".
    label: String,
    shown: Mutex<Shown>,
    warnings: Throttle,
}

#[derive(Default)]
struct Shown {
    checks: u64,
    differences: u64,
    personal: bool,
    clock: bool,
}

#[cfg(feature = "admin")]
impl ReportPart for VerifyMonitor {
    fn add_to(&self, report: &mut Report) {
        let Shown { checks, differences, personal, clock } = *lock(&self.shown);
        let layer = self.layer.clone();
        report.verified.push(Verified { layer, route: self.label.clone(), checks, differences, personal, clock });
    }
}

impl VerifyMonitor {
    pub(crate) fn new(layer: &str, label: &str) -> Self {
        Self { layer: layer.into(), label: label.into(), shown: Mutex::default(), warnings: Throttle::new() }
    }

    pub(crate) fn show_as_personal(&self) {
        lock(&self.shown).personal = true;
    }

    pub(crate) fn count_check(&self) {
        lock(&self.shown).checks += 1;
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

    /// Reports a difference in a response of the route or the gRPC method `name`.
    pub(crate) fn report(&self, name: &str, is_grpc: bool, finding: Finding, difference: &Difference) {
        let layer = &self.layer;
        let Difference { age, parts } = difference;
        let causes = match finding {
            Finding::Clock => return self.report_clock(name, is_grpc, parts),
            Finding::Refused if is_grpc => {
                "the handler refuses this call with `UNAUTHENTICATED` or `PERMISSION_DENIED`, so the cache leaks the reply to clients \
                 without permission: move authentication and permission checks outside the layer, or take the method out of `methods` \
                 and cache its data with a `Group` after the check, and then purge; the other causes are a revocation that is not in \
                 `writes`, or a task-local user that the handler lacks in the background (set `scope`)"
            }
            Finding::Outdated if is_grpc => {
                "the likely causes are a method that is missing from `writes`, a write whose `PurgeTags` or rule lacks this reply, a \
                 job or another service that writes without purging (call `Handle::purge_tags` or `apply_rules` there), a reply that \
                 depends on metadata outside the key (add it with `metadata`), a task-local value that the handler lacks in the \
                 background (set `scope`), a write that responds over 5 s after its commit, or a deploy under one `build_id`"
            }
            Finding::Personal if is_grpc => {
                "its replies differ between calls, so it may be personal and depend on something outside the key, and clients receive \
                 each other's replies: let `Identity::partition_by_extension` return the user for this method, or add what its handler reads \
                 with `metadata`; `verify` does not invalidate its entries"
            }
            Finding::Refused => {
                "the handler refuses this request as unauthenticated or forbidden (401 or 403), so the cache leaks the response to \
                 clients without permission: move authentication and permission checks outside the layer, or stop caching the route \
                 and cache its data with a `Group` after the check, and then purge; the other causes are a revocation that has not \
                 invalidated the route, or a task-local user that the handler lacks in the background (set `scope`)"
            }
            Finding::Outdated => {
                "the likely causes are a job or another service that writes without purging (call `Handle::apply_rules` or \
                 `purge_tags` there), a rule that lacks this route as a target, a response that depends on something outside the key, \
                 a task-local value that the handler lacks in the background (set `scope`), a write that responds over 5 s after its \
                 commit, or a deploy under one `build_id`; if the route is meant to lag by its TTL, set `verify(0.0)` on its clone"
            }
            Finding::Personal => {
                "its results differ between requests, so it may be personal and depend on something outside the key, and clients \
                 receive each other's responses: stop ignoring the cookie or header that its handler reads, add it to the key, or \
                 set `Identity::partition_by_extension`; `verify` does not invalidate its entries"
            }
        };

        let kind = if finding == Finding::Outdated { "outdated" } else { "personal" };
        self.count_differences(kind, 1);
        let mut shown = lock(&self.shown);
        shown.differences += 1;
        shown.personal |= finding == Finding::Refused;
        drop(shown);

        log_due!(
            WARN EACH_MINUTE, self.warnings, kind, finding == Finding::Refused;
            "verify in the layer {layer:?}, route {name:?}: a cached response with an age of {:.1} s differs from the handler's in: \
             {parts}, and no invalidation explains that; {causes}",
            age.as_secs_f64()
        );
    }

    fn report_clock(&self, name: &str, is_grpc: bool, parts: &str) {
        let layer = &self.layer;
        let remedies = if is_grpc {
            "if a frequent write changes them, name it in `writes`; if each client needs its own, take the method out of `methods`"
        } else {
            "if a frequent write changes them, add this route to its rule; if each client needs its own, send \
             `Cache-Control: private`, and otherwise set `verify(0.0)` on the route's clone"
        };
        lock(&self.shown).clock = true;
        log_due!(
            WARN ONCE, self.warnings, "clock";
            "verify in the layer {layer:?}, route {name:?}: the same request gives a new result every second (in: {parts}), as with a \
             clock, a nonce or a counter, so such responses are no longer checked; {remedies}"
        );
    }
}
