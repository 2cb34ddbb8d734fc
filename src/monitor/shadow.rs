//! Reports what shadow mode finds, for each route.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, RwLock},
    time::Duration,
};

use tokio::{
    runtime::Handle,
    time::{Instant, sleep},
};

#[cfg(feature = "admin")]
use super::activity::Prediction;
use super::{
    log::{log, log_due},
    metrics::Series,
    outcome::Mismatch,
};
use crate::{
    bounded::{RouteTable, Table, Throttle},
    sync::{lock, read_lock, write_lock},
};

/// The time between two summaries of a route.
const INTERVAL: Duration = Duration::from_secs(60);

/// The names that are counted for a route.
type Names = Table<String, u64, 64>;

/// The maximum number of names in a message.
const LOGGED_NAMES: usize = 32;

/// The time after its last request for which the live page shows a route.
#[cfg(feature = "admin")]
const SHOWN: Duration = Duration::from_secs(300);

/// The findings of one layer or group.
pub(crate) struct ShadowMonitor {
    layer: Arc<str>,
    routes: RwLock<RouteTable<ShadowTally>>,
    warnings: Throttle,
}

/// The findings for one route of a layer, or for a group. Clones count together.
#[derive(Clone)]
pub(crate) struct ShadowTally {
    row: Arc<Route>,
    /// In the row "other", the route of its request, which the log names.
    own_name: Option<Arc<str>>,
    /// The mismatches of gRPC calls have other remedies.
    is_grpc: bool,
}

struct Route {
    layer: Arc<str>,
    name: Box<str>,
    requests: Series,
    comparisons: Series,
    findings: Mutex<Findings>,
    warnings: Throttle,
}

/// The new results that writes can excuse after many agreements, and before the first.
const MAX_CREDIT: i32 = 10_000;
const MAX_DEBT: i32 = 5;

#[derive(Default)]
struct Findings {
    requests: u64,
    comparisons: u64,
    /// The agreements, less the new results that were examined for a race, up to [`MAX_CREDIT`].
    credit: i32,
    /// The digest of the last of those.
    last_examined: u64,
    executions: BTreeMap<&'static str, (u64, Series)>,
    concurrent: u64,
    over_time: u64,
    /// The number of mismatches in which each part of the result differed.
    result: Names,
    /// The same for the headers and cookies of the requests.
    request: Names,
    /// The number of changes over time that each write route has preceded.
    writes: Names,
    last_request: Option<Instant>,
    is_summary_due: bool,
}

impl ShadowMonitor {
    pub(crate) fn new(layer: &str) -> Self {
        Self { layer: layer.into(), routes: RwLock::default(), warnings: Throttle::new() }
    }

    /// Returns the route with this name, which is empty for a group. The application has chosen a name that `is_declared`.
    pub(crate) fn route(&self, name: &str, is_declared: bool) -> ShadowTally {
        let routes = read_lock(&self.routes);
        let known = routes.get(routes.label(name, is_declared)).cloned();
        drop(routes);

        let new = |label: &str| ShadowTally::new(&self.layer, label);
        let ShadowTally { row, .. } =
            known.unwrap_or_else(|| write_lock(&self.routes).route(name, is_declared, new).clone());
        let own_name = (*row.name != *name).then(|| name.into());
        ShadowTally { row, own_name, is_grpc: false }
    }

    /// Counts a request that is not observed, because `limit` others are.
    pub(crate) fn skipped(&self, limit: usize) {
        Series::new("singleflight_shadow_skipped_total", &[("layer", &self.layer)]).counter().increment(1);
        log_due!(
            WARN EACH_MINUTE, self.warnings, "skipped";
            "shadow mode of {:?} observes {limit} requests at a time and skips further ones, so it predicts too low an offload \
             ratio: lower `shadow_sample`",
            self.layer
        );
    }

    /// Returns the findings for the routes with recent requests.
    #[cfg(feature = "admin")]
    pub(super) fn predictions(&self) -> Vec<Prediction> {
        let routes = read_lock(&self.routes);
        routes.values().filter_map(ShadowTally::prediction).collect()
    }
}

impl ShadowTally {
    fn new(layer: &Arc<str>, name: &str) -> Self {
        let series = |metric| Series::new(metric, &[("layer", layer), ("route", name)]);
        let route = Self {
            row: Arc::new(Route {
                layer: Arc::clone(layer),
                name: name.into(),
                requests: series("singleflight_shadow_requests_total"),
                comparisons: series("singleflight_shadow_comparisons_total"),
                findings: Mutex::default(),
                warnings: Throttle::new(),
            }),
            own_name: None,
            is_grpc: false,
        };

        // Prometheus sees no increase when a counter appears with its first event.
        for is_concurrent in [true, false] {
            route.mismatches(is_concurrent).counter().increment(0);
        }
        route
    }

    pub(crate) fn of_grpc(self, is_grpc: bool) -> Self {
        Self { is_grpc, ..self }
    }

    fn findings(&self) -> MutexGuard<'_, Findings> {
        lock(&self.row.findings)
    }

    fn mismatches(&self, is_concurrent: bool) -> Series {
        let kind = if is_concurrent { "concurrent" } else { "over_time" };
        let labels = [("layer", &*self.row.layer), ("route", &self.row.name), ("kind", kind)];
        Series::new("singleflight_shadow_mismatches_total", &labels)
    }

    /// Returns the layer and the route, as the log names them.
    fn subject(&self) -> String {
        match self.own_name.as_deref().unwrap_or(&self.row.name) {
            "" => format!("{:?}", self.row.layer),
            route => format!("{:?}, route {route:?}", self.row.layer),
        }
    }

    /// Counts a request. A summary follows within a minute, even if it is the last one.
    pub(crate) fn request(&self, now: Instant) {
        self.row.requests.frequent_counter(now).increment(1);
        let mut findings = self.findings();
        findings.requests += 1;
        findings.last_request = Some(now);
        let was_due = std::mem::replace(&mut findings.is_summary_due, true);
        drop(findings);

        if !was_due && let Ok(runtime) = Handle::try_current() {
            runtime.spawn(Self { own_name: None, ..self.clone() }.summarize());
        }
    }

    async fn summarize(self) {
        sleep(INTERVAL).await;
        let mut findings = self.findings();
        findings.is_summary_due = false;
        let summary = findings.summary();
        drop(findings);

        log!(INFO, "shadow mode of {}: {summary}", self.subject());
    }

    /// Counts an execution that the mode "on" would need as well.
    pub(crate) fn execution(&self, reason: &'static str, now: Instant) {
        let new = || {
            let labels = [("layer", &*self.row.layer), ("route", &self.row.name), ("reason", &label(reason))];
            (0, Series::new("singleflight_shadow_executions_total", &labels))
        };
        let mut findings = self.findings();
        let (count, series) = findings.executions.entry(reason).or_insert_with(new);
        *count += 1;
        series.frequent_counter(now).increment(1);
    }

    /// Counts a request that would bypass.
    pub(crate) fn bypass(&self, reason: &'static str) {
        let now = Instant::now();
        self.request(now);
        self.execution(reason, now);
    }

    /// Counts a result that equals the one that its request would have received.
    pub(crate) fn agreement(&self, now: Instant) {
        self.row.comparisons.frequent_counter(now).increment(1);
        let mut findings = self.findings();
        findings.comparisons += 1;
        findings.credit = MAX_CREDIT.min(findings.credit + 1);
    }

    /// Returns whether a write may excuse a result with this digest. Writes must not hide that most results of a route differ, as
    /// those of a login form do. All requests that race with one write have the same result, so that counts once.
    pub(crate) fn may_be_race(&self, digest: u64) -> bool {
        let mut findings = self.findings();
        let has_credit = findings.credit > -MAX_DEBT;
        let is_new = std::mem::replace(&mut findings.last_examined, digest) != digest;
        findings.credit -= i32::from(has_credit && is_new);
        has_credit
    }

    pub(crate) fn mismatch(&self, mismatch: &Mismatch<'_>) {
        self.mismatches(mismatch.is_concurrent).counter().increment(1);
        self.row.comparisons.counter().increment(1);
        let mut findings = self.findings();
        findings.comparisons += 1;
        count_names(&mut findings.result, &mismatch.result);
        count_names(&mut findings.request, &mismatch.request);
        let kind = if mismatch.is_concurrent { &mut findings.concurrent } else { &mut findings.over_time };
        *kind += 1;
        drop(findings);

        log_due!(
            WARN EACH_MINUTE, self.row.warnings, "mismatch", mismatch.is_concurrent;
            "shadow mode of {}: {}", self.subject(), explanation(mismatch, self.row.name.is_empty(), self.is_grpc)
        );
    }

    /// Counts the write routes that have preceded a mismatch.
    pub(crate) fn changed_after(&self, writes: &[String]) {
        // Writes beyond the journal's limit have no route.
        let writes: Vec<_> = writes.iter().map(String::as_str).filter(|write| !write.starts_with('/')).collect();
        count_names(&mut self.findings().writes, &writes);
    }

    /// Logs that a result has changed without a write, soon after it was computed for an invalidation.
    pub(crate) fn changed_after_refill(&self) {
        log_due!(
            WARN EACH_MINUTE, self.row.warnings, "lag";
            "shadow mode of {}: an old result would be cached again right after its invalidation, because the write became visible \
             only later, as with a lagging database, a commit after the response or a second cache: set `settle` to more than that \
             delay",
            self.subject()
        );
    }

    #[cfg(feature = "admin")]
    fn prediction(&self) -> Option<Prediction> {
        let findings = self.findings();
        (findings.last_request?.elapsed() < SHOWN).then(|| Prediction {
            layer: self.row.layer.to_string(),
            route: self.row.name.to_string(),
            requests: findings.requests,
            executions: findings.executions.iter().map(|(reason, (count, _))| (label(reason), *count)).collect(),
            comparisons: findings.comparisons,
            concurrent: findings.concurrent,
            over_time: findings.over_time,
            result: findings.result.clone(),
            request: findings.request.clone(),
            writes: findings.writes.clone(),
        })
    }
}

impl Findings {
    fn summary(&self) -> String {
        let executions: u64 = self.executions.values().map(|(count, _)| count).sum();
        let ratio = 100.0 * (1.0 - executions as f64 / self.requests.max(1) as f64).max(0.0);
        let reasons = self.executions.iter().map(|(reason, (count, _))| format!("{count} {}", label(reason)));
        format!(
            "the offload ratio would be {ratio:.1} % for {} requests on this replica (executions: {}); compared results: {}, of which \
             {} differed between concurrent requests and {} over time",
            self.requests,
            if executions == 0 { "none".to_owned() } else { reasons.collect::<Vec<_>>().join(", ") },
            self.comparisons,
            self.concurrent,
            self.over_time,
        )
    }
}

/// Returns a reason as the metrics spell it.
fn label(reason: &str) -> String {
    reason.replace([' ', '-'], "_")
}

fn count_names(counts: &mut Names, names: &[&str]) {
    for name in names {
        if let Some(count) = counts.row(*name) {
            *count += 1;
        }
    }
}

/// Returns what has differed, and the remedy.
fn explanation(mismatch: &Mismatch<'_>, is_group: bool, is_grpc: bool) -> String {
    let list = |names: &[&str]| match names.split_at_checked(LOGGED_NAMES) {
        Some((first, rest)) if !rest.is_empty() => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    };
    if is_group {
        return match mismatch.is_concurrent {
            true => "concurrent calls would share a value although theirs differ: add all that the work depends on to the key".into(),
            false => "a cached value would differ from the current one: if it has changed, invalidate it or shorten the TTL; \
                      otherwise add all that the work depends on to the key"
                .into(),
        };
    }

    let result = list(&mismatch.result);
    if is_grpc {
        let finding = match mismatch.is_concurrent {
            true => format!("concurrent calls would share a reply although theirs differ in: {result}"),
            false => format!(
                "a cached reply would differ from the current one in: {result}; if its data has changed, check that `writes` \
                 names the write and that its tags or its rule cover this reply, or shorten the TTL"
            ),
        };
        let calls = match list(&mismatch.request) {
            names if names.is_empty() => "no metadata differed".to_owned(),
            names => format!("the calls differed in: {names}; if the handler reads one, add it with `metadata`"),
        };
        return format!(
            "{finding}; {calls}; if the method is personal, let `Identity::partition_by_extension` return its user, and if each call needs its \
             own reply, take it out of `methods`"
        );
    }

    let finding = match mismatch.is_concurrent {
        true => format!("concurrent requests would share a response although theirs differ in: {result}"),
        false => format!(
            "a cached response would differ from the current one in: {result}; if the page has changed over time, invalidate it or \
             shorten the TTL"
        ),
    };
    let requests = match list(&mismatch.request) {
        names if names.is_empty() => "no request header or cookie differed".to_owned(),
        names => {
            format!(
                "the requests differed in: {names}; if the handler reads one, add the header with `RequestKey::header`, or no longer \
                 ignore the cookie"
            )
        }
    };
    format!(
        "{finding}; {requests}; for a user in an extension set `Identity::partition_by_extension`, and for a CSRF token or a nonce send \
         `Cache-Control: private`"
    )
}
