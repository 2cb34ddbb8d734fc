//! What the other contenders leave to the application: sending the tags of a write to the caches of all replicas.

use std::sync::{Arc, OnceLock};

use axum::{
    extract::{Request, State},
    middleware::{Next, from_fn_with_state},
    response::Response,
};
use reqwest::Client;
use tokio::time::sleep;
use tower_singleflight::PurgeTags;

use super::{Routes, SETTLE};
use crate::load::http_client;

/// The tag of all pages.
pub const ALL: &str = "all";

#[derive(Clone)]
pub struct Peers {
    http: Client,
    addresses: Arc<OnceLock<[String; 2]>>,
}

impl Peers {
    pub fn new() -> Self {
        Self { http: http_client(), addresses: Arc::default() }
    }

    pub fn set(&self, addresses: &str) {
        let (first, second) = addresses.split_once(' ').unwrap();
        self.addresses.set([first.into(), second.into()]).unwrap();
    }

    pub fn purge_after_writes(&self, routes: Routes) -> Routes {
        routes.layer(from_fn_with_state(
            self.clone(),
            async |State(peers): State<Self>, request: Request, next: Next| {
                if request.method().is_safe() {
                    return next.run(request).await;
                }
                // In a task, so that a write whose client leaves is still purged.
                tokio::spawn(peers.write(request, next)).await.unwrap()
            },
        ))
    }

    async fn write(self, request: Request, next: Next) -> Response {
        let response = next.run(request).await;
        if let Some(tags) = response.extensions().get::<PurgeTags>() {
            let tags = tags.iter().collect::<Vec<_>>().join(" ");
            self.purge(&tags).await;
            // Again, because a page that was being read during the write, or is refilled from the standby, would stay old for its TTL.
            tokio::spawn(async move {
                sleep(SETTLE).await;
                self.purge(&tags).await;
            });
        }
        response
    }

    async fn purge(&self, tags: &str) {
        if let Err(error) = broadcast(&self.http, self.addresses.get().unwrap(), tags).await {
            eprintln!("a purge has failed: {error}");
        }
    }
}

/// Purges tags, which are separated by spaces.
pub async fn broadcast(http: &Client, [first, second]: &[String; 2], tags: &str) -> reqwest::Result<()> {
    let purge = async |address| {
        http.post(format!("http://{address}/purge")).header("xkey", tags).send().await?.error_for_status()
    };
    let (first, second) = tokio::join!(purge(first), purge(second));
    first.and(second).map(drop)
}
