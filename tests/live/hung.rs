//! Redis hangs: it accepts connections and does not answer.

use std::{
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::{Duration, Instant},
};

use axum::{Router, body::Body, extract::Request, routing::get};
use metrics_exporter_prometheus::PrometheusBuilder;
use tower::ServiceExt;
use tower_singleflight::{Group, SingleflightLayer, backend::Redis};

use crate::support::{
    Proxy, Server, Stopwatch,
    calls::LONG,
    fleet::{
        APP, Job, MS, answers, assert_all, assert_coalesced, call, callers, group, group_key, proxied, replicas, until,
        until_followed, until_recovered,
    },
};

/// The longest time that a caller waits for Redis.
const BUDGET: Duration = Duration::from_millis(250);

/// The upper limit for a wait of [`BUDGET`] on a busy machine.
const MAX_WAIT: Duration = Duration::from_millis(900);

/// The late answers after which callers no longer wait for Redis.
const MAX_LATE: usize = 3;

/// A busy machine can delay a few calls as well.
const STALLS: usize = 3;

/// Calls one key after the other until `end`. Returns the durations of the calls that waited for Redis.
async fn delayed_calls(group: &Group<String>, end: Instant) -> Vec<Duration> {
    delayed_calls_of(group, end, || format!("{:?}", Instant::now())).await
}

async fn delayed_calls_of(group: &Group<String>, end: Instant, key: impl Fn() -> String) -> Vec<Duration> {
    let mut delayed = Vec::new();
    let mut is_behind_until = Instant::now();
    while Instant::now() < end {
        let start = Instant::now();
        let stopwatch = Stopwatch::start();
        assert_all(&answers([call(group, key(), &Job::quick())]).await, "run 1");
        let waited = start.elapsed();
        tokio::time::sleep(5 * MS).await;

        if start.elapsed() > stopwatch.elapsed() + BUDGET / 5 {
            is_behind_until = Instant::now() + BUDGET;
        }
        // After the machine has stalled, a call waits even for a Redis that is known to be slow, so that the runtime catches up.
        if waited >= BUDGET - MS && (delayed.len() < MAX_LATE || start >= is_behind_until) {
            delayed.push(waited);
        }
    }
    delayed
}

/// The first callers wait for their budget, until three answers in a row were late. When Redis continues, replicas
/// coalesce again.
#[tokio::test]
async fn hung_server_delays_few_callers() {
    let server = Server::start();
    let groups = replicas(&server, 3, |group| group).await;
    assert_coalesced(&server, &groups, "before").await;
    server.pause();
    let (job, start) = (Job::held(), Instant::now());
    let stopwatch = Stopwatch::start();
    let calls: Vec<_> = groups.iter().map(|group| callers(group, 10, "key", &job)).collect();
    job.started(3).await;
    let waited = start.elapsed();
    println!("with a hung redis the work started after {waited:?}");
    assert!(waited >= BUDGET - MS && stopwatch.elapsed() < MAX_WAIT, "{waited:?}");
    job.release();
    for calls in calls {
        let shared = answers(calls).await;
        assert_all(&shared, &shared[0].value);
    }
    assert_eq!(job.runs(), 3, "one per replica");

    // One answer was late. After two more, callers no longer wait. This also holds while the connections are found broken
    // and made again in vain.
    let delayed = delayed_calls(&groups[0], start + Duration::from_secs(7)).await;
    println!("{} more callers waited for redis", delayed.len());
    assert!((2..2 + STALLS).contains(&delayed.len()), "{delayed:?}");

    server.resume();
    println!("redis is used {:?} after it continued", until_recovered(&groups).await);
    assert_coalesced(&server, &groups, "after").await;
}

/// Fails if each call of a hot key waits for the same late answer.
#[tokio::test]
async fn hung_server_delays_few_calls_of_one_key() {
    let server = Server::start();
    let groups = replicas(&server, 1, |group| group).await;
    server.pause();
    let end = Instant::now() + Duration::from_secs(5);
    let delayed = delayed_calls_of(&groups[0], end, || "hot".into()).await;
    assert!((1..3 + STALLS).contains(&delayed.len()), "{delayed:?}");
}

/// A Redis that always answers too late costs three callers their budget, and the others nothing.
#[tokio::test]
async fn slow_server_delays_few_callers() {
    let server = Server::start();
    let (proxies, groups) = proxied(&server, 2, |group| group).await;
    assert_coalesced(&server, &groups, "before").await;
    proxies.iter().for_each(|proxy| proxy.delay(BUDGET + 50 * MS));
    let delayed = delayed_calls(&groups[0], Instant::now() + Duration::from_secs(5)).await;
    assert!((3..3 + STALLS).contains(&delayed.len()), "{delayed:?}");
    proxies.iter().for_each(|proxy| proxy.delay(Duration::ZERO));
    println!("redis is used {:?} after it was fast again", until_recovered(&groups).await);
    assert_coalesced(&server, &groups, "after").await;
}

/// Such requests look into the cache first. Fails if each of them waits for a slow Redis.
#[tokio::test]
async fn slow_server_delays_few_range_requests() {
    let server = Server::start();
    let proxy = Proxy::start(server.port()).await;
    let redis = Redis::connect(&proxy.url(), "range").await.unwrap();
    let app = Router::new().route("/{id}", get(|| async { "hello" })).layer(SingleflightLayer::new(redis, "range"));
    proxy.delay(BUDGET + 50 * MS);
    let mut delayed = 0;
    for number in 0..20 {
        let request = Request::get(format!("http://a.test/{number}")).header("range", "bytes=0-1").body(Body::empty());
        let start = Instant::now();
        assert!(app.clone().oneshot(request.unwrap()).await.unwrap().status().is_success());
        delayed += usize::from(start.elapsed() >= BUDGET - MS);
    }
    assert!((3..3 + STALLS).contains(&delayed), "{delayed}");
}

/// The leader's callers receive the result at once. The others receive it when Redis continues, within the lease.
#[tokio::test]
async fn followers_receive_the_result_when_a_hung_server_continues() {
    let server = Server::start();
    let groups = replicas(&server, 3, |group| group.lease_ttl(LONG)).await;
    let job = Job::held();
    let leader = callers(&groups[0], 10, "key", &job);
    job.started(1).await;
    let mut followers = callers(&groups[1], 10, "key", &job);
    followers.extend(callers(&groups[2], 10, "key", &job));
    until_followed(&server, &group_key("key"), 2).await;
    server.pause();
    job.release();
    let start = Stopwatch::start();
    assert_all(&answers(leader).await, "run 1");
    println!("with a hung redis the leader's callers received the result {:?} after the work", start.elapsed());
    assert!(start.elapsed() < MAX_WAIT);
    assert!(followers.iter().all(|follower| !follower.is_finished()));
    server.resume();
    assert_all(&answers(followers).await, "run 1");
    println!("the others received it {:?} after the work", start.elapsed());
    assert_eq!(job.runs(), 1);
    until_recovered(&groups).await;
    assert_coalesced(&server, &groups, "after").await;
}

/// A server that hangs stores a result when it continues. The time until then is a part of the result's lifetime.
#[tokio::test]
async fn result_that_waited_for_a_hung_server_is_not_fresh() {
    let server = Server::start();
    let groups = replicas(&server, 2, |group| group.ttl(500 * MS)).await;
    let job = Job::held();
    let leader = callers(&groups[0], 1, "key", &job);
    job.started(1).await;
    server.pause();
    job.release();
    assert_all(&answers(leader).await, "run 1");
    tokio::time::sleep(600 * MS).await;
    server.resume();
    until_recovered(&groups).await;
    assert_all(&answers([call(&groups[1], "key", &job)]).await, "run 2");
}

/// The followers ask if the leader still lives. Without an answer they run the work, long before the lease ends.
#[tokio::test]
async fn followers_run_the_work_if_the_server_hangs() {
    let server = Server::start();
    let groups = replicas(&server, 3, |group| group.lease_ttl(LONG)).await;
    let job = Job::held();
    let leader = callers(&groups[0], 10, "key", &job);
    job.started(1).await;
    let followers = [callers(&groups[1], 10, "key", &job), callers(&groups[2], 10, "key", &job)];
    until_followed(&server, &group_key("key"), 2).await;
    server.pause();
    let start = Instant::now();
    let stopwatch = Stopwatch::start();
    job.started(3).await;
    let waited = start.elapsed();
    println!("followers ran the work {waited:?} after redis hung");
    // They trust each answer for 800 ms, and ask again after half of it.
    assert!(waited > 300 * MS && stopwatch.elapsed() < 800 * MS + MAX_WAIT, "{waited:?}");
    job.release();
    assert_all(&answers(leader).await, "run 1");
    for follower in followers {
        let shared = answers(follower).await;
        assert_all(&shared, &shared[0].value);
    }
    assert_eq!(job.runs(), 3, "one per replica");
    server.resume();
    until_recovered(&groups).await;
    assert_coalesced(&server, &groups, "after").await;
    assert_coalesced(&server, &groups, "key").await;
}

/// Fails if a pause causes a second execution although it is shorter than the budget and the lease.
#[tokio::test]
async fn short_pause_of_the_server_has_no_effect() {
    let server = Server::start();
    let groups = replicas(&server, 3, |group| group).await;
    let job = Job::held();
    server.pause();
    let calls: Vec<_> = groups.iter().flat_map(|group| callers(group, 10, "key", &job)).collect();
    tokio::time::sleep(BUDGET / 5).await;
    server.resume();
    job.started(1).await;
    until_followed(&server, &group_key("key"), 2).await;
    server.pause();
    tokio::time::sleep(BUDGET / 5).await;
    server.resume();
    job.release();
    assert_all(&answers(calls).await, "run 1");
    assert_eq!(job.runs(), 1);
}

/// Fails if a request panics because its time for Redis has no end.
#[tokio::test]
async fn budget_can_be_endless() {
    let server = Server::start();
    let redis = Redis::builder("endless").budget(Duration::MAX).connect(&server.url()).await.unwrap();
    let group = group(redis).ttl(LONG);
    for _ in 0..2 {
        assert_all(&answers([call(&group, "key", &Job::quick())]).await, "run 1");
    }
}

/// Fails if the old page returns when Redis continues.
#[tokio::test]
async fn change_during_a_hang_is_visible_after_it() {
    static VERSION: AtomicUsize = AtomicUsize::new(1);
    let server = Server::start();
    let connect = |()| Redis::builder("shop").command_timeout(200 * MS).connect_lazy(&server.url()).unwrap();
    let [one, other] = [(); 2].map(connect);
    let app = |redis: Redis| {
        let layer = SingleflightLayer::new(redis, "pages").ttl(LONG);
        let page = get(async || VERSION.load(Relaxed).to_string()).put(async || VERSION.store(2, Relaxed));
        Router::new().route("/", page).layer(layer)
    };
    let send = async |redis: &Redis, method: &str| {
        let request = Request::builder().method(method).uri("http://shop.test/").body(Body::empty()).unwrap();
        let body = app(redis.clone()).oneshot(request).await.unwrap().into_body();
        axum::body::to_bytes(body, 100).await.unwrap()
    };
    one.check().await.unwrap();
    other.check().await.unwrap();
    assert_eq!(send(&one, "GET").await, "1");
    one.drain(LONG).await;
    server.pause();
    // After three late answers, commands are no longer sent. Redis would receive them when it continues.
    for _ in 0..3 {
        send(&one, "GET").await;
    }
    send(&one, "PUT").await;
    server.resume();
    while one.check().await.is_err() {}
    assert_eq!(send(&one, "GET").await, "2");
    let start = Instant::now();
    while send(&other, "GET").await != "2" {
        assert!(start.elapsed() < Duration::from_secs(10), "the old page has returned");
    }
}

/// Fails if requests bypass Redis while the gauge of the shipped alert shows nothing.
#[tokio::test]
async fn gauge_reports_slow_server_and_refused_writes() {
    let recorder = PrometheusBuilder::new().build_recorder();
    let _recorder = metrics::set_default_local_recorder(&recorder);
    let is_open = || {
        let metrics = recorder.handle().render();
        metrics.lines().any(|line| line.starts_with("singleflight_backend_breaker_open{") && line.ends_with(" 1"))
    };
    let server = Server::start_with(&[]);
    let proxy = Proxy::start(server.port()).await;
    let group = group(Redis::builder(APP).command_timeout(LONG).connect(&proxy.url()).await.unwrap());
    let reports = async |expected| {
        let calls = || (0..3).map(|key| call(&group, [key], &Job::quick()));
        until(expected, async || {
            answers(calls()).await;
            is_open()
        })
        .await;
    };

    proxy.delay(400 * MS);
    reports(true).await;
    proxy.delay(Duration::ZERO);
    reports(false).await;

    let () = server.run(&["CONFIG", "SET", "min-replicas-to-write", "1"]).await;
    reports(true).await;
    let () = server.run(&["CONFIG", "SET", "min-replicas-to-write", "0"]).await;
    reports(false).await;
}
