//! Sends the same random requests to two replicas on each step of the ladder, and compares each response with that without the layer.

mod fleet;
mod traffic;

use std::env;

use reqwest::{Method, StatusCode};
use rustix::process::{Pid, Signal, kill_process};
use sqlx::{query_scalar, raw_sql};
use support::{postgres::Postgres, wait::until};
use tokio::net::TcpStream;

use self::{
    fleet::{Fleet, Request},
    traffic::Traffic,
};

/// What a step has made of the requests.
struct Run {
    responses: Vec<(StatusCode, String)>,
    queries: usize,
}

impl Run {
    async fn of(step: &str, requests: &[Request], postgres: &Postgres) -> Self {
        let fleet = Fleet::start(&["--step", step], postgres).await;
        let mut responses = Vec::new();
        for request in requests {
            responses.push(fleet.send(request).await);
        }
        Self { responses, queries: fleet.queries().await }
    }

    /// Returns the indexes of the responses that differ.
    fn differences(&self, other: &Self) -> Vec<usize> {
        (0..self.responses.len()).filter(|index| self.responses[*index] != other.responses[*index]).collect()
    }
}

fn seed() -> u64 {
    env::var("BLOG_SEED").map_or(0, |seed| seed.parse().expect("BLOG_SEED is a number"))
}

/// Checks that only a bare TTL shows old pages. Returns the queries without the layer, and on each of the three steps.
async fn compare(title: &str, requests: &[Request]) -> Vec<usize> {
    let postgres = Postgres::start(100);
    let plain = Run::of("no-layer", requests, &postgres).await;
    for (request, (status, body)) in requests.iter().zip(&plain.responses) {
        let expected: &[u16] = match (&request.method, request.user) {
            (&Method::GET, _) => &[200, 404],
            (_, Some(_)) => &[204],
            (_, None) => &[401],
        };
        assert!(expected.contains(&status.as_u16()), "BLOG_SEED={}: {request:?} received {status} {body}", seed());
    }

    let writes = requests.iter().filter(|request| request.method != Method::GET).count();
    let mut report = format!("{title}: {} requests, {writes} of them writes\n", requests.len());
    report += &format!("  no-layer   {:>5} queries\n", plain.queries);
    let mut queries = vec![plain.queries];
    for step in ["ttl", "everything", "rules", "tags"] {
        let run = Run::of(step, requests, &postgres).await;
        let old = run.differences(&plain);
        let saved = 100.0 * (1.0 - run.queries as f64 / plain.queries as f64);
        report +=
            &format!("  {step:<10} {:>5} queries, {saved:>2.0} % saved, {:>4} old pages\n", run.queries, old.len());

        if step == "ttl" {
            assert!(!old.is_empty(), "BLOG_SEED={}: these requests cannot show an old page", seed());
        } else if let Some(&index) = old.first() {
            let write = requests[..index].iter().rfind(|request| request.method != Method::GET);
            panic!(
                "BLOG_SEED={}, step {step}: {:?}\nreceived {:?}\ninstead of {:?}\nafter {write:?}",
                seed(),
                requests[index],
                run.responses[index],
                plain.responses[index],
            );
        } else {
            queries.push(run.queries);
        }
    }
    println!("{report}");
    queries
}

/// Fails if a rule or a tag misses a page, or if an invalidation does not reach the other replica before the write returns.
#[tokio::test]
async fn no_page_is_old_after_any_write() {
    compare("every page after each write", &Traffic::every_page(seed(), 3).requests).await;
}

/// Fails if a step is right only because it outdates as much as the one before it.
#[tokio::test]
async fn each_step_saves_queries_in_mixed_traffic() {
    let queries = compare("mixed traffic", &Traffic::mixed(seed(), 1000).requests).await;
    assert!(queries.is_sorted_by(|lower, higher| lower > higher), "BLOG_SEED={}: {queries:?}", seed());
}

/// Fails if a search stays cached after a write has added its word to an article, or has removed it.
#[tokio::test]
async fn search_is_current_after_each_write() {
    let request = |replica, method, uri: &str, form: &str| Request {
        replica,
        method,
        uri: uri.into(),
        user: Some("ada"),
        form: form.into(),
    };
    let writes = [
        request(0, Method::PUT, "/user", "bio=new"),
        request(0, Method::POST, "/articles", "slug=hello&topic=rust&body=towers"),
        request(0, Method::PUT, "/articles/hello", "topic=rust&body=layers"),
        request(0, Method::PUT, "/articles/hello", "topic=rust&body=towers"),
        request(0, Method::DELETE, "/articles/hello", ""),
    ];

    let requests = writes.into_iter().flat_map(|write| [write, request(1, Method::GET, "/search?q=tower", "")]);
    compare("a search after each write", &requests.collect::<Vec<_>>()).await;
}

/// Fails if SIGTERM ends a replica before a write has invalidated its pages.
#[tokio::test]
async fn sigterm_during_a_write_leaves_no_page_outdated() {
    const BLOCKED: &str = "SELECT count(*) FROM pg_locks WHERE NOT granted";
    let postgres = Postgres::start(100);
    let mut fleet = Fleet::start(&["--step", "rules"], &postgres).await;
    let save = |form: &str| Request {
        replica: 0,
        method: Method::PUT,
        uri: "/user".into(),
        user: Some("ada"),
        form: form.into(),
    };
    let read =
        Request { replica: 1, method: Method::GET, uri: "/profiles/ada".into(), user: None, form: String::new() };
    fleet.send(&save("bio=old")).await;
    assert!(fleet.send(&read).await.1.contains("old"));

    let mut lock = postgres.connect().await;
    raw_sql("BEGIN; LOCK users IN EXCLUSIVE MODE").execute(&mut lock).await.unwrap();
    let (process, url) = &fleet.replicas[0];
    let stop = async {
        until(1_i64, async || query_scalar(BLOCKED).fetch_one(&mut lock).await.unwrap()).await;
        kill_process(Pid::from_raw(process.id().unwrap().cast_signed()).unwrap(), Signal::TERM).unwrap();
        until(true, async || TcpStream::connect(url.trim_start_matches("http://")).await.is_err()).await;
        drop(lock);
    };
    let write = save("bio=new");
    let ((status, _), ()) = tokio::join!(fleet.send(&write), stop);

    assert_eq!(status, StatusCode::NO_CONTENT);
    assert!(fleet.replicas[0].0.wait().await.unwrap().success());
    assert!(fleet.send(&read).await.1.contains("new"));
}
