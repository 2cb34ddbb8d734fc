//! Short forms of backend operations.

use std::time::Duration;

use bytes::Bytes;
pub use support::{LONG, PATIENCE, noise};
use tokio::time::{Instant, sleep, timeout};
use tower_singleflight::{
    Key,
    backend::{Backend, BackendError, Begin, Begun, Fence, Found, Lifetimes, Notice, Owner, Record, Tags, Watch},
};

pub fn key(name: &str) -> Key {
    Key::builder("live").part(name).finish()
}

/// Returns the arguments of `begin` for this owner, with a long lease.
pub fn begin(owner: u128) -> Begin {
    Begin { owner: Owner(owner), lease: LONG, followed: Fence::NONE, refreshes: Fence::NONE, expects_record: true }
}

/// Returns a record that is fresh for this long, and then expires.
pub fn record(payload: impl Into<Bytes>, fresh: Duration) -> Record {
    Record {
        lifetimes: Lifetimes { fresh, ..Lifetimes::default() },
        cost: Duration::ZERO,
        trace: None,
        tags: Tags::default(),
        payload: payload.into(),
    }
}

pub async fn lead(backend: &impl Backend, key: &Key, owner: u128) -> (Fence, Watch) {
    match backend.begin(key, begin(owner)).await.unwrap() {
        Begun::Lead { fence, watch, .. } => (fence, watch),
        other => panic!("expected to lead, got {other:?}"),
    }
}

pub async fn follow(backend: &impl Backend, key: &Key, owner: u128) -> (Fence, Watch) {
    match backend.begin(key, begin(owner)).await.unwrap() {
        Begun::Follow { fence, watch, .. } => (fence, watch),
        other => panic!("expected to follow, got {other:?}"),
    }
}

pub async fn hit(backend: &impl Backend, key: &Key) -> Found {
    match backend.begin(key, begin(u128::MAX)).await.unwrap() {
        Begun::Hit(found) => found,
        other => panic!("expected a hit, got {other:?}"),
    }
}

pub async fn next_notice(watch: &mut Watch) -> Notice {
    timeout(PATIENCE, watch.next()).await.expect("no message arrived")
}

/// Repeats an operation until it succeeds.
pub async fn until_ok<T>(mut operation: impl AsyncFnMut() -> Result<T, BackendError>) -> T {
    let start = Instant::now();
    loop {
        match operation().await {
            Ok(value) => return value,
            Err(error) if start.elapsed() > PATIENCE => panic!("still fails: {error}"),
            Err(_) => sleep(Duration::from_millis(10)).await,
        }
    }
}
