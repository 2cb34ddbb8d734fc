//! `hitbox`, with Moka in front of Redis. It has no tags, so a write removes only the key of its own page.

use axum::{
    http::{self, HeaderMap},
    routing::post,
};
use blog::ladder::TTL;
use hitbox::{
    CacheKey, Config, Neutral,
    concurrency::BroadcastConcurrencyManager,
    offload::OffloadManager,
    policy::{ConcurrencyLimit, PolicyConfig},
};
use hitbox_backend::{Backend, Compose, composition::policy::RefillPolicy, format::BincodeFormat};
use hitbox_http::{
    extractors::{Method, path::PathExtractor, query::QueryExtractor},
    predicates::{request, response::StatusCode},
};
use hitbox_moka::MokaBackend;
use hitbox_redis::{ConnectionMode, RedisBackend};

use super::{LOCAL_ENTRIES, REDIS_TIMEOUT, Routes, purge::ALL};

pub fn cache(routes: Routes, url: &str) -> Routes {
    let moka = MokaBackend::builder().max_entries(LOCAL_ENTRIES).value_format(BincodeFormat).build();
    let redis = RedisBackend::builder()
        .connection(ConnectionMode::single(url))
        .connection_timeout(REDIS_TIMEOUT)
        .response_timeout(REDIS_TIMEOUT)
        .retries(0);
    let backend =
        moka.clone().compose(redis.build().unwrap(), OffloadManager::with_defaults()).refill(RefillPolicy::Always);

    let config = Config::builder()
        .request_predicate(request::Method::new_in(Neutral::new(), vec![http::Method::GET]))
        .response_predicate(StatusCode::new(http::StatusCode::OK))
        .extractor(Method::new().path("/{path}*").query("offset".into()).query("topic".into()).query("q".into()))
        .policy(PolicyConfig::builder().ttl(TTL).concurrency(ConcurrencyLimit::MIN).build())
        .build();
    let layer = hitbox_tower::Cache::builder()
        .backend(backend.clone())
        .config(config)
        .concurrency_manager(BroadcastConcurrencyManager::new())
        .build();

    let purge = async move |headers: HeaderMap| {
        for tag in headers["xkey"].to_str().unwrap().split(' ') {
            if tag == ALL {
                moka.cache().invalidate_all();
            } else if let Some(key) = key(tag) {
                backend.remove(&key).await.unwrap();
            }
        }
    };
    routes.layer(layer).route("/purge", post(purge))
}

/// Returns the key that the extractors give the page of an article or of its comments.
fn key(tag: &str) -> Option<CacheKey> {
    let path = match tag.split_once(':')? {
        ("article", slug) => format!("articles/{slug}"),
        ("comments", slug) => format!("articles/{slug}/comments"),
        _ => return None,
    };
    Some(CacheKey::from_slice(&[("method", Some("GET")), ("path", Some(&path))]))
}
