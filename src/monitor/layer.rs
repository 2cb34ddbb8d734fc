//! Counts the requests and the executions of one layer or group.

use std::{
    fmt,
    sync::{
        Arc, Once, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use tokio::time::Instant;

use super::{
    activity::{LayerActivity, RunningExecution, Target},
    log::{log, log_due},
    metrics::{Gauge, Series, describe},
    outcome::{ExecutionResult, IS_COUNTING, RequestOutcome},
    span,
};
use crate::{
    bounded::{Pace, Throttle},
    key::Key,
};

/// Counts the requests and the executions of one layer or group. Clones count together.
#[derive(Clone)]
pub(crate) struct Monitor(Arc<Named>);

struct Named {
    name: Box<str>,
    activity: Arc<LayerActivity>,
    requests: Cache<RequestOutcome, 36>,
    executions: Cache<ExecutionResult, 6>,
    execution_seconds: Series,
    in_flight: Series,
    described: Once,
    /// The outcome whose counter starts at zero.
    rare_outcome: OnceLock<RequestOutcome>,
    warnings: Throttle,
    is_muted: bool,
    /// Set for a gRPC layer, which lacks some remedies of the others.
    is_grpc: OnceLock<()>,
}

impl Named {
    fn count_request(&self, outcome: RequestOutcome, now: Instant) {
        if cfg!(not(feature = "__metrics")) {
            return;
        }

        self.described.call_once(|| {
            describe();
            // The application may have installed its recorder after it created the layer.
            self.register_rare_outcome();
        });
        self.requests.increment(outcome, now, |outcome| self.requests_with(outcome));
    }

    fn register_rare_outcome(&self) {
        if let Some(outcome) = self.rare_outcome.get() {
            self.requests_with(*outcome).counter().increment(0);
        }
    }

    fn requests_with(&self, outcome: RequestOutcome) -> Series {
        let reason = outcome.reason().map(|reason| reason.replace([' ', '-'], "_"));
        let labels = [("layer", &*self.name), ("outcome", outcome.text()), ("reason", reason.as_deref().unwrap_or(""))];
        Series::new("singleflight_requests_total", if reason.is_some() { &labels } else { &labels[..2] })
    }
}

/// Counters by the value of their label. There are as many places as values.
struct Cache<K, const N: usize>([OnceLock<(K, Series)>; N]);

impl<K: Copy + PartialEq, const N: usize> Cache<K, N> {
    fn new() -> Self {
        Self([const { OnceLock::new() }; N])
    }

    fn increment(&self, key: K, now: Instant, series: impl Fn(K) -> Series) {
        for place in &self.0 {
            let (known, series) = place.get_or_init(|| (key, series(key)));
            if *known == key {
                return series.frequent_counter(now).increment(1);
            }
        }
        series(key).counter().increment(1);
    }
}

impl Monitor {
    /// Returns the monitor of a layer or group with this name.
    pub(crate) fn new(name: &str) -> Self {
        Self::named(name, false)
    }

    /// Returns a monitor that reports nothing about flights, for those of shadow mode.
    pub(crate) fn muted(name: &str) -> Self {
        Self::named(name, true)
    }

    fn named(name: &str, is_muted: bool) -> Self {
        Self(Arc::new(Named {
            name: name.into(),
            activity: Arc::new(LayerActivity::new(name)),
            requests: Cache::new(),
            executions: Cache::new(),
            execution_seconds: Series::new("singleflight_execution_seconds", &[("layer", name)]),
            in_flight: Series::new("singleflight_in_flight", &[]),
            described: Once::new(),
            rare_outcome: OnceLock::new(),
            warnings: Throttle::new(),
            is_muted,
            is_grpc: OnceLock::new(),
        }))
    }

    pub(crate) fn advise_for_grpc(&self) {
        self.0.is_grpc.get_or_init(|| ());
    }

    /// Starts the counter of an outcome at zero, because Prometheus sees no increase when a counter appears with its first event.
    #[cfg(feature = "idempotency")]
    pub(crate) fn start_at_zero(&self, outcome: RequestOutcome) {
        self.0.rare_outcome.get_or_init(|| outcome);
        self.0.register_rare_outcome();
    }

    pub(crate) fn name(&self) -> &str {
        &self.0.name
    }

    /// Returns the activity of the layer, for the live page.
    #[cfg(feature = "admin")]
    pub(super) fn activity(&self) -> &Arc<LayerActivity> {
        &self.0.activity
    }

    /// Starts a request for a path, which is empty for the call of a group.
    pub(crate) fn request<'a>(&self, path: impl FnOnce() -> &'a str) -> MonitoredRequest {
        let counted = IS_COUNTING.then(|| {
            let monitor = self.clone();
            let started = Instant::now();
            let target = self.0.activity.target(path, started);
            CountedRequest { monitor, started, target, header: None, claim: None }
        });
        MonitoredRequest { outcome: Some(RequestOutcome::Cancelled), counted }
    }

    /// Counts a call of a group that was a hit in this process. Unlike a [`MonitoredRequest`], it writes to no memory that threads share.
    pub(crate) fn local_hit(&self, at: impl FnOnce() -> Instant) {
        if IS_COUNTING {
            let at = at();
            self.0.count_request(RequestOutcome::Hit, at);
            self.0.activity.count(RequestOutcome::Hit, None, &Default::default(), at);
        }
    }

    /// Starts an execution: a call of the inner service, or the work of a group. Other requests can wait for `key`.
    pub(crate) fn execution<'a>(&self, path: impl FnOnce() -> &'a str, key: Option<&Key>) -> MonitoredExecution {
        MonitoredExecution(IS_COUNTING.then(|| self.execution_of(self.0.activity.target(path, Instant::now()), key)))
    }

    fn execution_of(&self, target: Target, key: Option<&Key>) -> CountedExecution {
        let monitor = self.clone();
        let started = Instant::now();
        let in_flight = self.0.in_flight.frequent_gauge(started);
        in_flight.increment(1.0);
        let running = self.0.activity.start(started, target.clone(), key);
        let result = Some(ExecutionResult::Abandoned);
        CountedExecution { monitor, started, in_flight, target, running, result, claim: Claim::default() }
    }

    /// Records the size of a response body.
    pub(crate) fn response_bytes(&self, bytes: usize) {
        Series::new("singleflight_response_bytes", &[("layer", &self.0.name)]).histogram().record(bytes as f64);
    }

    /// Counts the refresh of a stored result before it expires.
    pub(crate) fn early_refresh(&self) {
        if self.0.is_muted {
            return;
        }
        Series::new("singleflight_early_refreshes_total", &[("layer", &self.0.name)]).counter().increment(1);
        self.0.activity.early_refresh();
    }

    /// Counts a response for `target` that other requests could not receive: the reason, and the header that contains it.
    pub(crate) fn not_cached(&self, target: &Target, reason: impl FnOnce() -> (&'static str, Option<String>)) {
        let (reason, header) = reason();
        Series::new("singleflight_not_cached_total", &[("layer", &self.0.name), ("reason", reason)])
            .counter()
            .increment(1);
        self.0.activity.not_cached(reason, header, target);
    }

    /// Warns that callers run their own work, because that of others has failed.
    pub(crate) fn released(&self) {
        if !self.0.is_muted && self.0.warnings.is_new("released") {
            let remedy = match self.0.is_grpc.get() {
                Some(()) => "look for the cause in the handler, and set `max_executions` to bound those calls",
                None => "use `Group::run_sharing_errors`, or turn the error into a 5xx response inside the layer",
            };
            log!(
                WARN,
                "work of {self:?} keeps failing with an error that cannot be shared, so each waiting caller runs its own: {remedy}"
            );
        }
    }

    /// Warns of a failure that a stored result hides from the callers.
    pub(crate) fn refresh_failed(&self) {
        if !self.0.is_muted && self.0.warnings.is_due(Pace::EACH_MINUTE, "refresh", ()) {
            log!(
                WARN,
                "a refresh of {self:?} has failed, so callers receive the stored result while its TTL and stale windows last: log the \
                 error inside the work or the handler, and check what it depends on"
            );
        }
    }

    /// Warns that borrowed work never ends, because its callers leave first.
    pub(crate) fn leaders_leave(&self) {
        log_due!(
            WARN EACH_MINUTE, self.0.warnings, "leave";
            "callers of {self:?} keep leaving before their work in `run_borrowed` ends, so its result is never cached: use `run`, \
             whose work outlives its caller, or raise their timeout"
        );
    }

    /// Warns that a flight has continued without borrowed work, because nothing polls its caller.
    pub(crate) fn leader_is_parked(&self) {
        log_due!(
            WARN EACH_MINUTE, self.0.warnings, "parked";
            "a call of `run_borrowed` on {self:?} was not polled while its work could continue, so it has delayed other callers, runs \
             beyond `max_executions`, and is not cached: in a loop over `buffered` or `select!`, use `run` or `run_many`, or collect all results first"
        );
    }

    /// Warns that a call was not coalesced, because it would have waited for itself.
    pub(crate) fn cycle(&self) {
        log_due!(
            WARN EACH_INCIDENT, self.0.warnings, "cycle";
            "work requests a key of {self:?} whose own work waits for it, so it runs that work again: load one of the two without \
             the other"
        );
    }

    /// Writes a warning, once a minute while its cause lasts.
    #[cfg(feature = "idempotency")]
    pub(crate) fn warn(&self, message: &str) {
        log_due!(WARN EACH_INCIDENT, self.0.warnings, "idempotency", message; "layer {self:?}: {message}");
    }

    /// Writes a warning once.
    #[cfg(feature = "idempotency")]
    pub(crate) fn warn_once(&self, message: &str) {
        log_due!(WARN ONCE, self.0.warnings, "idempotency once", message; "layer {self:?}: {message}");
    }

    /// Writes a warning with the error that has caused it, once a minute while that lasts.
    #[cfg(feature = "idempotency")]
    pub(crate) fn warn_of(&self, message: &'static str, error: &dyn fmt::Display) {
        log_due!(WARN EACH_INCIDENT, self.0.warnings, message; "layer {self:?}: {message}: {error}");
    }

    /// Warns that work has exceeded its time limit.
    pub(crate) fn overdue(&self, max_work: Duration) {
        if !self.0.is_muted && self.0.warnings.is_new("overdue") {
            log!(
                WARN,
                "work of {self:?} takes longer than {max_work:?}, so another caller runs it too: if it hangs, look for keys whose work \
                 needs each other, and otherwise raise `max_work`"
            );
        }
    }

    /// Warns that a job still runs a minute after its callers have left.
    pub(crate) fn job_abandoned(&self, limit: Duration) {
        log_due!(
            WARN EACH_INCIDENT, self.0.warnings, "job abandoned";
            "a job of {self:?} still runs a minute after its callers have left, and holds its key for up to {limit:?}: if it hangs, \
             put a timeout inside its work, and otherwise let its callers wait for longer"
        );
    }

    /// Warns that a job without a caller has been cancelled.
    pub(crate) fn job_cancelled(&self, limit: Duration) {
        log_due!(
            WARN EACH_INCIDENT, self.0.warnings, "job cancelled";
            "a job of {self:?} was cancelled, so it may be half done and can run again; it has outlived its callers by {limit:?}, or \
             exceeded an explicit `max_detached`: put a timeout inside its work, or raise `max_work` or `max_detached`"
        );
    }

    /// Warns that a job has not started, because too many are `running` without a caller.
    pub(crate) fn job_refused(&self, running: usize) {
        log_due!(
            WARN EACH_INCIDENT, self.0.warnings, "job refused";
            "new jobs of {self:?} are refused, because {running} jobs still run without a caller: put a timeout inside their work, or \
             let their callers wait for longer"
        );
    }

    /// Returns the reason why a response for `path` was not cached, and its header, as far as this process remembers it.
    #[cfg(feature = "admin")]
    pub(crate) fn why_not_cached(&self, path: &str) -> Option<(&'static str, Option<String>)> {
        self.0.activity.why_not_cached(path)
    }
}

/// In a message, `{self:?}` is the name in quotes.
impl fmt::Debug for Monitor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.name.fmt(f)
    }
}

/// A request, which is counted when this is dropped.
#[derive(Debug)]
pub(crate) struct MonitoredRequest {
    /// `None` if another layer counts the request.
    outcome: Option<RequestOutcome>,
    /// `None` if only its span receives the outcome.
    counted: Option<CountedRequest>,
}

#[derive(Debug)]
struct CountedRequest {
    monitor: Monitor,
    started: Instant,
    target: Target,
    /// The header because of which it bypassed.
    header: Option<String>,
    claim: Option<Claim>,
}

/// Lets an inner layer count a request that the outer one has not coalesced. Clones are for the same request.
#[derive(Clone, Debug, Default)]
pub(crate) struct Claim(Arc<AtomicBool>);

impl Claim {
    /// Takes over the count.
    pub(crate) fn take(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_taken(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

impl MonitoredRequest {
    /// Sets the outcome, unless there is one. Without it, the client has left before the response.
    pub(crate) fn set(&mut self, outcome: impl FnOnce() -> RequestOutcome) {
        if self.outcome == Some(RequestOutcome::Cancelled) {
            self.outcome = Some(outcome());
        }
    }

    /// Sets the header because of which the request bypasses.
    pub(crate) fn set_header(&mut self, header: impl FnOnce() -> Option<String>) {
        if cfg!(feature = "admin")
            && self.outcome.is_some()
            && let Some(counted) = &mut self.counted
        {
            counted.header = header();
        }
    }

    /// Returns the time at which the request arrived.
    pub(crate) fn started(&self) -> Instant {
        self.counted.as_ref().map_or_else(Instant::now, |counted| counted.started)
    }

    /// Starts a call of the inner service for this request only.
    pub(crate) fn call_alone(&mut self, reason: &'static str) -> MonitoredExecution {
        self.set(|| RequestOutcome::Bypassed(reason));
        let Some(counted) = self.counted.as_mut().filter(|_| IS_COUNTING) else { return MonitoredExecution(None) };
        let mut execution = MonitoredExecution(Some(counted.monitor.execution_of(counted.target.clone(), None)));
        if self.outcome.is_none() {
            execution.delegate();
        }
        counted.claim = Some(execution.claim());
        execution
    }

    /// Records the outcome on the span of the request, if that has the field `singleflight`.
    pub(crate) fn record(&self) {
        self.outcome.into_iter().for_each(span::record);
    }

    /// Lets another layer count the request.
    pub(crate) fn delegate(&mut self) {
        self.outcome = None;
    }
}

impl Drop for MonitoredRequest {
    fn drop(&mut self) {
        if IS_COUNTING && thread::panicking() {
            self.set(|| RequestOutcome::Led);
        }
        if IS_COUNTING && let (Some(outcome), Some(counted)) = (self.outcome, &mut self.counted) {
            counted.count(outcome);
        }
    }
}

impl CountedRequest {
    fn count(&mut self, outcome: RequestOutcome) {
        if self.claim.as_ref().is_some_and(Claim::is_taken) {
            return;
        }
        let Named { name, activity, .. } = &*self.monitor.0;
        self.monitor.0.count_request(outcome, self.started);
        let is_short = matches!(outcome, RequestOutcome::Hit | RequestOutcome::Stale);
        let ended = if is_short { self.started } else { Instant::now() };
        activity.count(outcome, self.header.take(), &self.target, ended);
        if let RequestOutcome::Joined | RequestOutcome::Followed = outcome {
            let labels = [("layer", &**name), ("outcome", outcome.text())];
            let waited = ended.duration_since(self.started);
            Series::new("singleflight_wait_seconds", &labels).histogram().record(waited.as_secs_f64());
        }
    }
}

/// An execution, which is counted when this is dropped.
pub(crate) struct MonitoredExecution(Option<CountedExecution>);

struct CountedExecution {
    monitor: Monitor,
    started: Instant,
    in_flight: Gauge,
    target: Target,
    running: RunningExecution,
    /// `None` if another layer counts the execution.
    result: Option<ExecutionResult>,
    claim: Claim,
}

impl MonitoredExecution {
    /// Sets the result, unless there is one. Without it, the execution was cancelled or has panicked.
    pub(crate) fn set(&mut self, result: ExecutionResult) {
        if let Some(counted) = self.0.as_mut().filter(|counted| counted.result == Some(ExecutionResult::Abandoned)) {
            counted.result = Some(result);
        }
    }

    /// Returns the path that is executed.
    pub(crate) fn target(&self) -> Target {
        self.0.as_ref().map(|counted| counted.target.clone()).unwrap_or_default()
    }

    /// Lets another layer count the execution.
    pub(crate) fn delegate(&mut self) {
        if let Some(counted) = &mut self.0 {
            counted.result = None;
        }
    }

    /// Returns the claim for the extensions of the request.
    pub(crate) fn claim(&self) -> Claim {
        self.0.as_ref().map(|counted| counted.claim.clone()).unwrap_or_default()
    }
}

impl Drop for CountedExecution {
    fn drop(&mut self) {
        self.in_flight.decrement(1.0);
        let result = self.result.filter(|_| !self.claim.is_taken());
        let Named { name, activity, executions, execution_seconds, .. } = &*self.monitor.0;
        activity.end(self.running, result.is_some());
        let Some(result) = result else { return };
        let result = if thread::panicking() { ExecutionResult::Panicked } else { result };
        let now = Instant::now();
        executions.increment(result, now, |result| {
            Series::new("singleflight_executions_total", &[("layer", name), ("result", result.text())])
        });
        execution_seconds.frequent_histogram(now).record(now.duration_since(self.started).as_secs_f64());
    }
}
