//! A custom backend and other code that was written against the release. It must build and pass without a change.

#![allow(deprecated, reason = "programs of the release may use what has been deprecated since")]

mod exhaustive;
mod store;

use std::{
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use axum::{Router, body::Body, http::Request, routing::get};
use bytes::Bytes;
use tokio::time::sleep;
use tower::ServiceExt;
use tower_singleflight::{
    Group, KeyBuilder, Outcome, SingleflightLayer,
    codec::{Codec, CodecError},
    group::{GroupKey, Source},
};

use self::store::Custom;

const MINUTE: Duration = Duration::from_secs(60);

tower_singleflight::backend_contract_tests!(async || (Custom::replicas(), ()));

struct UserId(u64);

impl GroupKey for UserId {
    fn add_to(&self, key: KeyBuilder) -> KeyBuilder {
        key.part(self.0.to_be_bytes())
    }
}

struct Utf8;

impl Codec<String> for Utf8 {
    fn encode(&self, value: &String) -> Result<Bytes, CodecError> {
        Ok(value.clone().into())
    }

    fn decode(&self, payload: Bytes) -> Result<String, CodecError> {
        Ok(String::from_utf8(payload.into())?)
    }
}

/// Fails if the engine needs more of a backend than the required methods of the release.
#[tokio::test(start_paused = true)]
async fn group_coalesces_caches_and_invalidates_on_a_custom_backend() {
    let [a, b] = Custom::replicas().map(|backend| Group::with_codec(backend, "users", Utf8).ttl(MINUTE));
    let run = async |group: &Group<String>, delay: u64, name: &'static str| {
        sleep(Duration::from_secs(delay)).await;
        let work = async move || {
            sleep(Duration::from_secs(10)).await;
            Ok::<_, Infallible>(name.to_owned())
        };
        group.run_with_source(UserId(7), work).await.unwrap()
    };

    let (leader, joiner, follower) = tokio::join!(run(&a, 0, "Ada"), run(&a, 1, "Bob"), run(&b, 1, "Cleo"));
    assert_eq!((&*leader.value, leader.source), ("Ada", Source::Led));
    assert_eq!((&*joiner.value, joiner.source), ("Ada", Source::JoinedHere));
    assert_eq!((&*follower.value, follower.source), ("Ada", Source::JoinedElsewhere));
    assert_eq!(run(&b, 0, "Dan").await.value, "Ada");

    a.invalidate(UserId(7)).await.unwrap();
    assert_eq!(run(&b, 0, "Eve").await.value, "Eve");
    b.put(UserId(7), &"Fay".to_owned()).await.unwrap();
    assert_eq!(a.run_strict(UserId(7), async || Ok::<_, Infallible>(String::new())).await.unwrap(), "Fay");
}

#[tokio::test(start_paused = true)]
async fn layer_coalesces_caches_and_invalidates_on_a_custom_backend() {
    let executions = Arc::new(AtomicU32::new(0));
    let [a, b] = Custom::replicas().map(|backend| {
        let executions = Arc::clone(&executions);
        let page = async move || {
            sleep(Duration::from_secs(1)).await;
            (executions.fetch_add(1, Ordering::Relaxed) + 1).to_string()
        };
        let layer = SingleflightLayer::new(backend, "shop").ttl(MINUTE);
        Router::new().route("/page", get(page).put(async || ())).layer(layer)
    });
    let send = async |app: &Router, method: &str| {
        let request = Request::builder().method(method).uri("/page").body(Body::empty()).unwrap();
        let (head, body) = app.clone().oneshot(request).await.unwrap().into_parts();
        (*head.extensions.get::<Outcome>().unwrap(), axum::body::to_bytes(body, 100).await.unwrap())
    };

    let (one, other) = tokio::join!(send(&a, "GET"), send(&b, "GET"));
    assert_eq!((one.1, other.1), ("1".into(), "1".into()));
    assert!(matches!(send(&b, "GET").await, (Outcome::Hit { .. }, body) if body == "1"));

    send(&a, "PUT").await;
    assert_eq!(send(&b, "GET").await, (Outcome::Led, "2".into()));
}
