//! `ttl_jitter`.

use std::{convert::Infallible, future::ready, panic::catch_unwind, time::Duration};

use axum::{Router, body::Body, extract::Request, response::IntoResponse};
use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use http_body_util::{BodyExt, Full};
use serde::de::DeserializeOwned;
use serde_json::{from_value, json};
use tokio::time::sleep;
use tower::ServiceExt;
use tower_singleflight::{
    Group, GrpcSingleflightLayer, HttpCaching, SingleflightLayer, WarmUp, backend::Memory, group::Source,
    settings::GroupSettings,
};

const SECOND: Duration = Duration::from_secs(1);
const KEYS: u32 = 60;

fn settings<S: DeserializeOwned>() -> S {
    from_value(json!({ "ttl": "40s", "ttl_jitter": 0.5 })).unwrap()
}

/// Asserts that TTLs in seconds lie between half of `full` and all of it, on both sides of the middle.
#[track_caller]
fn assert_spread(ttls: &[u32], full: u32) {
    assert!(ttls.iter().all(|ttl| (full / 2 - 1..=full).contains(ttl)), "{ttls:?}");
    let short = ttls.iter().filter(|ttl| **ttl < full * 3 / 4).count();
    assert!((1..ttls.len()).contains(&short), "{ttls:?}");
}

/// Fails if a way to store a value has no jitter, if a job has it, or if it changes the stale window.
#[tokio::test(start_paused = true)]
async fn group_spreads_all_values_except_jobs() {
    let group = Group::new(Memory::new(), "test").settings(&settings()).stale_while_revalidate(5 * SECOND);
    let work = || ready(Ok::<_, Infallible>(0));
    for id in 0..KEYS {
        group.run(id, work).await.unwrap();
        group.put(KEYS + id, &0).await.unwrap();
        group.run_strict(3 * KEYS + id, work).await.unwrap();
    }
    let load = |ids: Vec<u32>| ready(Ok::<_, Infallible>(ids.into_iter().map(|id| (id, 0))));
    group.run_many(2 * KEYS..3 * KEYS, load).await.unwrap();

    let mut fresh = [0; 4 * KEYS as usize];
    let mut stale = fresh;
    sleep(SECOND / 2).await;
    for _ in 0..50 {
        for id in 0..fresh.len() {
            let source = group.get(id).await.unwrap().map(|shared| shared.source);
            fresh[id] += u32::from(matches!(source, Some(Source::Hit { .. })));
            stale[id] += u32::from(matches!(source, Some(Source::Stale { .. })));
        }
        sleep(SECOND).await;
    }

    let (values, jobs) = fresh.split_at(3 * KEYS as usize);
    values.chunks(KEYS as usize).for_each(|ttls| assert_spread(ttls, 40));
    assert_eq!(jobs, [40; KEYS as usize]);
    assert_eq!(stale, [5; 4 * KEYS as usize]);
}

async fn send(app: &Router, request: Request) -> (StatusCode, HeaderMap) {
    let (head, body) = app.clone().oneshot(request).await.unwrap().into_parts();
    body.collect().await.unwrap();
    (head.status, head.headers)
}

/// Sends each request twice, and returns the TTLs in the `Cache-Status` of the hits.
async fn ttls(app: &Router, request: impl Fn(u32) -> Request) -> Vec<u32> {
    let mut ttls = Vec::new();
    for id in 0..KEYS {
        send(app, request(id)).await;
        let (_, headers) = send(app, request(id)).await;
        ttls.push(headers["cache-status"].to_str().unwrap().split_once("hit; ttl=").unwrap().1.parse().unwrap());
    }
    ttls
}

fn page(id: u32) -> Request {
    Request::get(format!("/{id}")).header("host", "shop.test").body(Body::empty()).unwrap()
}

fn layer() -> SingleflightLayer {
    SingleflightLayer::new(Memory::new(), "test").settings(&settings()).cache_status(true)
}

/// Fails if a warm-up, the origin's lifetime or a revalidation has no jitter or has it twice, or if it reaches downstream caches.
#[tokio::test(start_paused = true)]
async fn layer_spreads_responses() {
    let origin = async |request: HeaderMap| {
        let status = if request.contains_key("if-none-match") { StatusCode::NOT_MODIFIED } else { StatusCode::OK };
        (status, [("cache-control", "max-age=400"), ("etag", "\"1\"")])
    };
    for (layer, full) in [(layer(), 40), (layer().http_caching(HttpCaching::new()), 400)] {
        let app = Router::new().fallback(origin).layer(layer);
        assert!(WarmUp::new(&app).run((0..KEYS).map(|id| format!("http://shop.test/{id}"))).await.is_empty());
        for _ in 0..2 {
            assert_spread(&ttls(&app, page).await, full);
            let (_, headers) = send(&app, page(0)).await;
            assert_eq!(headers["cache-control"], "max-age=400");
            assert!(headers["age"] <= "1");
            sleep(full * SECOND).await;
        }
    }
}

/// Fails if the window for errors does not follow the shortened TTL, or shrinks when the response is stored again.
#[tokio::test(start_paused = true)]
async fn stand_in_keeps_its_window() {
    let layer = layer().stale_if_error(20 * SECOND);
    let ttls = ttls(&Router::new().fallback(async || "page").layer(layer.clone()), page).await;
    let failing = Router::new().fallback(async || StatusCode::BAD_GATEWAY).layer(layer);
    assert_spread(&ttls, 40);

    for age in (3..66).step_by(3) {
        sleep(3 * SECOND).await;
        // `Cache-Status` rounds to seconds.
        for (id, ttl) in (0..10).zip(&ttls).filter(|(_, ttl)| (*ttl + 20).abs_diff(age) > 1) {
            assert_eq!(send(&failing, page(id)).await.0.is_success(), age < ttl + 20, "{ttl} s, after {age} s");
        }
    }
}

/// Fails if gRPC replies or shared errors have no jitter.
#[tokio::test(start_paused = true)]
async fn grpc_layer_spreads_replies() {
    const MESSAGE: &[u8] = &[0; 5];
    let call = |id| {
        let request = Request::post(format!("http://shop.test/shop.Prices/Get{id}"));
        request.header("content-type", "application/grpc").header("te", "trailers").body(MESSAGE.into()).unwrap()
    };
    let found = async || {
        let trailers = [("grpc-status", "0")].into_response().headers().clone();
        let body = Full::new(Bytes::from(MESSAGE)).with_trailers(ready(Some(Ok(trailers))));
        ([("content-type", "application/grpc")], Body::new(body))
    };
    let not_found = async || [("content-type", "application/grpc"), ("grpc-status", "5")];

    for (routes, full) in [(Router::new().fallback(found), 40), (Router::new().fallback(not_found), 4)] {
        let layer = GrpcSingleflightLayer::new(Memory::new(), "test").methods(["/shop.Prices/Get*"]).share_codes([5]);
        assert_spread(&ttls(&routes.layer(layer.settings(&settings()).cache_status(true)), call).await, full);
    }
}

/// Fails if a bad share is accepted, or if the largest share overflows or turns caching off.
#[tokio::test(start_paused = true)]
async fn shares_range_from_zero_to_one() {
    let group = |share| Group::<u8>::new(Memory::new(), "test").ttl_jitter(share);
    for share in [f64::NAN, f64::INFINITY, -0.1, 10.0] {
        assert!(catch_unwind(|| group(share)).is_err());
        assert!(from_value::<GroupSettings>(json!({ "ttl_jitter": share.to_string() })).is_err());
    }
    assert!(from_value::<GroupSettings>(json!({ "ttl_jitter": true })).is_err());

    for (share, ttl) in [(0.0, SECOND), (1.0, SECOND / 500), (1.0, Duration::MAX)] {
        let group = group(share).ttl(ttl);
        group.put(0, &0).await.unwrap();
        assert!(group.get(0).await.unwrap().is_some());
    }
}
