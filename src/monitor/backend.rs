//! Reports the failures and the connections of a backend: one event for each change of state, however many requests it affects.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll, ready},
    time::Duration,
};

use pin_project::pin_project;
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};

#[cfg(feature = "admin")]
use super::activity::{Breaker, Connection};
use super::{
    log::{log, log_due},
    metrics::{Series, describe},
    outages::Outages,
};
use crate::{bounded::Throttle, sync::lock};

/// The time between two checks if replicas share results again.
const INTERVAL: Duration = Duration::from_millis(500);

/// The state of a backend, as far as this process knows it.
#[derive(Debug, Default)]
pub(crate) struct BackendMonitor {
    outages: Mutex<Outages>,
    outage_began: Notify,
    connections: Mutex<Connections>,
    /// The servers whose breaker is open.
    broken: Mutex<BTreeSet<String>>,
    warnings: Throttle,
}

/// The connections by server and purpose, each with the reason if it is lost.
type Connections = BTreeMap<(Arc<str>, &'static str), Option<String>>;

impl BackendMonitor {
    /// Counts a failure because of which a request did not use Redis.
    pub(crate) fn count_failure(&self, kind: &'static str) {
        Series::new("singleflight_backend_failures_total", &[("kind", kind)]).counter().increment(1);
    }

    /// Reports the cause of a failure because of which replicas do not share results, and its `node` if that is one of a cluster.
    pub(crate) fn failed<D: fmt::Debug>(&self, node: Option<&str>, message: &str, details: impl FnOnce() -> D) {
        // Addresses come first. An application may add a different text each time.
        let cause = message.split(": ").next().unwrap_or(message);
        let place = node.filter(|node| !cause.contains(node)).map(|node| format!(" (node {node})")).unwrap_or_default();
        let cause = &format!("{cause}{place}");
        if lock(&self.outages).failed(Instant::now(), cause) {
            log!(WARN, "replicas do not share responses: {:?}{place}", details());
            self.outage_began.notify_one();
        }
    }

    /// Reports the end of each outage. `check` returns whether replicas can share results.
    ///
    /// Requests cannot show it: there may be none, and some succeed while Redis refuses others.
    pub(crate) async fn report_recoveries<F: Future<Output = bool>>(&self, check: impl Fn() -> F) {
        // Without a log, the checks would be useless.
        while cfg!(feature = "tracing") {
            self.outage_began.notified().await;
            while lock(&self.outages).is_current() {
                sleep(INTERVAL).await;
                let is_ok = check().await;
                let outage = lock(&self.outages).checked(Instant::now(), is_ok);
                if let Some(duration) = outage {
                    log!(INFO, "replicas share responses again after {duration:.1?}");
                }
            }
        }
    }

    /// Reports that another server is the primary with this name now.
    pub(crate) fn new_primary(&self, name: &str, address: &impl fmt::Display) {
        log!(INFO, "the sentinels have replaced the redis primary {name:?}: it is at {address} now");
    }

    /// Reports an operation that fails because the migration of a cluster's slot from this node does not end.
    pub(crate) fn stuck_slot(&self, slot: u16, node: &str) {
        self.count_failure("refused");
        log_due!(
            WARN EACH_INCIDENT, self.warnings, "slot", node;
            "slot {slot} of the redis cluster stays in migration from the node {node}, so replicas do not share its responses, \
             and their invalidations wait: finish the resharding with `redis-cli --cluster fix {node}`"
        );
    }

    /// Reports that everything was purged, because a server has restarted from a snapshot.
    pub(crate) fn restarted(&self, address: &str) {
        log!(
            WARN,
            "redis at {address} has restarted from a snapshot, which may contain invalidated results, so all are purged; \
             set `appendonly yes` to keep them"
        );
    }

    /// Reports that the copies in this process are not served, because the scripts of a server cannot announce changes.
    pub(crate) fn cannot_publish(&self, address: &str, cause: &str) {
        log_due!(
            WARN EACH_MINUTE, self.warnings, "publish", address;
            "scripts on redis at {address} cannot PUBLISH invalidations, so this replica serves nothing from its near cache or \
             outage cache: {cause}"
        );
    }

    pub(crate) fn publishes_again(&self, address: &str) {
        log!(INFO, "scripts on redis at {address} can publish again, so its copies in this replica are served");
    }

    pub(crate) fn lag_on_cluster(&self) {
        log!(
            WARN,
            "a near cache cannot see every write on a redis cluster, so this replica has no near cache hits, and each hit asks redis: \
             remove `near_cache`, or set `near_cache_lag` to zero if hits may miss a write for a moment"
        );
    }

    /// Reports a server that may evict any key when it is full.
    pub(crate) fn evicts(&self, address: &str, policy: &str) {
        log_due!(
            WARN ONCE, self.warnings, "eviction";
            "redis at {address} has maxmemory-policy {policy}, so when it is full it may evict the list of purges, and it is unsafe \
             for locks, jobs and idempotency keys; set volatile-lru"
        );
    }

    /// Reports whether requests bypass a server, because it fails, is slow, or refuses writes.
    pub(crate) fn breaker(&self, server: &str, is_open: bool) {
        Series::new("singleflight_backend_breaker_open", &[("server", server)])
            .gauge()
            .set(f64::from(u8::from(is_open)));
        if is_open {
            lock(&self.broken).insert(server.to_owned());
            log!(DEBUG, "requests bypass redis at {server}: it fails, is slow, or refuses writes");
        } else {
            lock(&self.broken).remove(server);
            log!(DEBUG, "requests use redis at {server} again");
        }
    }

    /// Returns the states of all connections and breakers, for the live page.
    #[cfg(feature = "admin")]
    pub(super) fn status(&self) -> (Vec<Connection>, Vec<Breaker>) {
        let (connections, broken) = (lock(&self.connections), lock(&self.broken));
        let servers: BTreeSet<&str> = connections.keys().map(|(server, _)| &**server).collect();
        let breakers =
            servers.into_iter().map(|server| Breaker { server: server.into(), open: broken.contains(server) });
        let states = connections.iter().map(|((server, purpose), lost)| Connection {
            server: (**server).into(),
            connection: (*purpose).into(),
            state: if lost.is_some() { "disconnected" } else { "connected" }.into(),
            error: lost.clone(),
        });
        (states.collect(), breakers.collect())
    }

    /// Returns the monitor of one connection. `purpose` is the value of the label `connection`.
    pub(crate) fn connection(self: &Arc<Self>, server: &Arc<str>, purpose: &'static str) -> ConnectionMonitor {
        ConnectionMonitor { backend: Arc::clone(self), server: Arc::clone(server), purpose }
    }
}

/// Reports the state of one connection.
#[derive(Debug)]
pub(crate) struct ConnectionMonitor {
    backend: Arc<BackendMonitor>,
    server: Arc<str>,
    purpose: &'static str,
}

impl ConnectionMonitor {
    /// Reports that the connection was made.
    pub(crate) fn made(&self) {
        // An application installs its recorder before it connects.
        describe();
        let _starts_at_zero = Series::new("singleflight_backend_breaker_open", &[("server", &self.server)]).gauge();
        self.set_gauge(true);
        let known = lock(&self.backend.connections).insert((Arc::clone(&self.server), self.purpose), None);
        if let Some(Some(_lost)) = known {
            let labels = [("server", &*self.server), ("connection", self.purpose)];
            Series::new("singleflight_backend_reconnects_total", &labels).counter().increment(1);
        }
    }

    /// Reports that the connection was lost, or cannot be made.
    pub(crate) fn lost(&self, reason: &str) {
        self.set_gauge(false);
        lock(&self.backend.connections).insert((Arc::clone(&self.server), self.purpose), Some(reason.to_owned()));
    }

    fn set_gauge(&self, is_connected: bool) {
        let labels = [("server", &*self.server), ("connection", self.purpose)];
        Series::new("singleflight_backend_connected", &labels).gauge().set(f64::from(u8::from(is_connected)));
    }
}

impl Drop for ConnectionMonitor {
    /// A connection that is not needed any more is not lost.
    fn drop(&mut self) {
        self.set_gauge(true);
        lock(&self.backend.connections).remove(&(Arc::clone(&self.server), self.purpose));
    }
}

/// Records the duration and the result of an exchange with the backend. `result` returns the value of its label.
#[cfg_attr(not(feature = "__monitor"), expect(dead_code, reason = "the silent version does not read the clock"))]
pub(crate) fn time_round_trip<F: Future>(
    operation: &'static str,
    answer: F,
    result: fn(&F::Output) -> &'static str,
) -> impl Future<Output = F::Output> {
    #[cfg(feature = "tracing")]
    let answer = {
        // The names of OpenTelemetry.
        let span = tracing::trace_span!(
            target: "tower_singleflight",
            "redis",
            otel.kind = "client",
            db.system.name = "redis",
            db.operation.name = operation,
        );
        tracing::Instrument::instrument(answer, span)
    };
    RoundTrip { operation, sent: cfg!(feature = "__metrics").then(Instant::now), answer, result }
}

/// Counts the hits of a near cache, and reports why it has few.
pub(crate) struct NearMonitor {
    hits: Series,
    warnings: Throttle,
}

impl Default for NearMonitor {
    fn default() -> Self {
        Self { hits: Series::new("singleflight_near_hits_total", &[]), warnings: Throttle::new() }
    }
}

impl NearMonitor {
    pub(crate) fn hit(&self, now: Instant) {
        self.hits.frequent_counter(now).increment(1);
    }

    /// Reports that all recent proofs have taken more than half the `lag`, and the last one this `delay`.
    pub(crate) fn too_far(&self, delay: Duration, lag: Duration) {
        log_due!(
            WARN EACH_MINUTE, self.warnings, "too far";
            "redis is too far away for a `near_cache_lag` of {lag:?}, or this process is overloaded: a round trip takes {delay:.1?}, \
             so hits ask redis although writes still wait. Set the lag to at least four round trips, or remove `near_cache`"
        );
    }
}

/// Reports the purge for writers that have fallen silent.
pub(crate) fn lost_writers(processes: usize, silence: Duration, is_everything: bool) {
    let purge = if is_everything {
        "purged the whole cache"
    } else {
        "invalidated the layers and groups that they wrote through"
    };
    log!(
        WARN,
        "processes that had written have not reached redis for {silence:?} ({processes} in all), so their invalidations may be lost, \
         and this replica has {purge}: call `drain` before a process exits, which avoids this"
    );
}

/// An exchange whose duration is recorded.
///
/// Written by hand, because the future of an `async fn` would contain its argument several times.
#[pin_project]
struct RoundTrip<F: Future> {
    operation: &'static str,
    /// `None` without metrics, which saves two readings of the clock.
    sent: Option<Instant>,
    #[pin]
    answer: F,
    result: fn(&F::Output) -> &'static str,
}

impl<F: Future> Future for RoundTrip<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.project();
        let answer = ready!(this.answer.poll(cx));
        if let Some(sent) = this.sent {
            let labels = [("operation", *this.operation), ("result", (this.result)(&answer))];
            Series::new("singleflight_backend_seconds", &labels).histogram().record(sent.elapsed().as_secs_f64());
        }
        Poll::Ready(answer)
    }
}
