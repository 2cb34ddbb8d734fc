//! The layer on Redis, without an HTTP server or a database: `lone-service REDIS_URL [--permits]`. It sends itself one request at a time.
//!
//! For each line `METHOD FIRST END` on stdin, it requests those pages, and prints how often the handlers have run.
//! `benches/contest/lone` also builds this file against an older commit, so it must use only what both versions have.

use std::{
    env,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use axum::{
    Router,
    body::{Body, to_bytes},
    extract::Request,
    routing::get,
};
use tokio::task::yield_now;
use tower::ServiceExt;
use tower_singleflight::{Invalidation, SingleflightLayer, backend::Redis};

const ROUTE: &str = "/articles/{slug}/comments";
const TTL: Duration = Duration::from_secs(3600);

/// Longer than a round, so that each refill is provisional, however fast the build and the machine are.
const SETTLE: Duration = Duration::from_secs(60);

static EXECUTIONS: AtomicUsize = AtomicUsize::new(0);

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let url = env::args().nth(1).expect("the argument is the URL of Redis");
    let app = app(Redis::connect(url.as_str(), "blog").await.unwrap());

    let mut input = common::process::input();
    while let Some(line) = input.next_line().await.unwrap() {
        let [method, first, end] = line.split(' ').collect::<Vec<_>>()[..] else {
            panic!("expected `METHOD FIRST END`, but read `{line}`");
        };
        for page in first.parse().unwrap()..end.parse().unwrap() {
            send(&app, method, page).await;
            // A background store then gets its own round trip, as between the requests of a quiet service.
            yield_now().await;
        }
        println!("{}", EXECUTIONS.swap(0, Relaxed));
    }
}

fn app(redis: Redis) -> Router {
    let comment = |id: u32| format!(r#"{{"id":{id},"author":"user-{}","body":"word{}"}},"#, id % 97, id * 7919 % 20000);
    let page: &str = (1000..1060).map(comment).collect::<String>().leak();
    let read = async move || {
        EXECUTIONS.fetch_add(1, Relaxed);
        page
    };
    let write = async || {
        EXECUTIONS.fetch_add(1, Relaxed);
    };

    let rules = Invalidation::new().route(ROUTE, [ROUTE]);
    let layer = SingleflightLayer::new(redis, "pages").ttl(TTL).invalidation(rules).settle(SETTLE);
    let layer = if env::args().any(|argument| argument == "--permits") { layer.max_executions(1) } else { layer };
    // As in `axum::serve`, `with_state` builds the routes now instead of for each request.
    Router::new().route(ROUTE, get(read).post(write)).layer(layer).with_state(())
}

async fn send(app: &Router, method: &str, page: usize) {
    let request =
        Request::builder().method(method).uri(format!("/articles/a{page}/comments")).header("host", "blog.test");
    let Ok(response) = app.clone().oneshot(request.body(Body::empty()).unwrap()).await;
    assert!(response.status().is_success(), "{method} has returned {}", response.status());
    to_bytes(response.into_body(), usize::MAX).await.unwrap();
}
