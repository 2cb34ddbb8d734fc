//! A `Group` around the calls to a third party's API.

use std::{sync::Arc, time::Duration};

use axum::response::{IntoResponse, Redirect};
use http::{StatusCode, request::Parts};
use reqwest::Client;
use support::log::Log;
use tokio::{
    task::JoinSet,
    time::{advance, pause, resume, timeout},
};
use tower_singleflight::backend::Memory;

use super::{
    CALLERS, HOUR,
    group_recipe::{Answer, WeatherApi},
    upstream::Upstream,
};

/// Just beyond the recipe's TTL.
const EXPIRY: Duration = Duration::from_secs(601);

/// Just beyond the recipe's timeout, and its TTL for refusals.
const BRIEF: Duration = Duration::from_secs(11);

type Calls = JoinSet<Result<Answer, Arc<reqwest::Error>>>;

fn api() -> WeatherApi {
    WeatherApi::new(Client::new(), Memory::new())
}

fn sunny() -> Answer {
    Ok("sunny".to_owned())
}

/// Starts an API that answers with these statuses in turn, and then repeats the last.
async fn with_statuses<const N: usize>(statuses: [u16; N]) -> Upstream {
    Upstream::start(move |_, earlier| (StatusCode::from_u16(statuses[earlier.min(N - 1)]).unwrap(), "sunny")).await
}

/// Starts concurrent callers on each replica, which all join their flight before the runtime polls a socket.
fn burst(replicas: &[WeatherApi], url: &str) -> Calls {
    let call = |api: &WeatherApi| {
        let api = api.clone();
        let url = url.to_owned();
        async move { api.get("ada", &url).await }
    };
    replicas.iter().cycle().take(CALLERS * replicas.len()).map(call).collect()
}

async fn assert_sunny(calls: Calls) {
    for answer in calls.join_all().await {
        assert_eq!(answer.unwrap(), sunny());
    }
}

/// The clock runs otherwise, because a paused clock would skip ahead while a socket is awaited.
async fn skip(time: Duration) {
    pause();
    advance(time).await;
    resume();
}

/// Returns the results of callers whose call hangs, and fails if they outlast the recipe's timeout.
async fn after_timeout(calls: Calls) -> Vec<Result<Answer, Arc<reqwest::Error>>> {
    pause();
    let results = timeout(BRIEF, calls.join_all()).await.expect("a caller waits beyond the timeout");
    resume();
    results
}

/// Fails if anything that keeps the layer from sharing costs a second call, or a warning.
#[tokio::test]
async fn group_calls_once_whatever_the_headers() {
    let log = Log::install();
    for (path, header, calls) in [
        ("/", ("cache-control", "private, max-age=60"), 1),
        ("/", ("cache-control", "no-cache"), 1),
        ("/", ("set-cookie", "cdn=1"), 1),
        ("/old", ("cache-control", "private"), 2),
    ] {
        let upstream = Upstream::start(move |head: &Parts, _| match head.uri.path() {
            "/old" => Redirect::permanent("/").into_response(),
            _ => ([header], "sunny").into_response(),
        })
        .await;
        let memory = Memory::new();
        let replicas = [(); 3].map(|()| WeatherApi::new(Client::new(), memory.replica()));

        for _ in 0..2 {
            assert_sunny(burst(&replicas, &format!("{}{path}", upstream.url))).await;
        }
        assert_eq!(upstream.calls(), calls, "{path} {header:?}");
    }
    log.assert(&[]);
}

/// Fails if a caller receives the answer for another token or another argument.
#[tokio::test]
async fn group_separates_tokens_and_arguments() {
    let upstream =
        Upstream::start(|head, _| format!("{} {}", head.headers["authorization"].to_str().unwrap(), head.uri)).await;
    let api = api();

    for _ in 0..2 {
        for (token, target) in [("ada", "/?city=oslo"), ("bob", "/?city=oslo"), ("ada", "/?city=rome")] {
            let answer = api.get(token, &format!("{}{target}", upstream.url)).await.unwrap();
            assert_eq!(answer, Ok(format!("Bearer {token} {target}")));
        }
    }
    assert_eq!(upstream.calls(), 3);
}

/// Fails if a failure reaches a caller within the stale window, stays hidden beyond it, or costs a call per caller.
#[tokio::test]
async fn group_serves_stale_answer_without_quota() {
    for status in [429, 408, 503] {
        let upstream = with_statuses([200, status]).await;
        let replicas = [api()];
        assert_sunny(burst(&replicas, &upstream.url)).await;

        skip(EXPIRY).await;
        assert_sunny(burst(&replicas, &upstream.url)).await;
        assert_eq!(upstream.calls(), 2, "{status}");

        skip(HOUR).await;
        for result in burst(&replicas, &upstream.url).join_all().await {
            assert_eq!(result.unwrap_err().status().unwrap(), status);
        }
        assert_eq!(upstream.calls(), 3, "{status}");
    }
}

/// Fails if a revoked token or a deleted record gets the stale body, immediately or in a later outage.
#[tokio::test]
async fn group_forgets_answer_after_a_refusal() {
    for status in [401, 403, 404] {
        let upstream = with_statuses([200, status, 503, 200]).await;
        let api = api();
        let get = async || api.get("ada", &upstream.url).await;
        assert_eq!(get().await.unwrap(), sunny());

        skip(EXPIRY).await;
        assert_eq!(get().await.unwrap(), Err(status));

        skip(BRIEF).await;
        assert_eq!(get().await.unwrap_err().status().unwrap(), 503);
        assert_eq!(get().await.unwrap(), sunny());
    }
}

/// Fails if callers wait beyond the timeout, repeat the call that hangs, or miss a stale answer.
#[tokio::test]
async fn group_times_out_when_the_upstream_hangs() {
    let upstream = with_statuses([200]).await;
    let replicas = [api()];

    upstream.hold();
    let calls = burst(&replicas, &upstream.url);
    upstream.wait_for_calls(1).await;
    for result in after_timeout(calls).await {
        assert!(result.unwrap_err().is_timeout());
    }

    upstream.release();
    assert_sunny(burst(&replicas, &upstream.url)).await;

    skip(EXPIRY).await;
    upstream.hold();
    let calls = burst(&replicas, &upstream.url);
    upstream.wait_for_calls(3).await;
    for result in after_timeout(calls).await {
        assert_eq!(result.unwrap(), sunny());
    }
    assert_eq!(upstream.calls(), 3);
}

/// Fails if a call that has been paid for is lost when all of its callers give up.
#[tokio::test]
async fn group_finishes_call_after_callers_give_up() {
    let upstream = with_statuses([200]).await;
    let replicas = [api()];

    upstream.hold();
    let mut impatient = burst(&replicas, &upstream.url);
    upstream.wait_for_calls(1).await;
    impatient.shutdown().await;

    let retries = burst(&replicas, &upstream.url);
    upstream.release();
    assert_sunny(retries).await;
    assert_eq!(upstream.calls(), 1);
}
