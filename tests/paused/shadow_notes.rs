//! The cost of the notes in which replicas in shadow mode tell each other their writes.

use std::time::Duration;

use axum::{Router, body::Body, routing::put};
use http::Request;
use support::{LONG, MS};
use tokio::time::sleep;
use tower::ServiceExt;
use tower_singleflight::{Mode, SingleflightLayer};

use crate::rig::{Endpoint, Server};

/// Fails if each replica reads the notes of all others, or keeps sending a note that says nothing new.
#[tokio::test(start_paused = true)]
async fn idle_replica_sends_few_commands_in_any_fleet() {
    const SECONDS: usize = 10;

    for replicas in [2, 20] {
        let server = Server::start();
        let proxy = server.proxy();
        let mut apps = Vec::new();
        for _ in 0..replicas {
            let layer = SingleflightLayer::new(proxy.connect().await, "notes").ttl(LONG).mode(Mode::Shadow);
            let app = Router::new().route("/item", put(async || ())).layer(layer);
            app.clone().oneshot(Request::put("/item").body(Body::empty()).unwrap()).await.unwrap();
            apps.push(app);
            sleep(50 * MS).await;
        }
        sleep(Duration::from_secs(10)).await;

        let before = (proxy.commands().len(), server.scripts_run());
        sleep(Duration::from_secs(SECONDS as u64)).await;
        let commands = proxy.commands().len() - before.0;
        assert!((1..4).contains(&(commands / replicas / SECONDS)), "{commands} commands of {replicas} replicas");
        assert!(server.scripts_run() - before.1 <= SECONDS / 2);
    }
}
