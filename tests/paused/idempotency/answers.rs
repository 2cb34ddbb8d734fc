//! Each situation of the guide's table, on `Memory` and on Redis.

use std::{num::NonZeroUsize, time::Duration};

use axum::{Router, body::Body, response::Response, routing::post};
use support::LONG;
use tokio::{
    runtime,
    time::{Instant, advance, sleep},
};
use tower::ServiceExt;
use tower_singleflight::{
    Group,
    backend::{Backend, Memory, Purge},
    idempotency::KeyState,
};

use super::{Handler, chunked, layer, on_both, payment, request, until_state};
use crate::rig::{Endpoint, MOMENT, Server, takes};

const SHORT: Duration = Duration::from_millis(100);

#[tokio::test(start_paused = true)]
async fn first_request_runs_to_its_end_without_its_client() {
    on_both(async |backends| {
        let [one, other] = backends.map(layer);
        let handler = Handler::held();
        let client = handler.try_send(&one, payment("a"));
        handler.started(1).await;
        client.abort();
        assert!(client.await.unwrap_err().is_cancelled());

        handler.release();
        let retry = handler.send(&other, payment("a")).await;
        assert_eq!((retry.status, &retry.body[..], retry.is_replayed), (201, &b"run 1: 250"[..], true));
        assert_eq!((handler.key(0).scope(), handler.key(0).key(), handler.runs()), (&b"ada"[..], "a", 1));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn retry_receives_the_same_response_whatever_its_status() {
    on_both(async |backends| {
        let [one, other] = backends.map(|backend| layer(backend).wait_timeout(Duration::ZERO));
        let handler = Handler::quick();
        let cases = [("/201", 3), ("/400", 0), ("/403", 3), ("/409", 3), ("/200", 500_000)];
        for (path, length) in cases {
            let first = handler.send(&one, request("POST", path, path, chunked(length))).await;
            assert!(!first.is_replayed && first.trailers.is_some());
            // It does not wait, so the response must have been stored before the first client received it.
            assert_eq!(handler.send(&other, request("POST", path, path, chunked(length))).await, first.replayed());
        }
        assert_eq!(handler.runs(), cases.len());
    })
    .await;
}

/// The client receives the handler's response in each case. A closure replaces the default.
#[tokio::test(start_paused = true)]
async fn refusal_frees_the_key_and_a_failure_leaves_its_outcome_unknown() {
    use KeyState::{Completed, Unknown, Unused};

    on_both(async |[backend, _]| {
        let (default, custom) = (layer(backend.clone()), layer(backend).exempt(|head| head.status == 503));
        for (status, by_default, by_closure) in [
            (401, Unused, Completed),
            (429, Unused, Completed),
            (408, Unknown, Unknown),
            (500, Unknown, Unknown),
            (503, Unknown, Unused),
        ] {
            for (name, layer, state) in [("default", &default, by_default), ("custom", &custom, by_closure)] {
                let key = format!("{name} {status}");
                let answer = Handler::quick().send(layer, request("POST", &format!("/{status}"), &key, "")).await;
                assert_eq!((answer.status, &answer.body[..]), (status, &b"run 1: "[..]));
                assert_eq!(layer.handle().state("ada", &key).await.unwrap(), state, "{key}");
            }
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn exempt_response_frees_the_key_for_a_corrected_request() {
    on_both(async |backends| {
        let [one, other] = backends.map(|backend| layer(backend).exempt(|head| head.status == 400));
        let handler = Handler::quick();
        assert_eq!(handler.send(&one, request("POST", "/400", "a", "")).await.status, 400);
        let corrected = handler.send(&other, payment("a")).await;
        assert_eq!(handler.send(&one, payment("a")).await, corrected.replayed());
        assert_eq!((corrected.status, handler.runs()), (201, 2));
        assert!(handler.key(1).fence() > handler.key(0).fence());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn duplicates_wait_for_the_response_or_receive_409() {
    on_both(async |backends| {
        let layers = backends.map(layer);
        let handler = Handler::held();
        let first = handler.send(&layers[0], payment("a"));
        handler.started(1).await;
        let duplicates: Vec<_> = (0..20).map(|index| handler.send(&layers[index % 2], payment("a"))).collect();
        let impatient = layers[1].clone().wait_timeout(SHORT);
        takes(SHORT..=SHORT + MOMENT, handler.send(&impatient, payment("a"))).await.assert_problem(409, "in-progress");

        handler.release();
        let first = first.await;
        for duplicate in duplicates {
            assert_eq!(takes(..=MOMENT, duplicate).await, first.replayed());
        }
        assert_eq!(handler.runs(), 1);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn other_request_with_the_key_receives_422_during_and_after_the_first() {
    on_both(async |backends| {
        let [one, other] = backends.map(layer);
        let handler = Handler::held();
        let check = async || {
            for (method, uri, body) in
                [("PUT", "/201", "250"), ("POST", "/202", "250"), ("POST", "/201?x", "250"), ("POST", "/201", "251")]
            {
                handler.send(&other, request(method, uri, "a", body)).await.assert_problem(422, "key-reused");
            }
        };

        let first = handler.send(&one, payment("a"));
        handler.started(1).await;
        check().await;
        handler.release();
        let first = first.await;
        check().await;
        assert_eq!(handler.send(&other, payment("a")).await, first.replayed());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn nested_routers_tell_their_prefixes_apart() {
    let routes = Router::new().route("/pay", post(async || "paid")).layer(layer(Memory::new()));
    let app = Router::new().nest("/eu", routes.clone()).nest("/us", routes);
    for (uri, status) in [("/eu/pay", 200), ("/us/pay", 422)] {
        assert_eq!(app.clone().oneshot(request("POST", uri, "a", "")).await.unwrap().status(), status);
    }
}

#[tokio::test(start_paused = true)]
async fn layer_that_is_applied_twice_does_not_wait_for_itself() {
    let layer = layer(Memory::new()).wait_timeout(Duration::ZERO);
    let app = Router::new().route("/201", post(async || "paid").layer(layer.clone())).layer(layer);
    for is_replayed in [false, true] {
        let response = app.clone().oneshot(payment("a")).await.unwrap();
        assert_eq!(response.status(), 200);
        assert_eq!(response.headers().contains_key("idempotent-replayed"), is_replayed);
    }
}

#[tokio::test(start_paused = true)]
async fn missing_or_malformed_key_receives_400() {
    on_both(async |[backend, _]| {
        let optional = layer(backend);
        let required = optional.clone().require_key(true);
        let handler = Handler::quick();
        let without = |method, header| {
            let mut request = request(method, "/200", "a", "");
            request.headers_mut().remove(header);
            request
        };

        handler.send(&required, without("POST", "idempotency-key")).await.assert_problem(400, "missing-key");
        handler.send(&required, without("POST", "x-user")).await.assert_problem(400, "missing-scope");
        for key in ["", "\"\"", "\"open", "a\"b", "\"a\", \"b\"", "a\tb", "é", &"k".repeat(256)] {
            handler.send(&optional, payment(key)).await.assert_problem(400, "malformed-key");
        }
        let mut twice = payment("a");
        twice.headers_mut().append("idempotency-key", "b".try_into().unwrap());
        handler.send(&optional, twice).await.assert_problem(400, "malformed-key");
        assert_eq!(handler.runs(), 0);

        for _ in 0..2 {
            handler.send(&optional, without("POST", "idempotency-key")).await;
            handler.send(&required, without("DELETE", "idempotency-key")).await;
            handler.send(&required, request("GET", "/200", "a", "")).await;
        }
        assert_eq!(handler.runs(), 6, "these requests pass through");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn quoted_and_bare_keys_are_the_same_within_one_scope() {
    on_both(async |backends| {
        let [one, other] = backends.map(layer);
        let handler = Handler::quick();
        let key = "k".repeat(255);
        let first = handler.send(&one, payment(&key)).await;
        assert_eq!(handler.send(&other, payment(&format!("\"{key}\""))).await, first.replayed());

        let mut guessed = payment(&key);
        guessed.headers_mut().insert("x-user", "eve".try_into().unwrap());
        assert_eq!(handler.send(&other, guessed).await.body, "run 2: 250");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn body_above_the_limit_receives_413_and_leaves_the_key_unused() {
    on_both(async |[backend, _]| {
        let layer = layer(backend).max_request_body(10);
        let handler = Handler::quick();
        for body in [Body::from("x".repeat(11)), chunked(11)] {
            handler.send(&layer, request("POST", "/201", "a", body)).await.assert_problem(413, "body-too-large");
        }
        assert_eq!(handler.runs(), 0);
        assert_eq!(handler.send(&layer, request("POST", "/201", "a", chunked(10))).await.status, 201);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn outcome_is_unknown_if_the_response_cannot_be_stored() {
    on_both(async |backends| {
        let [one, other] = backends.map(layer);
        let handler = Handler::quick();
        for path in ["/panic", "/error", "/broken"] {
            let request = || request("POST", path, path, chunked(200));
            assert!(!matches!(handler.try_send(&one, request()).await, Ok(Ok(_))));
            handler.send(&other, request()).await.assert_problem(500, "outcome-unknown");
        }
        assert_eq!(handler.runs(), 3);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn write_with_a_response_above_the_limit_is_completed() {
    on_both(async |backends| {
        let [one, other] = backends.map(|backend| layer(backend).max_response_body(100).rerun_unknown(true));
        let handler = Handler::quick();
        let request = || request("POST", "/201", "a", chunked(200));
        assert_eq!(handler.send(&one, request()).await.body.len(), 207);

        let retry = handler.send(&other, request()).await;
        retry.assert_problem(500, "response-too-large");
        assert!(retry.is_replayed);
        assert_eq!(serde_json::from_slice::<serde_json::Value>(&retry.body).unwrap()["original_status"], 201);
        assert_eq!(other.handle().state("ada", "a").await.unwrap(), KeyState::Completed);
        assert_eq!(handler.runs(), 1);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn multipart_retry_may_change_its_boundary_and_nothing_else() {
    let upload = |kind: &str, boundary: &str, content: &str| {
        let body = format!("--{boundary}\r\nContent-Type: text/plain\r\n\r\n{content}\r\n--{boundary}--\r\n");
        let mut request = request("POST", "/201", "a", body);
        request.headers_mut().insert("content-type", kind.replace("{}", boundary).try_into().unwrap());
        request
    };
    on_both(async |backends| {
        let [one, other] = backends.map(layer);
        let handler = Handler::quick();
        let form = "multipart/form-data; boundary={}";
        let first = handler.send(&one, upload(form, "one", "--one more")).await;

        for (kind, boundary) in [(form, "one"), (form, "longer"), (r#"Multipart/Form-Data;a=b;Boundary="{}""#, "a=b c")]
        {
            assert_eq!(
                handler.send(&other, upload(kind, boundary, "--one more")).await,
                first.replayed(),
                "{boundary}"
            );
        }
        for (kind, content) in [(form, "--two more"), (form, "other"), ("text/plain; boundary={}", "--one more")] {
            handler.send(&other, upload(kind, "two", content)).await.assert_problem(422, "key-reused");
        }
        assert_eq!(handler.runs(), 1);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn outcome_of_a_dead_replica_is_unknown_until_it_is_resolved() {
    let server = Server::start();
    let proxy = server.proxy();
    let handler = start_payments(proxy.connect().await).await;
    drop(proxy);
    resolve_payments(&handler, server.connect().await).await;
}

#[test]
fn outcome_of_a_frozen_replica_on_memory_is_unknown_until_it_is_resolved() {
    let runtime = || runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    // A runtime that is no longer driven sends nothing, like a killed process.
    let [frozen, living] = [runtime(), runtime()];
    let memory = frozen.block_on(async { Memory::new() });
    let handler = frozen.block_on(start_payments(memory.replica()));
    living.block_on(resolve_payments(&handler, memory));
}

async fn start_payments(backend: impl Backend) -> Handler {
    let dying = layer(backend).lease_ttl(SHORT);
    let handler = Handler::held();
    for (index, key) in ["paid", "unpaid", "rerun"].into_iter().enumerate() {
        handler.try_send(&dying, payment(key));
        handler.started(index + 1).await;
    }
    handler
}

async fn resolve_payments(handler: &Handler, backend: impl Backend) {
    let other = layer(backend);
    handler.release();

    for (run, key) in ["paid", "unpaid", "rerun"].into_iter().enumerate() {
        let retry = handler.send(&other, payment(key)).await;
        retry.assert_problem(500, "outcome-unknown");
        assert_eq!(retry.unknown, Some(handler.key(run)));
    }
    assert_eq!(handler.runs(), 3);

    let keys = other.handle();
    assert_eq!(keys.resolve("ada", "paid", Response::new("receipt")).await.unwrap(), KeyState::Unknown);
    assert_eq!(keys.release("ada", "paid").await.unwrap(), KeyState::Completed);
    assert_eq!(handler.send(&other, payment("paid")).await.body, "receipt");

    assert_eq!(keys.release("ada", "unpaid").await.unwrap(), KeyState::Unknown);
    assert_eq!(handler.send(&other, payment("unpaid")).await.body, "run 4: 250");

    assert_eq!(handler.send(&other.clone().rerun_unknown(true), payment("rerun")).await.body, "run 5: 250");
    assert!(handler.key(4).is_rerun() && !handler.key(3).is_rerun());
    assert!(handler.key(4).fence() > handler.key(2).fence());
}

#[tokio::test(start_paused = true)]
async fn purge_of_everything_leaves_the_keys_alone() {
    on_both(async |[backend, other]| {
        let one = layer(backend);
        let handler = Handler::held();
        let first = handler.send(&one, payment("a"));
        until_state(&one, "a", KeyState::Running).await;
        other.purge(Purge::All).await.unwrap();
        handler.release();
        let first = first.await;

        other.purge(Purge::All).await.unwrap();
        assert_eq!(handler.send(&layer(other), payment("a")).await, first.replayed());
    })
    .await;
}

/// Fails if the lease is not renewed, if the retention counts from the start, or if a duplicate has to poll for the response.
#[tokio::test(start_paused = true)]
async fn key_lasts_as_long_as_its_handler_and_then_for_24_hours() {
    let layer = layer(Memory::new()).lease_ttl(Duration::from_secs(5));
    let handler = Handler::held();
    let first = handler.send(&layer, payment("a"));
    let duplicate = handler.send(&layer, payment("a"));
    sleep(Duration::from_millis(600_500)).await;
    let released = Instant::now();
    handler.release();
    let first = first.await;
    assert_eq!((duplicate.await, released.elapsed()), (first.replayed(), Duration::ZERO));

    advance(Duration::from_secs(24 * 3600 - 1)).await;
    assert_eq!(handler.send(&layer, payment("a")).await, first.replayed());
    advance(Duration::from_secs(1)).await;
    assert_eq!(handler.send(&layer, payment("a")).await.body, "run 2: 250");
}

#[tokio::test(start_paused = true)]
async fn full_memory_refuses_new_keys_and_forgets_none() {
    for memory in [Memory::with_capacity(NonZeroUsize::MIN), Memory::new().max_bytes(10)] {
        let layer = layer(memory.clone()).retention(LONG);
        let handler = Handler::quick();
        let first = handler.send(&layer, payment("a")).await;
        handler.send(&layer, payment("b")).await.assert_problem(503, "store-unavailable");

        let cache = Group::<u32>::new(memory, "cache").ttl(LONG);
        for key in 0..100 {
            cache.run(key, async move || Ok::<_, ()>(key)).await.unwrap();
        }
        assert_eq!(handler.send(&layer, payment("a")).await, first.replayed());

        advance(LONG).await;
        assert_eq!(handler.send(&layer, payment("b")).await.body, "run 2: 250");
    }
}
