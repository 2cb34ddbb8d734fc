//! The memory that cached responses need in Redis.

use std::time::Duration;

use axum::{Router, body::Body, extract::Path, http::Request, routing::get};
use tower::ServiceExt;
use tower_singleflight::SingleflightLayer;

use crate::support::{PATIENCE, Server, calls::noise, patient};

const RESPONSES: usize = 1000;

/// The names, the headers, and the states of a key and its URI, all with their share of the hash tables of Redis.
const OVERHEAD: usize = 1050;

async fn used_memory(server: &Server) -> usize {
    let info = server.run::<String>(&["INFO", "memory"]).await;
    let used = info.lines().find_map(|line| line.strip_prefix("used_memory:")).expect("INFO contains it");
    used.trim().parse().expect("a number")
}

/// Fails if a response needs much more memory than its body. `--nocapture` shows the figures.
#[tokio::test]
async fn response_needs_little_more_memory_than_its_body() {
    let server = Server::start();
    let redis = patient("memory").connect(&server.url()).await.unwrap();
    let singleflight = SingleflightLayer::new(redis.clone(), "pages").ttl(Duration::from_secs(600));
    let page = async |Path((bytes, _)): Path<(usize, usize)>| noise(bytes);
    let app = Router::new().route("/{bytes}/{page}", get(page)).layer(singleflight);
    let request = async |bytes, page| {
        let request = Request::get(format!("/{bytes}/{page}")).body(Body::empty()).unwrap();
        let response = app.clone().oneshot(request).await.unwrap();
        axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
    };
    request(0, 0).await;

    println!("bytes of a body | bytes in Redis");
    for bytes in [100, 1000, 10_000] {
        redis.drain(PATIENCE).await;
        let before = used_memory(&server).await;
        for page in 0..RESPONSES {
            request(bytes, page).await;
        }
        redis.drain(PATIENCE).await;
        let each = (used_memory(&server).await - before) / RESPONSES;
        println!("{bytes:>15} | {each:>14}");
        // The allocator of Redis rounds sizes up by a quarter at most.
        assert!(each > bytes && each < bytes * 5 / 4 + OVERHEAD, "{bytes} bytes need {each} bytes");
    }
}
