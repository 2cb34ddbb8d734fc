//! More misses than the database can serve, from clients who give up.

use std::{ops::Range, time::Duration};

use axum::{Router, extract::Request, response::IntoResponse, routing};
use fakes::Database;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use support::{log::Log, matrix::corners};
use tokio::time::{Instant, sleep_until, timeout};
use tower_singleflight::{Limits, Mode, Overload, SingleflightLayer, backend::Memory};

use crate::http::support::{get, get_with, is_stale, join_all, layer, millis, secs, send, spawn, text};

const POOL: usize = 10;
const QUERY: Duration = millis(100);

/// In queries per second.
const CAPACITY: f64 = 100.0;

/// Replicas in front of a pool of connections.
#[derive(Clone)]
struct Service {
    replicas: Vec<Router>,
    database: Database,
    start: Instant,
}

/// Clients that arrive at random, whatever has happened to earlier ones.
#[derive(Clone, Copy)]
struct Clients {
    per_second: f64,
    /// They arrive from the first of these seconds until the second.
    during: (u64, u64),
    patience: Duration,
    retries: usize,
    /// A proxy keeps their requests open after they have left.
    are_hidden: bool,
    /// The path of each client is this route and its number modulo `pages`.
    route: &'static str,
    pages: usize,
    replicas: usize,
}

const COLD: Clients = Clients {
    per_second: 0.0,
    during: (0, 20),
    patience: secs(2),
    retries: 0,
    are_hidden: false,
    route: "cold",
    pages: usize::MAX,
    replicas: 2,
};

struct Visit {
    /// The time of its arrival, since the start.
    at: Duration,
    answer: Option<Answer>,
}

#[derive(Clone, Copy)]
struct Answer {
    latency: Duration,
    /// The time since its query has ended.
    age: Duration,
    is_stale: bool,
}

impl Service {
    /// Queries that start in the seconds `slow` take 15 times as long.
    fn new(pool: usize, slow: (u64, u64), set: impl Fn(SingleflightLayer) -> SingleflightLayer) -> Self {
        Self::with_replicas(2, pool, slow, set)
    }

    fn with_replicas(
        count: usize,
        pool: usize,
        slow: (u64, u64),
        set: impl Fn(SingleflightLayer) -> SingleflightLayer,
    ) -> Self {
        let start = Instant::now();
        let slow = start + secs(slow.0)..start + secs(slow.1);
        let database = Database::with_pool(pool);

        let queried = database.clone();
        let handler = async move |request: Request| {
            let connection = queried.connect(0).await;
            connection.read(if slow.contains(&Instant::now()) { 15 * QUERY } else { QUERY }).await;
            let rule = request.uri().path().starts_with("/private").then_some([("cache-control", "no-store")]);
            (rule, start.elapsed().as_millis().to_string()).into_response()
        };
        // Without `with_state`, axum would apply the layer again for each request.
        let app: Router = Router::new().fallback(routing::get(handler)).with_state(());
        let memory = Memory::new();
        let replica = |_| app.clone().layer(set(SingleflightLayer::new(memory.replica(), "test").ttl(secs(60))));
        Self { replicas: (0..count).map(replica).collect(), database, start }
    }

    /// The pool has spare connections, so that the peak shows any excess.
    fn limited(slow: (u64, u64), set: impl Fn(SingleflightLayer) -> SingleflightLayer) -> Self {
        Self::new(10 * POOL, slow, |layer| set(layer.max_executions(POOL)))
    }

    async fn serve(&self, clients: Clients) -> Vec<Visit> {
        let mut random = StdRng::seed_from_u64(clients.route.len() as u64);
        let mut at = secs(clients.during.0);
        let mut visits = Vec::new();
        while at < secs(clients.during.1) {
            sleep_until(self.start + at).await;
            let uri = format!("http://a.test/{}/{}", clients.route, visits.len() % clients.pages);
            let first = random.random_range(0..clients.replicas);
            let replicas = self.replicas[..clients.replicas].iter().cycle().skip(first).take(1 + clients.retries);
            visits.push(tokio::spawn(visit(replicas.cloned().collect(), uri, clients, self.start)));
            at += Duration::from_secs_f64(-(1.0 - random.random::<f64>()).ln() / clients.per_second);
        }
        join_all(visits).await
    }

    fn peak(&self) -> usize {
        self.database.peak()
    }
}

/// Each attempt goes to the next of the `replicas`. Pages under `/account` are those of signed-in users.
async fn visit(replicas: Vec<Router>, uri: String, clients: Clients, start: Instant) -> Visit {
    let at = start.elapsed();
    for replica in replicas {
        let mut attempt =
            spawn(&replica, if clients.route == "account" { get_with(&uri, "cookie", "a") } else { get(&uri) });
        if let Ok(response) = timeout(clients.patience, &mut attempt).await {
            let response = response.unwrap();
            let is_stale = is_stale(&response);
            let age = start.elapsed() - millis(text(response).await.parse().unwrap());
            return Visit { at, answer: Some(Answer { latency: start.elapsed() - at, age, is_stale }) };
        }
        if !clients.are_hidden {
            attempt.abort();
        }
    }
    Visit { at, answer: None }
}

/// Returns the answers of the clients that arrived after this second, and the share of those clients that has one.
fn answers_after(visits: &[Visit], second: u64) -> (Vec<Answer>, f64) {
    let later: Vec<_> = visits.iter().filter(|visit| visit.at >= secs(second)).collect();
    let answers: Vec<_> = later.iter().filter_map(|visit| visit.answer).collect();
    let share = answers.len() as f64 / later.len() as f64;
    (answers, share)
}

/// Returns the arrival of the last client that has failed or has been slow.
fn last_harm(visits: &[Visit]) -> Duration {
    let harmed = visits.iter().filter(|visit| visit.answer.is_none_or(|answer| answer.latency > 5 * QUERY));
    harmed.map(|visit| visit.at).max().unwrap_or_default()
}

/// Returns the latencies of the answers that were sent within these seconds, from the lowest.
///
/// By the time of the answer, or the backlog that is served after the last arrival would count.
fn latencies(visits: &[Visit], seconds: Range<u64>) -> Vec<Duration> {
    let timed = visits.iter().filter_map(|visit| Some((visit.at, visit.answer?.latency)));
    let timely = timed.filter(|(at, latency)| seconds.contains(&(*at + *latency).as_secs()));
    let mut latencies: Vec<_> = timely.map(|(_, latency)| latency).collect();
    latencies.sort_unstable();
    latencies
}

#[tokio::test(start_paused = true)]
async fn goodput_stays_near_the_capacity_under_overload() {
    for (load, end) in corners([(1.2, 28), (10.0, 8)], [(2.0, 12)]) {
        for (patience, retries, are_hidden) in corners(
            [(5 * QUERY, 0, false), (secs(10), 1, false), (secs(2), 0, true)],
            [(5 * QUERY, 1, false), (secs(2), 0, false)],
        ) {
            let service = Service::limited((0, 0), |layer| layer);
            let clients =
                Clients { per_second: load * CAPACITY, during: (0, end), patience, retries, are_hidden, ..COLD };
            let latencies = latencies(&service.serve(clients).await, end / 2..end);
            let goodput = latencies.len() as f64 / (end / 2) as f64;

            let case = format!("{load} times the capacity, {patience:?}, {retries} retries, hidden: {are_hidden}");
            assert!(goodput >= 0.9 * CAPACITY, "{goodput}/s at {case}");
            assert!(latencies[latencies.len() / 2] <= 3 * QUERY, "{:?} at {case}", latencies[latencies.len() / 2]);
            assert_eq!(service.peak(), POOL, "{case}");
        }
    }
}

/// Fails if each replica sees too few clients to notice the overload, or claims permits for clients who have waited too long.
#[tokio::test(start_paused = true)]
async fn goodput_stays_near_the_capacity_with_few_clients_per_replica() {
    let capacity = CAPACITY / 15.0;
    for (patience, are_hidden) in [(8, false), (10, true)] {
        let service = Service::with_replicas(16, POOL, (0, 200), |layer| layer.max_executions(POOL));
        let clients = Clients {
            per_second: 2.0 * capacity,
            during: (0, 100),
            patience: secs(patience),
            are_hidden,
            replicas: 16,
            ..COLD
        };
        let goodput = latencies(&service.serve(clients).await, 40..100).len() as f64 / 60.0;
        assert!(goodput >= 0.9 * capacity, "{goodput}/s, hidden: {are_hidden}");
    }
}

/// Fails if retries, which come back on other replicas, or clients who have left unseen, compete with new clients.
#[tokio::test(start_paused = true)]
async fn latency_is_normal_soon_after_an_overload() {
    for (retries, are_hidden) in [(3, false), (0, true)] {
        let service = Service::limited((0, 0), |layer| layer);
        let crowd = Clients { per_second: 2.0 * CAPACITY, during: (0, 10), retries, are_hidden, ..COLD };
        let later = Clients { per_second: 0.5 * CAPACITY, during: (10, 18), route: "later", ..crowd };
        let (_, later) = tokio::join!(service.serve(crowd), service.serve(later));
        assert!(last_harm(&later) < secs(13), "{:?} with {retries} retries", last_harm(&later));
    }
}

/// Fails if a burst counts as an overload, or if the waits of replicas drift apart.
#[tokio::test(start_paused = true)]
async fn burst_loses_no_client_who_is_served_without_the_layer() {
    for replicas in corners([1, 16], [2]) {
        for (load, seconds, patience) in corners([(4.0, 1, 5), (1.3, 3, 5)], [(1.5, 1, 2)]) {
            let mut lost = Vec::new();
            for mode in [Mode::Off, Mode::On] {
                let service =
                    Service::with_replicas(replicas, POOL, (0, 0), |layer| layer.max_executions(POOL).mode(mode));
                let usual =
                    Clients { per_second: 0.8 * CAPACITY, during: (0, 12), patience: secs(patience), replicas, ..COLD };
                let burst = Clients { per_second: load * CAPACITY, during: (1, 1 + seconds), route: "burst", ..usual };
                let (usual, burst) = tokio::join!(service.serve(usual), service.serve(burst));
                lost.push(usual.iter().chain(&burst).filter(|visit| visit.answer.is_none()).count());
            }
            assert_eq!(lost, [0, 0], "{replicas} replicas, {load} times the capacity for {seconds} s");
        }
    }
}

/// Fails if either group starves the other.
#[tokio::test(start_paused = true)]
async fn signed_in_users_and_visitors_both_get_their_part() {
    for (users, visitors) in [(5.0, 0.3), (0.3, 5.0)] {
        let service = Service::limited((0, 0), |layer| layer.limit_bypassed(true));
        let visitors = Clients { per_second: visitors * CAPACITY, during: (0, 12), ..COLD };
        let users = Clients { per_second: users * CAPACITY, route: "account", ..visitors };
        let (users, visitors) = tokio::join!(service.serve(users), service.serve(visitors));

        let [users, visitors] = [users, visitors].map(|visits| latencies(&visits, 6..12).len() / 6);
        assert!(users + visitors >= 90 && users.min(visitors) >= 25, "{users} and {visitors} per second");
        assert_eq!(service.peak(), POOL);
    }
}

/// Fails if serving the newest first costs clients although the database can serve all of them.
#[tokio::test(start_paused = true)]
async fn nobody_fails_below_the_capacity() {
    let log = Log::install();
    let visits = Service::limited((0, 0), |layer| layer).serve(Clients { per_second: 0.9 * CAPACITY, ..COLD }).await;
    assert!(visits.iter().all(|visit| visit.answer.is_some()));
    log.assert(&[]);
}

/// In the order of arrival, the longest wait is 12 s.
///
/// Fails if the first clients of the burst wait for all later ones.
#[tokio::test(start_paused = true)]
async fn burst_is_served_within_the_time_that_arrival_order_needs() {
    let burst = Clients { per_second: 4.0 * CAPACITY, during: (0, 4), patience: secs(14), ..COLD };
    let visits = Service::limited((0, 0), |layer| layer).serve(burst).await;
    assert_eq!(answers_after(&visits, 0).1, 1.0);
}

#[tokio::test(start_paused = true)]
async fn hot_pages_stay_fresh_beside_a_patient_crawler() {
    for (stale, crawled_replicas) in corners([(0, 1), (60, 2)], [(0, 2)]) {
        let service = Service::limited((0, 0), |layer| layer.ttl(secs(1)).stale_while_revalidate(secs(stale)));
        let users = Clients { per_second: 200.0, during: (0, 12), route: "hot", pages: 5, ..COLD };
        let crawler = Clients {
            per_second: 3.0 * CAPACITY,
            during: (2, 12),
            patience: secs(60),
            replicas: crawled_replicas,
            ..COLD
        };
        let (users, crawler) = tokio::join!(service.serve(users), service.serve(crawler));

        let (answers, share) = answers_after(&users, 0);
        let oldest = answers.iter().map(|answer| answer.age).max().unwrap();
        assert!(share == 1.0 && oldest < secs(4), "{share} and {oldest:?} with a stale window of {stale} s");
        assert!(crawler.iter().all(|visit| visit.answer.is_some()), "patient clients are all served");
    }
}

#[tokio::test(start_paused = true)]
async fn copy_for_errors_replaces_a_standing_queue() {
    let service = Service::limited((0, 0), |layer| layer.ttl(millis(500)).stale_if_error(secs(60)));
    let pages = Clients { per_second: 0.8 * CAPACITY, during: (0, 8), pages: 500, ..COLD };
    let (calm, _) = answers_after(&service.serve(pages).await, 0);
    assert!(calm.iter().all(|answer| !answer.is_stale));

    let visits = service.serve(Clients { per_second: 3.0 * CAPACITY, during: (8, 18), ..pages }).await;
    let (answers, share) = answers_after(&visits, 8);
    let fresh = answers.iter().filter(|answer| !answer.is_stale).count();
    assert!(share == 1.0 && fresh > 900, "{share}, {fresh}");
}

/// Fails if cancelled work returns its permit while its query runs, or if a queue or an estimate outlasts the slowdown.
#[tokio::test(start_paused = true)]
async fn latency_is_normal_soon_after_a_slowdown() {
    for (route, pages) in [("cold", usize::MAX), ("private", 1)] {
        let service = Service::limited((3, 7), |layer| layer);
        let clients = Clients { per_second: 0.6 * CAPACITY, patience: secs(1), route, pages, ..COLD };
        let last = last_harm(&service.serve(clients).await);
        assert!((secs(3)..secs(10)).contains(&last), "{last:?} for {route}");
        assert_eq!(service.peak(), POOL, "{route}");
    }
}

#[tokio::test(start_paused = true)]
async fn abandoned_work_does_not_delay_the_recovery_without_a_limit() {
    let clients = Clients { per_second: 0.7 * CAPACITY, during: (0, 30), ..COLD };
    let with = last_harm(&Service::new(POOL, (3, 9), |layer| layer).serve(clients).await);
    let without = last_harm(&Service::new(POOL, (3, 9), |layer| layer.mode(Mode::Off)).serve(clients).await);
    assert!(without > secs(9) && with < without + millis(500), "{with:?} against {without:?}");
}

#[tokio::test(start_paused = true)]
async fn standing_queue_is_logged_once_with_the_routes_that_hold_the_permits() {
    for patience in [5 * QUERY, secs(10)] {
        let log = Log::install();
        let service = Service::limited((0, 0), |layer| layer);
        service.serve(Clients { per_second: 2.0 * CAPACITY, during: (0, 5), patience, replicas: 1, ..COLD }).await;
        log.assert(&[&["WARN", "misses queue for the 10 permits", "\"/cold/{id}\" (", "can also be too high"]]);
    }
}

#[tokio::test(start_paused = true)]
async fn wait_timeout_that_undoes_the_limit_is_logged() {
    let log = Log::install();
    let limits = Limits::new().wait_timeout(secs(1));
    let serve = async |limits| {
        let app = Router::new().fallback(async || "page").layer(layer().max_executions(1).limits(limits));
        send(&app, get("http://a.test/")).await;
    };

    serve(limits.clone().overload(Overload::Refuse { retry_after: secs(1) })).await;
    log.assert(&[]);
    serve(limits).await;
    log.assert(&[&["WARN", "will not hold under overload", "`Overload::Refuse`"]]);
}

#[tokio::test(start_paused = true)]
async fn client_that_does_not_read_holds_no_permit() {
    let large = async || vec![0_u8; 4 << 20];
    let app = Router::new().fallback(large).layer(layer().max_executions(1));
    let start = Instant::now();

    let unread = join_all((0..3).map(|page| spawn(&app, get(&format!("http://a.test/{page}")))).collect()).await;
    assert_eq!((unread.len(), start.elapsed().as_secs()), (3, 0));
}
