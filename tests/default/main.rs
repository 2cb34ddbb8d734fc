//! The programs that a new user writes first, with the default features. Most of them are frozen in `tests/compat/frozen/default`.
//!
//! The test below replaces its frozen twin, in which a slow connection can arrive after the work has ended.

use std::{
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use axum::{Router, extract::Request, http::HeaderMap, routing::get};
use reqwest::Client;
use tokio::{net::TcpListener, sync::watch, task::JoinSet, time::sleep};
use tower::util::MapRequestLayer;
use tower_singleflight::{Identity, SingleflightLayer, backend::Memory};

/// 20 tabs of one user are one execution, and two users never share a response.
#[tokio::test]
async fn users_share_only_with_themselves() {
    static EXECUTIONS: AtomicUsize = AtomicUsize::new(0);
    let per_user = Identity::new().partition_by(|request| request.headers.get("authorization").cloned());
    let layer = SingleflightLayer::new(Memory::new(), "profile").identity(per_user);
    // Nothing is cached, so the work must last until all tabs have arrived.
    let (arrivals, arrived) = watch::channel(0);
    let count = MapRequestLayer::new(move |request: Request| {
        arrivals.send_modify(|tabs| *tabs += 1);
        request
    });
    let profile = async move |headers: HeaderMap| {
        arrived.clone().wait_for(|tabs| *tabs == 40).await.unwrap();
        EXECUTIONS.fetch_add(1, Relaxed);
        sleep(Duration::from_millis(100)).await;
        headers["authorization"].to_str().unwrap().to_owned()
    };

    let app = Router::new().route("/me", get(profile)).layer(layer).layer(count).with_state(());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://localhost:{}/me", listener.local_addr().unwrap().port());
    tokio::spawn(async move { axum::serve(listener, app).await });

    let client = Client::new();
    let mut tabs = JoinSet::new();
    for token in ["Bearer ada", "Bearer bob"].repeat(20) {
        let request = client.get(&url).header("authorization", token);
        tabs.spawn(async move { assert_eq!(request.send().await.unwrap().text().await.unwrap(), token) });
    }
    tabs.join_all().await;
    assert_eq!(EXECUTIONS.load(Relaxed), 2);
}
