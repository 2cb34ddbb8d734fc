//! The number of round trips between a replica and Redis, counted by a proxy.

use std::time::Duration;

use axum::{
    Router,
    body::Body,
    extract::{Path, Request},
    http::StatusCode,
    response::Response,
    routing::{get, post},
};
use fakes::{
    forge::group_key,
    job::{Job, answers, assert_all, at_once, call, callers},
    ladder,
};
use http_body_util::BodyExt;
use support::{LONG, MS, PATIENCE};
use tokio::{
    task::{JoinHandle, JoinSet},
    time::sleep,
};
use tower::{ServiceExt, service_fn};
use tower_singleflight::{Group, Invalidation, Key, Outcome, SingleflightLayer, backend::Redis, group::Source};

use crate::rig::{APP, Endpoint, MOMENT, Proxy, Server, group, proxied, takes, until_followed, until_stored};

/// Runs a flight before anything is counted, so that Redis knows the scripts and the connection for large bodies exists.
async fn warm(group: &Group<String>, size: usize) {
    let (job, key) = (Job::sized(size), format!("warm {size}"));
    job.release();
    // A strict call returns after the result is stored.
    group.clone().ttl(LONG).run_strict(&key, || job.run()).await.unwrap();
    group.invalidate(&key).await.unwrap();
}

/// Returns the round trips of each replica so far, with their commands. Concurrent operations can share a round trip, so
/// the commands are needed as well.
fn counts(proxies: &[Proxy]) -> Vec<(usize, Vec<String>)> {
    proxies.iter().map(|proxy| (proxy.exchanges(), proxy.commands())).collect()
}

/// Returns the round trips since `before`, with their commands in alphabetical order: there are two connections for them.
fn since(before: &[(usize, Vec<String>)], proxies: &[Proxy]) -> Vec<(usize, String)> {
    let counts = counts(proxies).into_iter().zip(before);
    counts
        .map(|((exchanges, mut commands), before)| {
            for command in &before.1 {
                commands.remove(
                    commands.iter().position(|other| other == command).expect("an earlier command is still counted"),
                );
            }
            commands.sort();
            (exchanges - before.0, commands.join(" "))
        })
        .collect()
}

/// Returns the expected costs of `n` replicas, of which the first one leads.
fn expected(first: (usize, &str), others: (usize, &str), n: usize) -> Vec<(usize, String)> {
    let owned = |(exchanges, commands): (usize, &str)| (exchanges, commands.to_owned());
    let mut expected = vec![owned(others); n];
    expected[0] = owned(first);
    expected
}

/// A leader with a small result: begin and complete.
const LED: (usize, &str) = (2, "EVALSHA EVALSHA MGET");

/// The same on a replica without a kept permit. The report that returns the permit travels beside the result.
const LED_WITH_PERMIT: (usize, &str) = (3, "EVALSHA EVALSHA EVALSHA EVALSHA MGET");

/// A leader with a large result, which it uploads before the script.
const LED_LARGE: (usize, &str) = (2, "EVALSHA EVALSHA MGET SET");

/// The same without a TTL: the leader first asks if a replica waits.
const LED_LARGE_UNKEPT: (usize, &str) = (3, "EVALSHA EVALSHA EVALSHA MGET SET");

/// A follower that receives the result by message.
const FOLLOWED: (usize, &str) = (1, "EVALSHA MGET");

/// A follower that reads a large result.
const FOLLOWED_LARGE: (usize, &str) = (2, "EVALSHA EVALSHA MGET MGET");

/// A hit on a record that is known to be fresh.
const KNOWN: (usize, &str) = (1, "MGET");

/// The same for a variant, which also reads the floor of its primary key.
const KNOWN_VARIANT: (usize, &str) = (1, "HGET MGET");

/// Returns the sum of two costs.
fn plus(one: (usize, &str), other: (usize, &str)) -> (usize, String) {
    let mut commands: Vec<_> = one.1.split_whitespace().chain(other.1.split_whitespace()).collect();
    commands.sort_unstable();
    (one.0 + other.0, commands.join(" "))
}

/// Returns the expected costs of a flight on `n` replicas. All callers but the first of a replica join after its `begin` was sent. The
/// leader confirms them with `complete`, and asks for the purges beside it. A follower confirms them by reading the record.
fn expected_flight(first: (usize, &str), others: (usize, &str), n: usize, callers: usize) -> Vec<(usize, String)> {
    if callers == 1 {
        return expected(first, others, n);
    }
    let (exchanges, commands) = plus(first, (0, "GET"));
    expected((exchanges, &commands), FOLLOWED_LARGE, n)
}

/// Returns true for the cost of a hit. The first one can use the script. Later ones use a plain read, because the record is
/// known to be fresh. Callers that join after a read was sent share a second one.
fn is_hit(cost: &(usize, String), known: (usize, &str), round: usize, callers: usize) -> bool {
    let later = if callers == 1 { (0, "") } else { known };
    *cost == plus(known, later) || *cost == plus(FOLLOWED, later) && round == 1
}

/// Runs one flight, in which the first replica leads and all others follow. Returns its cost.
async fn cost_of_flight(
    server: &Server,
    (proxies, groups): (&[Proxy], &[Group<String>]),
    per_replica: usize,
    key: &str,
    job: Job,
) -> Vec<(usize, String)> {
    let before = counts(proxies);
    let mut calls = callers(&groups[0], per_replica, key, &job);
    job.started(1).await;
    for group in &groups[1..] {
        calls.extend(callers(group, per_replica, key, &job));
    }
    until_followed(server, &group_key(key), groups.len() - 1).await;
    job.release();
    assert_all(&answers(calls).await, &job.value(1));
    // The leader's callers receive the result before it is stored.
    until_stored(server, &group_key(key)).await;
    assert_eq!(job.runs(), 1);
    since(&before, proxies)
}

/// The leader begins and completes, and each follower begins: N + 1 round trips for N replicas, and 2 N if callers join late.
/// A hit is one round trip, and one more for all callers that join meanwhile.
#[tokio::test(start_paused = true)]
async fn flight_of_n_replicas_takes_n_plus_one_round_trips() {
    let server = Server::start();
    for n in [1, 2, 5] {
        let (proxies, groups) = proxied(&server, n, |group| group.ttl(LONG)).await;
        warm(&groups[0], 0).await;
        for per_replica in [1, 10, 100] {
            let key = format!("{per_replica} callers on {n} replicas");
            let costs = cost_of_flight(&server, (&proxies, &groups), per_replica, &key, Job::held()).await;
            assert_eq!(costs, expected_flight(LED, FOLLOWED, n, per_replica), "{key}");
            for round in 1..=2 {
                let (before, job) = (counts(&proxies), Job::quick());
                let calls: Vec<_> = groups.iter().flat_map(|group| callers(group, per_replica, &key, &job)).collect();
                let shared = answers(calls).await;
                assert_all(&shared, "run 1");
                assert!(shared.iter().all(|shared| matches!(shared.source, Source::Hit { .. })), "{key}: {shared:?}");
                let costs = since(&before, &proxies);
                assert!(
                    costs.iter().all(|cost| is_hit(cost, KNOWN, round, per_replica)),
                    "{key}, hit {round}: {costs:?}"
                );
                assert_eq!(job.runs(), 0);
            }
        }
    }
}

/// A record above the inline limit is not part of the message, so each following replica reads it.
#[tokio::test(start_paused = true)]
async fn large_record_costs_each_follower_one_more_round_trip() {
    let server = Server::start();
    for n in [2, 5] {
        let (proxies, groups) = proxied(&server, n, |group| group).await;
        for size in [20_000, 200_000] {
            warm(&groups[0], size).await;
            for per_replica in [1, 10] {
                let key = format!("{size} bytes for {per_replica} callers on {n} replicas");
                let costs = cost_of_flight(&server, (&proxies, &groups), per_replica, &key, Job::sized(size)).await;
                assert_eq!(costs, expected_flight(LED_LARGE_UNKEPT, FOLLOWED_LARGE, n, per_replica), "{key}");
            }
        }
    }
}

/// Returns the key of a request for a path, as the layer "test" makes it.
fn path_key(path: &str) -> Key {
    Key::builder("http request 4").part("test").part("").part(path).finish()
}

/// Returns the key of a path. It is a variant if the path starts with `/variant/`.
fn request_key(path: &str) -> Key {
    let variant = Key::builder("variant").part("part").part("").part([1]).part("de").part([0]).finish();
    if path.starts_with("/variant/") { path_key(path).variant(variant.canonical()) } else { path_key(path) }
}

/// Returns a replica whose handler runs the job. Only an outgoing layer has keys that are no variants.
#[expect(clippy::redundant_closure_for_method_calls, reason = "only the closure is generic over the lifetime")]
fn app(redis: Redis, job: &Job) -> Router {
    let layer = SingleflightLayer::new(redis, "test").outgoing().ttl(LONG).key(|key| key.trust_vary());
    let layer = layer.key(|key| if key.head().uri.path().starts_with("/variant/") { key.part("de") } else { key });
    let job = job.clone();
    let handler = service_fn(move |_: Request| {
        let job = job.clone();
        async move { job.run().await.map(|text| Response::new(Body::from(text))) }
    });
    Router::new().fallback_service(handler).layer(layer)
}

fn send(app: &Router, path: &str) -> JoinHandle<(Outcome, String)> {
    let request = Request::get(path).body(Body::empty()).unwrap();
    let app = app.clone();
    at_once(async move {
        let response = app.oneshot(request).await.unwrap_or_else(|never| match never {});
        let outcome = *response.extensions().get::<Outcome>().unwrap();
        let body = response.into_body().collect().await.unwrap().to_bytes();
        (outcome, String::from_utf8(body.into()).unwrap())
    })
}

/// Fails if the middleware needs more round trips than a group.
#[tokio::test(start_paused = true)]
async fn request_takes_as_many_round_trips_as_a_call() {
    let server = Server::start();
    for n in [2, 5] {
        let (mut proxies, mut redises) = (Vec::new(), Vec::new());
        for _ in 0..n {
            proxies.push(server.proxy());
            redises.push(proxies.last().unwrap().connect().await);
        }
        warm(&group(redises[0].clone()), 0).await;
        let (small, large) = ((LED, FOLLOWED), (LED_LARGE, FOLLOWED_LARGE));
        let cases = [(1, 0, small), (10, 0, small), (100, 0, small), (10, 20_000, large)];
        for ((kind, known), (per_replica, size, (leading, following))) in
            [("key", KNOWN), ("variant", KNOWN_VARIANT)].into_iter().flat_map(|kind| cases.map(|case| (kind, case)))
        {
            let path = format!("/{kind}/{n}/{per_replica}/{size}");
            let job = Job::sized(size);
            let apps: Vec<_> = redises.iter().map(|redis| app(redis.clone(), &job)).collect();
            let all = |apps: &[Router]| -> Vec<_> {
                apps.iter().flat_map(|app| (0..per_replica).map(|_| send(app, &path))).collect()
            };
            let before = counts(&proxies);
            let mut sent = all(&apps[..1]);
            job.started(1).await;
            sent.extend(all(&apps[1..]));
            until_followed(&server, &request_key(&path), n - 1).await;
            job.release();
            let responses = answers(sent).await;
            until_stored(&server, &request_key(&path)).await;
            assert!(responses.iter().all(|(_, body)| *body == job.value(1)), "{responses:?}");
            assert_eq!(responses.iter().filter(|(outcome, _)| *outcome == Outcome::Led).count(), 1);
            assert_eq!(job.runs(), 1, "{path}");
            assert_eq!(since(&before, &proxies), expected_flight(leading, following, n, per_replica), "{path}");
            let before = counts(&proxies);
            let responses = answers(all(&apps)).await;
            assert!(responses.iter().all(|(_, body)| *body == job.value(1)), "{responses:?}");
            let costs = since(&before, &proxies);
            assert!(costs.iter().all(|cost| is_hit(cost, known, 1, per_replica)), "{path}: {costs:?}");
            assert_eq!(job.runs(), 1);
        }
    }
}

/// Fails if concurrent flights of different keys need more than one begin each.
#[tokio::test(start_paused = true)]
async fn concurrent_flights_begin_once_each() {
    let server = Server::start();
    let (proxies, groups) = proxied(&server, 1, |group| group).await;
    warm(&groups[0], 0).await;
    let (before, job) = (counts(&proxies), Job::held());
    let calls: Vec<_> = (0..100).map(|n| callers(&groups[0], 10, format!("{n}"), &job)).collect();
    job.started(100).await;
    let begun = since(&before, &proxies).remove(0).1;
    assert_eq!(begun, [["EVALSHA"; 100], ["MGET"; 100]].concat().join(" "));
    job.release();
    for calls in calls {
        answers(calls).await;
    }
    assert_eq!(job.runs(), 100);
}

/// Fails if replicas that wait ask more often than every 400 ms, or if the leader renews its lease more often than needed.
#[tokio::test(start_paused = true)]
async fn waiting_replicas_ask_every_400_ms() {
    let server = Server::start();
    let (proxies, groups) = proxied(&server, 4, |group| group).await;
    let job = Job::held();
    let calls: Vec<_> = groups.iter().map(|group| callers(group, 10, "key", &job)).collect();
    job.started(1).await;
    until_followed(&server, &group_key("key"), 3).await;
    let (before, seconds) = (counts(&proxies), 4);
    sleep(Duration::from_secs(seconds)).await;
    let exchanges = since(&before, &proxies).iter().map(|(exchanges, _)| exchanges).sum::<usize>();
    // Three followers, and a leader that renews after 250 ms and then after each third of its lease.
    assert!(exchanges <= 3 * 10 + 4, "{exchanges} in {seconds} s");
    job.release();
    for calls in calls {
        assert_all(&answers(calls).await, "run 1");
    }
}

/// Fails if each hit sends a command, or if a caller receives a purged record or that of another caller.
#[tokio::test(start_paused = true)]
async fn concurrent_hits_share_commands() {
    let server = Server::start();
    let proxies = [server.proxy()];
    let redises = [proxies[0].connect().await, server.connect().await];
    let groups: Vec<_> = redises.iter().map(|redis| group(redis.clone()).ttl(LONG)).collect();
    let run = async |version: &'static str| {
        let calls = (0..68).map(|n| {
            let group = groups[0].clone();
            async move { (n, group.run(n, move || async move { Ok::<_, ()>(format!("{version} {n}")) }).await) }
        });
        calls.collect::<JoinSet<_>>().join_all().await
    };
    for (n, value) in run("old").await {
        assert_eq!(value.unwrap(), format!("old {n}"));
    }
    redises[0].drain(PATIENCE).await;
    let before = counts(&proxies);
    for (n, value) in run("new").await {
        assert_eq!(value.unwrap(), format!("old {n}"));
    }
    let commands = since(&before, &proxies).remove(0).1;
    assert!(commands.split(' ').count() < 17, "{commands}");

    proxies[0].drop_messages(true);
    groups[1].purge_all().await.unwrap();
    for (n, value) in run("new").await {
        assert_eq!(value.unwrap(), format!("new {n}"));
    }
}

/// Returns the pages of a browser that requests this many at once.
async fn browse(app: &Router, pages: usize) -> Vec<(Outcome, String)> {
    let visits = (0..pages).map(|page| {
        let request = Request::get(format!("/{page}"))
            .header("host", "shop.test")
            .header("user-agent", "Mozilla/5.0 (X11; Linux x86_64; rv:143.0) Gecko/20100101 Firefox/143.0")
            .header("accept", "text/html,*/*;q=0.8")
            .header("accept-language", "de,en;q=0.5");
        let response = app.clone().oneshot(request.body(Body::empty()).unwrap());
        async move {
            let (head, body) = response.await.unwrap().into_parts();
            let text = String::from_utf8(body.collect().await.unwrap().to_bytes().into()).unwrap();
            (*head.extensions.get().unwrap(), text)
        }
    });
    let pages = visits.collect::<JoinSet<_>>().join_all().await;
    sleep(MOMENT).await;
    pages
}

/// Fails if the hits of variants are not batched, if a batch misses an invalidation, or if the near cache does not serve them.
#[tokio::test(start_paused = true)]
async fn hits_of_a_browser_take_one_round_trip_or_none() {
    let server = Server::start();
    let proxies = [server.proxy()];
    let layer = |redis| SingleflightLayer::new(redis, "pages").ttl(LONG);
    let site = |redis| Router::new().route("/{page}", get(async |Path(page): Path<String>| page)).layer(layer(redis));
    let app = site(proxies[0].connect().await);
    browse(&app, 68).await;

    let before = counts(&proxies);
    browse(&app, 1).await;
    assert_eq!(since(&before, &proxies), [(1, "HGET MGET".to_owned())]);

    let before = counts(&proxies);
    assert!(browse(&app, 68).await.iter().all(|(outcome, _)| matches!(outcome, Outcome::Hit { .. })));
    let commands = since(&before, &proxies).remove(0).1;
    assert!(commands.matches("MGET").count() < 17, "{commands}");

    proxies[0].drop_messages(true);
    layer(server.connect().await).handle().invalidate("http://shop.test/60").await.unwrap();
    let mut pages = browse(&app, 68).await;
    pages.retain(|(outcome, _)| *outcome == Outcome::Led);
    assert_eq!(pages, [(Outcome::Led, "60".to_owned())]);

    let proxies = [server.proxy()];
    let app = site(proxies[0].connect_with(Redis::builder(APP).near_cache(1 << 20)).await);
    for _ in 0..3 {
        browse(&app, 1).await;
    }
    let before = counts(&proxies);
    assert!(matches!(browse(&app, 1).await[0].0, Outcome::Hit { .. }));
    assert!(!since(&before, &proxies)[0].1.contains("HGET"));
}

/// Returns the output of a call, and asserts its cost for the first replica, including what follows the answer.
async fn costs<T>(cost: (usize, &str), proxies: &[Proxy], call: impl FnOnce() -> JoinHandle<T>) -> T {
    sleep(MOMENT).await;
    let before = counts(proxies);
    let output = call().await.unwrap();
    sleep(MOMENT).await;
    assert_eq!(since(&before, proxies)[0], (cost.0, cost.1.to_owned()));
    output
}

/// Fails if a replica reads a record that it knows to be purged, or deletes the record that has replaced it.
#[tokio::test(start_paused = true)]
async fn purged_record_costs_no_further_round_trip() {
    let server = Server::start();
    let (proxies, groups) = proxied(&server, 2, |group| group.ttl(LONG).tags(|_| ["tag"])).await;
    let job = Job::quick();
    let run = |replica: usize| call(&groups[replica], "key", &job);
    run(0).await.unwrap();

    groups[1].purge_tag("another").await.unwrap();
    assert_eq!(costs(KNOWN, &proxies, || run(0)).await.value, "run 1");
    groups[1].purge_tag("tag").await.unwrap();
    assert_eq!(costs(LED, &proxies, || run(0)).await.value, "run 2");
    groups[1].purge_tag("tag").await.unwrap();
    run(1).await.unwrap();
    assert_eq!(costs(FOLLOWED, &proxies, || run(0)).await.value, "run 3");
}

/// Returns a replica with one permit, on which a write to `/edit` invalidates `/list`.
fn app_with_rule(redis: Redis, list: &Job, other: &Job) -> Router {
    let page = |job: Job| get(move || job.run());
    let layer = SingleflightLayer::new(redis, "test").ttl(LONG).max_executions(1);
    let pages = Router::new().route("/list", page(list.clone())).route("/other", page(other.clone()));
    pages.route("/edit", post(async || ())).layer(layer.invalidation(Invalidation::new().route("/edit", ["/list"])))
}

async fn edit(app: &Router) {
    sleep(MOMENT).await;
    app.clone().oneshot(Request::post("/edit").body(Body::empty()).unwrap()).await.unwrap();
    sleep(MOMENT).await;
}

/// Fails if the replica must first read the record of another replica to find out that a rule has invalidated it.
#[tokio::test(start_paused = true)]
async fn miss_after_a_rule_begins_once() {
    let server = Server::start();
    let proxies = [server.proxy()];
    let job = Job::quick();
    let apps =
        [proxies[0].connect().await, server.connect().await].map(|redis| app_with_rule(redis, &job, &Job::quick()));
    // A replica joins the pool of permits with its first request.
    send(&apps[0], "/other").await.unwrap();
    edit(&apps[1]).await;
    send(&apps[1], "/list").await.unwrap();

    edit(&apps[1]).await;
    assert_eq!(costs(LED_WITH_PERMIT, &proxies, || send(&apps[0], "/list")).await.1, "run 2");
}

/// Lets the first replica store `/list` with a lease from before a write, and with work from after it.
async fn store_after_a_write(apps: &[Router; 2], other: &Job) {
    let running = send(&apps[0], "/other");
    other.started(1).await;
    let queued = send(&apps[0], "/list");
    edit(&apps[1]).await;
    other.release();
    answers([running, queued]).await;
    sleep(MOMENT).await;
}

/// Fails if a replica judges a record by the time of its lease, and so discards most results while there is a queue.
#[tokio::test(start_paused = true)]
async fn record_survives_a_write_during_its_wait_for_a_permit() {
    let server = Server::start();
    let list = Job::quick();
    let other = Job::held();
    let apps = [server.connect().await, server.connect().await].map(|redis| app_with_rule(redis, &list, &other));
    store_after_a_write(&apps, &other).await;
    assert_eq!(send(&apps[1], "/list").await.unwrap().1, "run 1");
}

/// Fails if a replica that has guessed a miss runs the work although it finds a hit, or keeps the lease.
#[tokio::test(start_paused = true)]
async fn wrong_guess_serves_the_hit_and_returns_the_lease() {
    let server = Server::start();
    let proxies = [server.proxy()];
    let (list, other) = (Job::quick(), Job::held());
    let apps = [server.connect().await, proxies[0].connect().await].map(|redis| app_with_rule(redis, &list, &other));
    store_after_a_write(&apps, &other).await;

    let before = counts(&proxies);
    assert_eq!(send(&apps[1], "/list").await.unwrap().1, "run 1");
    assert!(since(&before, &proxies)[0].0 > 1, "the guess was right");
    let states: Vec<_> = server.keys().into_iter().filter(|name| name.ends_with(":s")).collect();
    assert!(!states.is_empty());
    for state in states {
        assert_eq!(server.call(&["HGET", &state, "o"]), redis::Value::Nil, "{state}");
    }
}

/// Fails if a replica begins twice for an expired record that it knows, or more often for one that it does not.
#[tokio::test(start_paused = true)]
async fn expired_record_costs_a_further_begin_only_if_it_is_unknown() {
    let server = Server::start();
    let (proxies, groups) = proxied(&server, 2, |group| group.ttl(1000 * MS).stale_if_error(LONG)).await;
    let job = Job::quick();
    call(&groups[0], "known", &job).await.unwrap();
    call(&groups[1], "unknown", &job).await.unwrap();
    sleep(2000 * MS).await;

    assert_eq!(costs(LED, &proxies, || call(&groups[0], "known", &job)).await.value, "run 3");
    let twice = plus(LED, FOLLOWED);
    assert_eq!(costs((twice.0, &twice.1), &proxies, || call(&groups[0], "unknown", &job)).await.value, "run 4");
}

/// Fails if each check of the leader transfers the expired record again.
#[tokio::test(start_paused = true)]
async fn waiting_replica_reads_an_expired_record_only_at_first() {
    let server = Server::start();
    let (proxies, groups) = proxied(&server, 2, |group| group.ttl(1000 * MS).stale_if_error(LONG)).await;
    call(&groups[1], "key", &Job::quick()).await.unwrap();
    sleep(2000 * MS).await;
    let job = Job::held();
    let leader = call(&groups[1], "key", &job);
    job.started(1).await;
    let follower = call(&groups[0], "key", &job);
    until_followed(&server, &group_key("key"), 1).await;
    sleep(MOMENT).await;

    let before = counts(&proxies);
    sleep(2100 * MS).await;
    let commands = since(&before, &proxies).remove(0).1;
    assert!(commands.matches("EVALSHA").count() >= 4 && !commands.contains("MGET"), "{commands}");
    job.release();
    assert_all(&answers([leader, follower]).await, "run 1");
}

/// Fails if the key and the tags of a write take a script each, or if one of them is left out.
#[tokio::test(start_paused = true)]
async fn write_is_one_script() {
    let server = Server::start();
    let proxies = [server.proxy()];
    let job = Job::quick();
    let page = |job: Job| get(move || job.run());
    let pages = Router::new().route("/list", page(job.clone())).route("/edit", page(job.clone()).post(async || ()));
    let layer = SingleflightLayer::new(proxies[0].connect().await, "test").ttl(LONG);
    let app = pages.layer(layer.invalidation(Invalidation::new().route("/edit", ["/list"])));
    edit(&app).await;
    for path in ["/list", "/edit", "/list", "/edit"] {
        send(&app, path).await.unwrap();
    }
    assert_eq!(job.runs(), 2);

    let write = || at_once(app.clone().oneshot(Request::post("/edit").body(Body::empty()).unwrap()));
    assert!(costs((1, "EVALSHA ZRANGE"), &proxies, write).await.is_ok());
    assert_eq!(send(&app, "/list").await.unwrap().1, "run 3");
    assert_eq!(send(&app, "/edit").await.unwrap().1, "run 4");
}

/// Fails if the commands of a write or a hit grow with the rules, or if a write that no rule names costs more than one purge.
#[tokio::test(start_paused = true)]
async fn hundred_rules_cost_one_purge() {
    let server = Server::start();
    let proxies = [server.proxy()];
    let rule = |rules: Invalidation, number| rules.route("/items/{id}", [&*format!("/list{number}/{{id}}")]);
    let layer = ladder::layer(&proxies[0].connect().await, "cost", (0..100).fold(Invalidation::new(), rule));
    let app = ladder::Site::default().behind(layer);
    let send = |method, uri| {
        let app = app.clone();
        move || at_once(async move { ladder::send(&app, method, uri).await })
    };
    // Redis learns the scripts, and the replica the record.
    for (method, uri) in [("PUT", "/items/1"), ("GET", "/list7/2"), ("GET", "/list7/2")] {
        send(method, uri)().await.unwrap();
    }

    costs(KNOWN_VARIANT, &proxies, send("GET", "/list7/2")).await;
    costs((1, "EVALSHA ZRANGE"), &proxies, send("PUT", "/items/1")).await;
    costs((1, "EVALSHA ZRANGE"), &proxies, send("PUT", "/other")).await;
}

/// Fails if the body of a new record is read twice, or if it does not expire on time.
#[tokio::test(start_paused = true)]
async fn first_hit_of_a_new_record_reads_it_once() {
    let server = Server::start();
    let (proxies, groups) = proxied(&server, 2, |group| group.ttl(LONG).stale_if_error(LONG)).await;
    let job = Job::quick();
    let run = || call(&groups[0], "key", &job);
    run().await.unwrap();
    groups[1].clone().ttl(10_000 * MS).put("key", &"new".into()).await.unwrap();

    sleep(5000 * MS).await;
    assert_eq!(costs((2, "GETRANGE MGET PTTL"), &proxies, run).await.value, "new");
    assert_eq!(costs(KNOWN, &proxies, run).await.value, "new");
    sleep(5000 * MS).await;
    assert_eq!(run().await.unwrap().value, "run 2");
}

/// Fails if an expired record is served with the age of the record that replaces it during the read.
#[tokio::test(start_paused = true)]
async fn new_record_does_not_take_the_age_of_its_successor() {
    let server = Server::start();
    let (proxies, groups) = proxied(&server, 2, |group| group.ttl(LONG).stale_if_error(LONG)).await;
    let writer = groups[1].clone().ttl(1000 * MS);
    let job = Job::quick();
    call(&groups[0], "key", &job).await.unwrap();
    writer.put("key", &"expired".into()).await.unwrap();
    sleep(2000 * MS).await;

    proxies[0].delay(20 * MS);
    let read = call(&groups[0], "key", &job);
    sleep(10 * MS).await;
    writer.put("key", &"fresh".into()).await.unwrap();
    assert_eq!(read.await.unwrap().value, "fresh");
}

/// Returns two replicas that share one permit, and have loaded their scripts. A path is a status and the size of the body.
async fn apps_with_one_permit(server: &Server, proxy: &Proxy) -> [Router; 2] {
    let page = async |Path((status, size))| (StatusCode::from_u16(status).unwrap(), "x".repeat(size));
    let apps = [proxy.connect().await, server.connect().await].map(|redis| {
        let layer = SingleflightLayer::new(redis, "test").ttl(LONG).max_executions(1);
        Router::new().route("/{status}/{size}", get(page)).layer(layer)
    });
    for size in 0..4 {
        send(&apps[size % 2], &format!("/200/{size}")).await.unwrap();
        sleep(MOMENT).await;
    }
    apps
}

/// Fails if a hit takes a permit, or if a rare miss needs more than one report for its permit and one to return it.
#[tokio::test(start_paused = true)]
async fn rare_miss_sends_two_reports() {
    let server = Server::start();
    let proxies = [server.proxy()];
    let [app, _other] = apps_with_one_permit(&server, &proxies[0]).await;

    costs(FOLLOWED, &proxies, || send(&app, "/200/1")).await;
    costs(LED_WITH_PERMIT, &proxies, || send(&app, "/200/10")).await;
}

/// Fails if each miss of a busy group reports that it takes a permit, and that it returns it.
#[tokio::test(start_paused = true)]
async fn busy_replica_needs_no_round_trip_for_its_permit() {
    let server = Server::start();
    let proxy = server.proxy();
    let group = group(proxy.connect().await).ttl(LONG).max_executions(4);
    let scripts = || proxy.commands().iter().filter(|command| *command == "EVALSHA").count();
    let miss = async |key: usize| {
        group.run(key, || async { Ok::<_, std::convert::Infallible>(String::new()) }).await.unwrap();
        sleep(5 * MS).await;
    };
    for key in 0..10 {
        miss(key).await;
    }

    let before = scripts();
    for key in 10..110 {
        miss(key).await;
    }
    assert!((200..220).contains(&(scripts() - before)), "{} scripts", scripts() - before);
}

/// Fails if a permit stays with its replica after a failure, or because no work has followed the lease.
#[tokio::test(start_paused = true)]
async fn permit_is_free_immediately_however_its_flight_ends() {
    let server = Server::start();
    let proxy = server.proxy();
    let [app, other] = apps_with_one_permit(&server, &proxy).await;
    for (path, client_leaves) in [("/200/10", false), ("/200/100000", false), ("/500/10", false), ("/200/11", true)] {
        let request = send(&app, path);
        if client_leaves {
            request.abort();
        }
        sleep(MOMENT).await;

        takes(..=MOMENT, send(&other, &format!("/200/10?after={path}"))).await.unwrap();
        sleep(MOMENT).await;
    }
}

/// Fails if each command that meets `NOSCRIPT` sends the source again.
#[tokio::test(start_paused = true)]
async fn connection_sends_a_lost_script_once() {
    let server = Server::start();
    let proxy = server.proxy();
    let group = group(proxy.connect().await).ttl(LONG);
    warm(&group, 10).await;
    let sources = || proxy.commands().iter().filter(|command| *command == "EVAL").count();
    let before = sources();

    server.flush_scripts();
    let miss = |key: u32| {
        let group = group.clone();
        async move { group.run_with_source(key, || async { Ok::<_, std::convert::Infallible>(String::new()) }).await }
    };
    let answers = (0..1000).map(miss).collect::<JoinSet<_>>().join_all().await;
    sleep(MOMENT).await;

    assert!(answers.into_iter().all(|answer| answer.unwrap().source == Source::Led));
    assert!(sources() - before < 10, "{} sources", sources() - before);
}

/// Fails if a replica that guesses a miss bypasses a full server, although that has a hit.
#[tokio::test(start_paused = true)]
async fn wrong_guess_finds_the_hit_on_a_full_server() {
    let server = Server::start();
    let (list, other) = (Job::quick(), Job::held());
    let apps = [server.connect().await, server.connect().await].map(|redis| app_with_rule(redis, &list, &other));
    store_after_a_write(&apps, &other).await;

    server.set_full(true);
    assert_eq!(send(&apps[1], "/list").await.unwrap().1, "run 1");
}
