//! This crate as the README shows it: a TTL, and no other setting.

use axum::middleware::map_response;
use blog::ladder::{TTL, without_tags};
use tower_singleflight::{SingleflightLayer, backend::Redis};

use super::Routes;

pub async fn cache(routes: Routes, url: &str) -> Routes {
    let redis = Redis::connect(url, "blog").await.unwrap();
    routes.layer(map_response(without_tags)).layer(SingleflightLayer::new(redis, "pages").ttl(TTL))
}
