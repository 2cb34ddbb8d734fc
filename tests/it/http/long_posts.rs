//! A `POST` whose body is too large or too slow for a key.

use axum::{
    Router,
    body::{Body, Bytes},
    extract::Request,
    routing::any,
};
use tokio::time::{sleep, timeout};
use tower_singleflight::{BodyKey, Invalidation, Limits, Mode, Outcome};

use crate::http::support::{BodyEnd, get, is_hit, layer, millis, outcome, request, secs, send, slow_body, text};

const EMBED: &str = "http://a.test/embed";
const LIST: &str = "http://a.test/list";

const LONG: &str = "a prompt that is longer than the key takes";

fn post(headers: &[(&str, &str)], body: impl Into<Body>) -> Request {
    request("POST", EMBED, headers, body)
}

fn without_a_key() -> [Request; 4] {
    [
        post(&[], LONG),
        post(&[], slow_body(&[LONG, LONG], BodyEnd::Complete)),
        post(&[], slow_body(&["{", "}"], BodyEnd::Complete)),
        post(&[("expect", "100-continue")], "{}"),
    ]
}

/// Runs `post` against a route whose layer has this key and mode. Returns whether the route's response to a short `POST`, and a page of
/// the outer layer, are still cached afterwards.
async fn are_kept(body_key: BodyKey, mode: Mode, limits: Limits, post: impl AsyncFnOnce(&Router)) -> [bool; 2] {
    let outer = layer().ttl(secs(600)).limits(limits).invalidation(Invalidation::new().everything());
    let inner = outer.clone().mode(Mode::On).body_key(body_key.max_body(16));
    let switch = inner.handle();
    let embed = any(async |body: Bytes| body).layer(inner);
    let app = Router::new().route("/embed", embed).route("/list", any("list")).layer(outer);
    let reads =
        async || [send(&app, self::post(&[], "{}")).await, send(&app, get(LIST)).await].map(|read| is_hit(&read));

    reads().await;
    assert_eq!(reads().await, [true, true]);
    switch.set_mode(mode);
    post(&app).await;
    sleep(secs(10)).await;
    switch.set_mode(Mode::On);
    reads().await
}

async fn are_kept_after(body_key: BodyKey, mode: Mode, request: Request) -> [bool; 2] {
    let post = async |app: &Router| {
        let response = send(app, request).await;
        assert!(matches!(outcome(&response), Outcome::Bypassed(_)));
        assert!([LONG, &LONG.repeat(2), "{}"].contains(&&*text(response).await));
    };
    are_kept(body_key, mode, Limits::new().body_timeout(millis(500)), post).await
}

/// Fails if one long prompt empties the cache of its URI, or that of an outer layer.
#[tokio::test(start_paused = true)]
async fn digest_invalidates_nothing_for_a_body_without_a_key() {
    for mode in [Mode::On, Mode::Shadow, Mode::Off] {
        for number in 0..4 {
            let request = without_a_key().into_iter().nth(number).unwrap();
            assert_eq!(are_kept_after(BodyKey::digest(), mode, request).await, [true, true], "{mode:?} {number}");
        }
    }
}

/// Fails if the outer layer takes an upload for a write until its end.
#[tokio::test(start_paused = true)]
async fn digest_invalidates_nothing_if_the_client_leaves_during_the_upload() {
    let leave = async |app: &Router| {
        timeout(millis(100), send(app, post(&[], slow_body(&["{"], BodyEnd::Stall)))).await.unwrap_err();
    };
    assert_eq!(are_kept(BodyKey::digest(), Mode::On, Limits::new().max_detached(0), leave).await, [true, true]);
}

/// Fails if a write passes for a read because its body is long, or because another header precedes its override.
#[tokio::test(start_paused = true)]
async fn digest_invalidates_after_another_method_or_an_override() {
    const OVERRIDE: (&str, &str) = ("x-http-method-override", "DELETE");
    for (number, write) in [
        request("PUT", EMBED, &[], LONG),
        request("POST", "http://a.test/embed?_method=DELETE", &[], LONG),
        request("POST", "http://a.test/embed?_method=DELETE", &[], "{}"),
        post(&[OVERRIDE], LONG),
        post(&[("expect", "100-continue"), OVERRIDE], "{}"),
        post(&[("cache-control", "no-store"), OVERRIDE], "{}"),
    ]
    .into_iter()
    .enumerate()
    {
        assert_eq!(are_kept_after(BodyKey::digest(), Mode::On, write).await, [false, false], "{number}");
    }
}

/// Fails if a key that needs the body to tell a read from a write guesses without it.
#[tokio::test(start_paused = true)]
async fn other_keys_invalidate_after_a_body_without_a_key() {
    for body_key in [BodyKey::json([]), BodyKey::by(|_, body| Some(body.to_vec()))] {
        for number in 0..4 {
            let request = without_a_key().into_iter().nth(number).unwrap();
            assert_eq!(
                are_kept_after(body_key.clone(), Mode::On, request).await,
                [false, false],
                "{body_key:?} {number}"
            );
        }
    }
}
