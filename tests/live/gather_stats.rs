//! The examples `gather-stats` and `mutex`, as processes.

use std::{
    process::Stdio,
    time::{Duration, Instant},
};

use bytes::Bytes;
use http::{HeaderMap, Request, StatusCode, header::RETRY_AFTER};
use http_body_util::{BodyExt, Empty};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use rustix::process::Signal;
use serde::{Deserialize, de::DeserializeOwned};
use tokio::{
    net::TcpStream,
    process::Command,
    task::{JoinHandle, JoinSet},
    time::timeout,
};

use crate::support::{
    PATIENCE, Server,
    example::{self, Example},
    until,
};

/// The time limit for a reply from Redis grows with the lease.
const LONG_LEASE: &str = "--lock-ttl-ms=3600000";

#[derive(Debug, Deserialize)]
struct Gathered {
    by: String,
    fence: u64,
    run: u64,
    after: Option<String>,
}

#[derive(Debug, Deserialize)]
struct Who {
    holder: Option<String>,
    left_ms: u64,
}

async fn service(redis: &Server, replica: &str, args: &[&str]) -> Example {
    example::build();
    let url = redis.url();
    let args = [&["--redis", &url, "--replica", replica], args].concat();
    Example::start("gather-stats", &args).await
}

/// Sends a request on a new connection. Returns an error if the service ends before it answers.
async fn get(place: String, target: &str) -> hyper::Result<(StatusCode, HeaderMap, Bytes)> {
    let stream = TcpStream::connect(&place).await.unwrap();
    let (mut send, connection) = http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    let request = Request::get(target).header("host", &place).body(Empty::<Bytes>::new()).unwrap();
    let (head, body) = send.send_request(request).await?.into_parts();
    Ok((head.status, head.headers, body.collect().await?.to_bytes()))
}

async fn get_json<T: DeserializeOwned>(service: &Example, target: &str) -> T {
    let answer = timeout(PATIENCE, get(service.place.clone(), target)).await.expect("the service answers").unwrap();
    assert_eq!(answer.0, StatusCode::OK, "{answer:?}");
    serde_json::from_slice(&answer.2).unwrap()
}

/// Sends a request, and waits until the service has stored its fence, which is the first step of its work.
///
/// `/who` would name the service too early, as soon as Redis has granted the lock. A service that is paused before it has read that
/// reply finds the lease expired, locks again, and only then begins its work.
async fn gathering(redis: &Server, service: &Example) -> JoinHandle<hyper::Result<(StatusCode, HeaderMap, Bytes)>> {
    let stored_fence = async || redis.run::<Option<u64>>(&["HGET", "gather-stats", "fence"]).await;
    let before = stored_fence().await;

    let gather = tokio::spawn(get(service.place.clone(), "/gather_stats"));
    until(true, async || stored_fence().await > before).await;
    gather
}

/// Every request reads the number of runs, waits, and writes the next number. Fails if two requests have the same
/// number, because they did not exclude each other.
#[tokio::test]
async fn gather_stats_runs_one_request_at_a_time() {
    let redis = Server::start();
    let args = ["--work-ms=20", LONG_LEASE, "--wait-ms", "60000"];
    let services = [service(&redis, "one", &args).await, service(&redis, "two", &args).await];
    let asks = services.iter().cycle().take(20).map(|service| get(service.place.clone(), "/gather_stats"));
    let answers = timeout(PATIENCE, asks.collect::<JoinSet<_>>().join_all()).await.expect("all requests end");
    let mut gathered: Vec<Gathered> = answers
        .into_iter()
        .map(|answer| serde_json::from_slice(&answer.unwrap().2).expect("every request succeeds"))
        .collect();
    gathered.sort_by_key(|gathered| gathered.run);
    assert!(gathered.iter().map(|gathered| gathered.run).eq(1..=20), "{gathered:?}");
    assert!(gathered.is_sorted_by(|one, next| one.fence < next.fence), "{gathered:?}");
    assert!(gathered.is_sorted_by(|one, next| next.after.as_ref() == Some(&one.by)), "{gathered:?}");
    for name in ["one", "two"] {
        assert_eq!(gathered.iter().filter(|gathered| gathered.by == name).count(), 10);
    }
}

/// Fails if the lock of a killed service is free before the end of its lease, or if the fence starts
/// again.
#[tokio::test]
async fn gather_stats_continues_after_lease_of_killed_service() {
    let redis = Server::start();
    let dying = service(&redis, "dying", &["--work-ms", "3600000", "--lock-ttl-ms", "3000"]).await;
    let next = service(&redis, "next", &["--work-ms=0", LONG_LEASE, "--wait-ms", "60000"]).await;
    let before: Gathered = get_json(&next, "/gather_stats").await;
    let gather = gathering(&redis, &dying).await;
    dying.signal(Signal::KILL);
    assert!(gather.await.unwrap().is_err(), "the client of the killed service gets no answer");

    let asked = Instant::now();
    // On a busy machine, the lease may be over already.
    let who: Option<Who> = get_json(&next, "/who").await;
    assert!(who.as_ref().is_none_or(|who| who.holder.as_deref() == Some("dying")), "{who:?}");
    let left = Duration::from_millis(who.as_ref().map_or(0, |who| who.left_ms));
    let after: Gathered = get_json(&next, "/gather_stats").await;
    let waited = asked.elapsed();
    assert_eq!((after.run, after.after.as_deref()), (2, Some("next")), "the killed service has written nothing");
    assert!(after.fence > before.fence);
    // Redis uses whole milliseconds.
    assert!(waited + Duration::from_millis(2) >= left, "{waited:?}, {who:?}");
    assert!(get_json::<Option<Who>>(&next, "/who").await.is_none());
}

/// Fails if a paused service does not notice that it lost the lock, or writes with an old fence.
#[tokio::test]
async fn gather_stats_writes_nothing_after_losing_its_lock() {
    let redis = Server::start();
    let paused = service(&redis, "paused", &["--work-ms", "3600000", "--lock-ttl-ms", "3000"]).await;
    let next = service(&redis, "next", &["--work-ms=0", LONG_LEASE, "--wait-ms", "60000"]).await;
    let gather = gathering(&redis, &paused).await;
    paused.signal(Signal::STOP);
    let between: Gathered = get_json(&next, "/gather_stats").await;
    assert_eq!(between.run, 1);
    paused.signal(Signal::CONT);
    let (status, _, body) = timeout(PATIENCE, gather).await.expect("the service answers").unwrap().unwrap();
    assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE, "{body:?}");
    let after: Gathered = get_json(&next, "/gather_stats").await;
    assert_eq!((after.run, after.after.as_deref()), (2, Some("next")));

    let _: u64 = redis.run(&["HSET", "gather-stats", "fence", &u64::MAX.to_string()]).await;
    let (status, ..) = get(next.place.clone(), "/gather_stats").await.unwrap();
    assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
    let run: u64 = redis.run(&["HGET", "gather-stats", "run"]).await;
    assert_eq!(run, 2);
}

/// Fails if a request waits longer than its limit, or the response does not name the holder and a time to retry.
#[tokio::test]
async fn gather_stats_reports_holder_to_refused_client() {
    let redis = Server::start();
    let busy = service(&redis, "busy", &["--work-ms", "3600000"]).await;
    let other = service(&redis, "other", &[LONG_LEASE, "--wait-ms", "100"]).await;
    let _gather = gathering(&redis, &busy).await;
    let (status, head, body) = get(other.place.clone(), "/gather_stats").await.unwrap();
    assert_eq!((status, &*body), (StatusCode::SERVICE_UNAVAILABLE, &b"busy: busy gathers\n"[..]));
    // The lease is 5 s.
    let again: u64 = head[RETRY_AFTER].to_str().unwrap().parse().unwrap();
    assert!((1..=5).contains(&again), "{again}");
}

/// Fails if the example does not print the lines that its README shows, on `Memory`, one Redis and three.
#[tokio::test]
async fn mutex_example_prints_expected_lines() {
    let servers = [Server::start(), Server::start(), Server::start()];
    let program = example::build().join("mutex");
    // They mostly wait, so they run side by side.
    let jobs = [0, 1, 3].map(|used| {
        let urls = servers[..used].iter().flat_map(|server| ["--redis".to_owned(), server.url()]);
        (used, tokio::spawn(Command::new(&program).args(urls).stdin(Stdio::null()).kill_on_drop(true).output()))
    });

    for (used, job) in jobs {
        let result = timeout(PATIENCE, job).await.expect("the example ends").unwrap().unwrap();
        let errors = String::from_utf8_lossy(&result.stderr);
        let output = String::from_utf8_lossy(&result.stdout);
        assert!(result.status.success() && output.lines().count() == 14, "on {used}: {errors}{output}");
        assert!(used > 0 || errors.contains("try: cargo run --example "), "{errors}");
    }
}
