use std::{collections::BTreeSet, time::Duration};

use axum::{Router, body::Body, http::request::Builder};
use tower::ServiceExt;
use tower_singleflight::{Mode, SingleflightLayer, backend::Memory};

pub type Visitor<'a> = &'a dyn Fn(Builder) -> Builder;

pub async fn assert_no_leaks(
    app: impl Fn(SingleflightLayer) -> Router,
    ttl: Duration,
    visitors: &[Visitor<'_>],
    uris: &[&str],
) {
    let layer = || SingleflightLayer::new(Memory::new(), "test").ttl(ttl).stale_while_revalidate(ttl * 10);
    let uncached = app(layer().mode(Mode::Off));
    for first in 0..visitors.len() {
        let cached = app(layer());
        for (cache, pause) in [("cold", Duration::ZERO), ("stale", ttl), ("refreshed", ttl / 2)] {
            tokio::time::sleep(pause).await;
            for visitor in (first..visitors.len()).chain(0..first) {
                for uri in uris {
                    let expected = answer(&uncached, visitors[visitor], uri).await;
                    let actual = answer(&cached, visitors[visitor], uri).await;
                    assert_eq!(actual, expected, "{uri} for visitor {visitor}, with {first} first and a {cache} cache");
                }
            }
        }
    }
}

async fn answer(app: &Router, visitor: Visitor<'_>, uri: &str) -> String {
    let request = visitor(Builder::new().uri(uri)).body(Body::empty()).unwrap();
    let (head, body) = app.clone().oneshot(request).await.unwrap().into_parts();
    let body = axum::body::to_bytes(body, usize::MAX).await.unwrap();
    let compared = head.headers.iter().filter(|(name, _)| !["age", "cache-status", "date"].contains(&name.as_str()));
    let headers: BTreeSet<_> = compared.map(|(name, value)| format!("{name}: {value:?}")).collect();
    format!("{} {headers:?} {body:?}", head.status)
}
