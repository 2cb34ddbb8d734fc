//! Requests with extensions, behind which outer middleware may still commit or roll back.

use std::{any::type_name, convert::Infallible, time::Duration};

use axum::{
    Extension, Router,
    body::{Body, HttpBody},
    extract::{OriginalUri, Request},
    response::Response,
};
use http::request::Parts;
use http_body_util::BodyExt;
use support::log::Log;
use tokio::time::sleep;
use tower::{Layer, ServiceExt, service_fn};
use tower_singleflight::{BodyKey, IdempotencyLayer, Mode, SingleflightLayer, backend::Memory, idempotency::KeyState};

use super::{Handler, layer, on_both, payment, request, until_state};

#[derive(Clone)]
struct Transaction;

#[derive(Clone)]
struct User;

fn with<T: Clone + Send + Sync + 'static>(extension: T, mut request: Request) -> Request {
    request.extensions_mut().insert(extension);
    request
}

/// Returns the response as outer middleware receives it.
async fn respond(layer: &IdempotencyLayer, handler: &Handler, request: Request) -> Response {
    let handler = handler.clone();
    let service = layer.layer(service_fn(move |request| handler.clone().handle(request)));
    service.oneshot(request).await.unwrap().map(Body::new)
}

async fn state(layer: &IdempotencyLayer, key: &str) -> KeyState {
    layer.handle().state("ada", key).await.unwrap()
}

/// Fails if a duplicate receives the receipt before the commit, or an error because the lease has ended during a slow one.
#[tokio::test(start_paused = true)]
async fn success_is_stored_when_the_server_takes_its_body() {
    on_both(async |replicas| {
        let [one, other] = replicas.map(|backend| layer(backend).lease_ttl(Duration::from_secs(1)));
        let handler = Handler::quick();
        let response = respond(&one, &handler, with(Transaction, payment("a"))).await;
        let duplicate = handler.try_send(&other, payment("a"));

        sleep(Duration::from_secs(10)).await;
        assert_eq!((state(&other, "a").await, duplicate.is_finished()), (KeyState::Running, false));
        let body = response.into_body().collect().await.unwrap().to_bytes();
        assert_eq!(state(&other, "a").await, KeyState::Completed);
        assert_eq!((duplicate.await.unwrap().unwrap().body, handler.runs()), (body, 1));
    })
    .await;
}

/// A server never polls an empty body, and only asks for its end.
#[tokio::test(start_paused = true)]
async fn empty_body_counts_as_taken_when_it_is_asked_for_its_end() {
    let layer = layer(Memory::new());
    let app = Router::new().fallback(async || ()).layer(layer.clone()).layer(Extension(Transaction));
    let response = app.oneshot(payment("a")).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    assert_eq!(state(&layer, "a").await, KeyState::Running);

    assert!(response.body().is_end_stream());
    drop(response);
    until_state(&layer, "a", KeyState::Completed).await;
}

#[tokio::test(start_paused = true)]
async fn dropped_success_has_an_unknown_outcome_and_a_refusal_is_stored() {
    on_both(async |replicas| {
        let [one, other] = replicas.map(layer);
        let handler = Handler::quick();
        for (path, expected) in
            [("/201", KeyState::Unknown), ("/303", KeyState::Unknown), ("/402", KeyState::Completed)]
        {
            drop(respond(&one, &handler, with(Transaction, request("POST", path, path, ""))).await);
            until_state(&other, path, expected).await;
        }
    })
    .await;
}

/// Returns the state of a key after its client has left during the handler.
async fn state_after_leaving(layer: &IdempotencyLayer, request: Request) -> KeyState {
    let handler = Handler::held();
    let client = handler.try_send(layer, request);
    handler.started(1).await;
    client.abort();
    handler.release();
    sleep(Duration::from_secs(1)).await;
    state(layer, "a").await
}

#[tokio::test(start_paused = true)]
async fn payment_outlasts_its_client_only_if_no_extension_may_hold_a_transaction() {
    let by_user = |head: &Parts| head.extensions.get::<User>().map(|_| "ada");
    let by_header = |head: &Parts| head.headers.contains_key("x-user").then_some("ada");
    let insisting = |head: &Parts| Some(head.extensions.get::<User>().map(|_| "ada").expect("the login has run"));
    let by_uri = |head: &Parts| head.extensions.get::<OriginalUri>().map(|_| "ada");
    let (user, transaction) = (type_name::<User>(), type_name::<Transaction>());

    type Case<'a> = (fn(&Parts) -> Option<&'static str>, &'a [&'a str], &'a [&'a str], &'a [&'a str]);
    // The scope, the extensions, the declared ones, and those that the log names.
    let cases: [Case<'_>; 9] = [
        (by_header, &[], &[], &[]),
        (by_user, &[user], &[], &[]),
        (insisting, &[user], &[], &[]),
        (by_header, &[user], &[user], &[]),
        (by_user, &[user, transaction], &[user, transaction], &[]),
        (by_header, &[transaction], &[], &[transaction]),
        (by_uri, &[transaction], &[], &[transaction]),
        (by_user, &[user, transaction], &[], &[user, transaction]),
        (by_user, &[user, transaction], &[user], &[transaction]),
    ];
    for (number, (scope, extensions, declared, named)) in cases.into_iter().enumerate() {
        let log = Log::install();
        let layer = IdempotencyLayer::new(Memory::new(), "payments", scope).ignore_extensions(declared.iter().copied());
        let request = |key| {
            let request = with(OriginalUri("/ada".parse().unwrap()), payment(key));
            let request = if extensions.contains(&user) { with(User, request) } else { request };
            if extensions.contains(&transaction) { with(Transaction, request) } else { request }
        };

        for key in ["first", "second"] {
            assert_eq!(Handler::quick().send(&layer, request(key)).await.status, 201);
        }
        let lines: Vec<_> = named.iter().map(|name| ["WARN", name, "ignore_extensions"]).collect();
        log.assert(&lines.iter().map(|line| &line[..]).collect::<Vec<_>>());
        let expected = if named.is_empty() { KeyState::Completed } else { KeyState::Unknown };
        assert_eq!(state_after_leaving(&layer, request("a")).await, expected, "case {number}");
    }
}

/// Fails if a cache in between reads the body ahead, also to look for GraphQL errors, or if its declaration counts.
#[tokio::test(start_paused = true)]
async fn cache_between_the_transaction_and_the_layer_stores_nothing_early() {
    for (mode, is_graphql) in [(Mode::On, false), (Mode::On, true), (Mode::Shadow, false), (Mode::Off, false)] {
        let memory = Memory::new();
        let layer = layer(memory.clone());
        let cache = SingleflightLayer::new(memory, "shop").mode(mode).ignore_extensions([type_name::<Transaction>()]);
        let app = Router::new().fallback(async || r#"{"data":{"pay":7}}"#).layer(layer.clone());
        let app = if is_graphql { app.layer(cache.body_key(BodyKey::graphql())) } else { app.layer(cache) };
        let respond = async |key| -> Result<Response, Infallible> {
            let mut request = with(Transaction, request("POST", "/", key, r#"{"query":"mutation { pay }"}"#));
            request.headers_mut().insert("content-type", "application/json".try_into().unwrap());
            app.clone().oneshot(request).await
        };

        drop(respond("rolled back").await);
        until_state(&layer, "rolled back", KeyState::Unknown).await;
        respond("committed").await.unwrap().into_body().collect().await.unwrap();
        assert_eq!(state(&layer, "committed").await, KeyState::Completed, "{mode:?}");
    }
}
