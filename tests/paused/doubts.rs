//! Writes of unknown outcome and open writes, on three replicas with Redis.

use std::{
    convert::Infallible,
    future::ready,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use axum::{
    Router,
    body::{Body, to_bytes},
    extract::Request,
    http::StatusCode,
    response::Response,
    routing::get,
};
use bytes::Bytes;
use http_body_util::channel::Channel;
use support::{MS, log::Log};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};
use tower::ServiceExt;
use tower_singleflight::{Group, Invalidation, SingleflightLayer, backend::Redis};

use crate::rig::{APP, Endpoint, MOMENT, Proxy, Server};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3600);

type Reach = fn() -> Invalidation;

/// A page is named by the tag of everything, by a rule, or only by its key.
const REACHES: [Reach; 3] =
    [Invalidation::new, || Invalidation::new().own_uri().route("/{id}", ["/{id}"]), || Invalidation::new().own_uri()];

#[derive(Default)]
struct Database {
    version: AtomicU32,
    queries: AtomicU32,
    running: AtomicU32,
    most_running: AtomicU32,
}

impl Database {
    async fn query(&self, time: Duration) -> u32 {
        self.queries.fetch_add(1, Relaxed);
        self.most_running.fetch_max(self.running.fetch_add(1, Relaxed) + 1, Relaxed);
        let version = self.version.load(Relaxed);
        sleep(time).await;
        self.running.fetch_sub(1, Relaxed);
        version
    }

    fn commit(&self) -> u32 {
        self.version.fetch_add(1, Relaxed) + 1
    }
}

#[derive(Clone)]
struct Replica {
    proxy: Arc<Proxy>,
    redis: Redis,
    layer: SingleflightLayer,
    app: Router,
    rows: Group<u32>,
    database: Arc<Database>,
    query_time: Duration,
}

impl Replica {
    /// `POST` fails, and `PUT` streams until the head of its response is dropped.
    async fn start(server: &Server, database: &Arc<Database>, reach: Reach, query_time: Duration) -> Self {
        let proxy = server.proxy();
        let redis = proxy.connect_with(Redis::builder(APP).near_cache(1 << 20).near_cache_lag(MOMENT)).await;
        let queried = Arc::clone(database);
        let stream = async || {
            let (sender, body) = Channel::<Bytes>::new(1);
            (axum::Extension(Arc::new(sender)), Body::new(body))
        };
        let page = get(async move || queried.query(query_time).await.to_string());
        let page = page.post(async || StatusCode::BAD_GATEWAY).put(stream);
        let layer = SingleflightLayer::new(redis.clone(), "shop").ttl(HOUR).invalidation(reach());
        let app = Router::new().route("/{id}", page).layer(layer.clone());
        let rows = Group::new(redis.clone(), "rows").ttl(HOUR);
        Self { proxy: Arc::new(proxy), redis, layer, app, rows, database: Arc::clone(database), query_time }
    }

    async fn send(&self, method: &str) -> Response {
        let request = Request::builder().method(method).uri("/7").header("host", "shop.test").body(Body::empty());
        self.app.clone().oneshot(request.unwrap()).await.unwrap()
    }

    async fn page(&self) -> u32 {
        let body = to_bytes(self.send("GET").await.into_body(), usize::MAX).await.unwrap();
        str::from_utf8(&body).unwrap().parse().unwrap()
    }

    async fn row(&self) -> u32 {
        let (database, time) = (Arc::clone(&self.database), self.query_time);
        self.rows.run(7, async move || Ok::<_, Infallible>(database.query(time).await)).await.unwrap()
    }

    /// Returns the queries that two reads in a row cost.
    async fn cost_of_two_reads(&self) -> u32 {
        let before = self.database.queries.load(Relaxed);
        self.page().await;
        self.page().await;
        self.database.queries.load(Relaxed) - before
    }

    fn die(&self) {
        self.proxy.refuse(true);
        self.proxy.cut();
    }
}

async fn fleet(server: &Server, reach: Reach, query_time: Duration) -> ([Replica; 3], Arc<Database>) {
    let database = Arc::default();
    let start = || Replica::start(server, &database, reach, query_time);
    ([start().await, start().await, start().await], database)
}

/// Reads on one replica after the other for `time`, and fails if a read lacks the version that `needs` returns at its arrival.
async fn read_for(time: Duration, replicas: &[Replica], of_group: bool, needs: impl Fn() -> u32) -> Duration {
    let mut reads = JoinSet::new();
    let start = Instant::now();
    for replica in replicas.iter().cycle().take_while(|_| start.elapsed() < time) {
        let (replica, needs, arrival) = (replica.clone(), needs(), Instant::now());
        reads.spawn(async move {
            let version = if of_group { replica.row().await } else { replica.page().await };
            assert!(version >= needs, "{version} instead of {needs}, at {:?}", arrival - start);
            arrival.elapsed()
        });
        sleep(23 * MS).await;
    }
    reads.join_all().await.into_iter().max().unwrap()
}

/// Fails if a stamp needs its writer, or if it costs a hot page more or lets it miss a commit for longer than documented.
#[tokio::test(start_paused = true)]
async fn stamp_outlives_its_writer_and_costs_eight_executions() {
    for (number, reach) in REACHES.into_iter().enumerate() {
        let server = Server::start();
        let ([writer, reader, _], database) = fleet(&server, reach, MS).await;
        reader.page().await;
        writer.send("POST").await;
        let failed = Instant::now();
        // Without a drain, the purge for a lost writer would hide a missing stamp.
        writer.redis.drain(SECOND).await;
        writer.die();

        while failed.elapsed() < 200 * SECOND {
            if failed.elapsed() >= 40 * SECOND && database.version.load(Relaxed) == 0 {
                database.commit();
            }
            assert!(reader.page().await == 1 || failed.elapsed() < 80 * SECOND, "case {number}");
            sleep(600 * MS).await;
        }
        assert!((7..=9).contains(&(database.queries.load(Relaxed) - 1)), "case {number}: {:?}", database.queries);
    }
}

/// Fails if a failure is throttled, so that a check misses its order, or if failures end flights, so that executions pile up.
#[tokio::test(start_paused = true)]
async fn flood_of_failures_hides_no_commit_and_adds_no_concurrent_execution() {
    let soft: Reach = || Invalidation::new().own_uri().expiring();
    let cases = REACHES.into_iter().chain([soft]).map(|reach| (reach, false)).chain([(REACHES[0], true)]);
    for (number, (reach, of_group)) in cases.enumerate() {
        for pause in [50 * MS, 1300 * MS] {
            let server = Server::start();
            let (replicas, database) = fleet(&server, reach, 3 * SECOND).await;
            let failed = AtomicU32::new(0);
            let flood = async {
                for writer in replicas.iter().cycle() {
                    let version = database.commit();
                    if of_group {
                        writer.rows.write(7, ready(Err::<(), _>(()))).await.unwrap_err();
                    } else {
                        writer.send("POST").await;
                    }
                    failed.store(version, Relaxed);
                    sleep(pause).await;
                }
            };
            tokio::select! {
                _ = read_for(15 * SECOND, &replicas, of_group, || failed.load(Relaxed)) => {}
                () = flood => {}
            }
            assert!(database.most_running.load(Relaxed) <= 2, "case {number}, {pause:?}: {:?}", database.most_running);
        }
    }
}

/// Fails if `put` caches a value for its whole TTL, although an earlier write may still commit over it.
#[tokio::test(start_paused = true)]
async fn stamp_limits_a_put_by_a_new_process() {
    let server = Server::start();
    let ([writer, reader, _], database) = fleet(&server, REACHES[0], MS).await;
    writer.rows.write(7, ready(Err::<(), _>(()))).await.unwrap_err();
    sleep(10 * SECOND).await;

    Group::new(server.connect().await, "rows").ttl(HOUR).put(7, &5_u32).await.unwrap();
    assert_eq!(reader.row().await, 5);
    database.commit();
    sleep(11 * SECOND).await;
    assert_eq!(reader.row().await, 1);
}

/// Fails if a replica that skips a long list of purges misses the stamp in it.
#[tokio::test(start_paused = true)]
async fn new_replica_finds_a_stamp_behind_many_purges() {
    let server = Server::start();
    let ([writer, ..], database) = fleet(&server, REACHES[0], MS).await;
    writer.rows.purge_tags((0..3000).map(|tag| tag.to_string())).await.unwrap();
    sleep(100 * SECOND).await;
    writer.rows.write(7, ready(Err::<(), _>(()))).await.unwrap_err();
    sleep(10 * SECOND).await;

    let new = Replica::start(&server, &database, REACHES[0], MS).await;
    assert_eq!(new.row().await, 0);
    database.commit();
    sleep(11 * SECOND).await;
    assert_eq!(new.row().await, 1);

    new.page().await;
    sleep(20 * SECOND).await;
    assert_eq!(new.cost_of_two_reads().await, 0, "a page without a stamp has its whole TTL");
}

/// Fails if a read shares an execution that was running at its arrival, on any replica, or if reads stop sharing altogether.
#[tokio::test(start_paused = true)]
async fn read_during_an_open_write_sees_each_earlier_commit() {
    for (number, reach) in REACHES.into_iter().enumerate() {
        let server = Server::start();
        let (replicas, database) = fleet(&server, reach, 200 * MS).await;
        replicas[1].proxy.delay(20 * MS);
        replicas[1].page().await;
        let import = replicas[0].send("PUT").await;

        let longest = read_for(12 * SECOND, &replicas, false, || database.commit()).await;
        assert!(longest < 3 * 200 * MS + 200 * MS, "case {number}: {longest:?}");
        assert!(database.queries.load(Relaxed) <= 70, "case {number}: {:?} for 500 reads", database.queries);
        drop(import);
    }
}

/// Returns the response to a write behind middleware with a transaction, as that middleware holds it.
async fn commit_outside(writer: &Replica) -> Response {
    #[derive(Clone)]
    struct Transaction;

    let layer = writer.layer.clone();
    let app = Router::new().route("/{id}", axum::routing::put(async || ())).layer(layer);
    let request = Request::put("/7").header("host", "shop.test").extension(Transaction).body(Body::empty());
    let response = app.oneshot(request.unwrap()).await.unwrap();
    assert!(axum::body::HttpBody::is_end_stream(response.body()));
    response
}

#[tokio::test(start_paused = true)]
async fn write_is_open_until_its_head_and_its_body_are_dropped_and_closes_no_other() {
    for (number, reach) in REACHES.into_iter().enumerate() {
        let server = Server::start();
        let ([one, other, reader], _) = fleet(&server, reach, MS).await;
        let (head, body) = commit_outside(&one).await.into_parts();
        let (same, elsewhere) = (commit_outside(&one).await, commit_outside(&other).await);

        let parts: [Box<dyn Send>; 4] = [Box::new(same), Box::new(elsewhere), Box::new(body), Box::new(head)];
        for (dropped, part) in parts.into_iter().enumerate() {
            sleep(7 * SECOND).await;
            assert_eq!(reader.cost_of_two_reads().await, 2, "case {number} after {dropped} drops");
            drop(part);
        }
        sleep(MOMENT).await;
        assert_eq!(reader.cost_of_two_reads().await, 1, "case {number}");
        sleep(30 * SECOND).await;
        assert_eq!(reader.cost_of_two_reads().await, 0, "case {number} has left a stamp");
    }
}

/// Fails if each open write leaves entries in the list of purges, which would overflow.
#[tokio::test(start_paused = true)]
async fn closed_writes_leave_no_marks() {
    let server = Server::start();
    let ([writer, ..], _) = fleet(&server, REACHES[2], MS).await;
    for _ in 0..20 {
        drop(commit_outside(&writer).await);
        sleep(MOMENT).await;
    }
    let entries = server.call(&["ZRANGEBYSCORE", &format!("sf2:{APP}:{{{APP}}}:q"), "(0", "+inf"]);
    assert_eq!(entries.as_sequence().unwrap().len(), 2, "only the entries that close the id");
}

#[tokio::test(start_paused = true)]
async fn open_write_becomes_a_stamp_when_its_replica_is_silent() {
    let server = Server::start();
    let ([writer, reader, _], database) = fleet(&server, REACHES[0], MS).await;
    let _import = writer.send("PUT").await;
    writer.die();

    sleep(4 * SECOND).await;
    assert_eq!(reader.cost_of_two_reads().await, 2);
    sleep(3 * SECOND).await;
    assert_eq!(reader.cost_of_two_reads().await, 1);
    database.commit();
    sleep(3 * SECOND).await;
    assert_eq!(reader.page().await, 1);
}

#[tokio::test(start_paused = true)]
async fn open_write_becomes_a_stamp_after_max_work_and_invalidates_at_its_end() {
    let log = Log::install();
    let server = Server::start();
    let ([writer, reader, _], database) = fleet(&server, REACHES[0], MS).await;
    let (head, body) = writer.send("PUT").await.into_parts();
    sleep(59 * SECOND).await;
    assert_eq!(reader.cost_of_two_reads().await, 2);

    for pause in [3 * SECOND, 10 * SECOND, 100 * SECOND] {
        sleep(pause).await;
        assert_eq!(reader.cost_of_two_reads().await, 1, "after {pause:?}");
    }
    log.assert(&[&["WARN", "\"/{id}\"", "`max_work`"]]);

    database.commit();
    drop(head);
    to_bytes(body, usize::MAX).await.unwrap();
    assert_eq!(reader.page().await, 1);
}
