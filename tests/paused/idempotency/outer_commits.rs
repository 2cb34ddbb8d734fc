//! Requests with extensions, behind which outer middleware may still commit or roll back.

use std::{any::type_name, time::Duration};

use axum::extract::{OriginalUri, Request};
use http::request::Parts;
use support::log::Log;
use tokio::time::sleep;
use tower_singleflight::{IdempotencyLayer, backend::Memory, idempotency::KeyState};

use super::{Handler, layer, on_both, payment, request};

#[derive(Clone)]
struct Transaction;

#[derive(Clone)]
struct User;

fn with<T: Clone + Send + Sync + 'static>(extension: T, mut request: Request) -> Request {
    request.extensions_mut().insert(extension);
    request
}

async fn state(layer: &IdempotencyLayer, key: &str) -> KeyState {
    layer.handle().state("ada", key).await.unwrap()
}

/// Fails if a retry can receive a receipt whose outer commit has failed, or if the first client does not receive its response.
#[tokio::test(start_paused = true)]
async fn success_is_delivered_with_an_unknown_outcome_and_a_refusal_is_stored() {
    on_both(async |replicas| {
        let [one, other] = replicas.map(layer);
        let handler = Handler::quick();
        for (path, status, retried) in [("/201", 201, 500), ("/303", 303, 500), ("/402", 402, 402)] {
            let payment = || with(Transaction, request("POST", path, path, ""));
            assert_eq!(handler.send(&one, payment()).await.status, status);
            assert_eq!(handler.send(&other, payment()).await.status, retried);
        }
        assert_eq!((state(&other, "/201").await, handler.runs()), (KeyState::Unknown, 3));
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
async fn payment_is_stored_only_if_no_extension_may_hold_a_transaction() {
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
