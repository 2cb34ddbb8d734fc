use std::{collections::BTreeSet, time::Duration};

use axum::{Router, body::Body, extract::Request, http::request::Builder};
use tokio::time::sleep;
use tower::ServiceExt;
use tower_singleflight::{Mode, SingleflightLayer, backend::Memory};

pub type Visitor<'a> = &'a dyn Fn(Builder) -> Builder;

/// Caching or buffering a response can change these.
const IGNORED_HEADERS: [&str; 6] = ["age", "cache-status", "content-length", "date", "transfer-encoding", "vary"];

pub async fn assert_no_leaks(
    app: impl Fn(SingleflightLayer) -> Router,
    ttl: Duration,
    visitors: &[Visitor<'_>],
    uris: &[&str],
) {
    let layer = || SingleflightLayer::new(Memory::new(), "test").ttl(ttl).stale_while_revalidate(ttl * 10);
    let uncached = app(layer().mode(Mode::Off));
    let request = |visitor: usize, uri: &str| visitors[visitor](Builder::new().uri(uri)).body(Body::empty()).unwrap();

    for first in 0..visitors.len() {
        let turns = || (first..visitors.len()).chain(0..first);
        let check = async |actual: String, visitor, uri, round: &str| {
            let expected = answer(uncached.clone(), request(visitor, uri)).await;
            assert_eq!(actual, expected, "{uri} for visitor {visitor}, with {first} first and {round}");
        };

        let cached = app(layer());
        for (round, pause) in [("a cold cache", Duration::ZERO), ("a stale cache", ttl), ("a refreshed cache", ttl / 2)]
        {
            sleep(pause).await;
            for visitor in turns() {
                for uri in uris {
                    check(answer(cached.clone(), request(visitor, uri)).await, visitor, uri, round).await;
                }
            }
        }

        // Responses that are never cached are still shared while their handler runs, so delay each handler.
        let slow = app(layer().scope(async |call| {
            sleep(Duration::from_millis(50)).await;
            call.await;
        }));
        for uri in uris {
            let answers: Vec<_> =
                turns().map(|visitor| tokio::spawn(answer(slow.clone(), request(visitor, uri)))).collect();
            for (visitor, actual) in turns().zip(answers) {
                check(actual.await.unwrap(), visitor, uri, "concurrent requests").await;
            }
        }
    }
}

async fn answer(app: Router, mut request: Request) -> String {
    // The bytes of a compressed body depend on the chunks in which it arrives.
    request.headers_mut().remove("accept-encoding");
    let (head, body) = app.oneshot(request).await.unwrap().into_parts();
    let body = axum::body::to_bytes(body, usize::MAX).await.unwrap();
    let compared = head.headers.iter().filter(|(name, _)| !IGNORED_HEADERS.contains(&name.as_str()));
    let headers: BTreeSet<_> = compared.map(|(name, value)| format!("{name}: {value:?}")).collect();
    format!("{} {headers:?} {body:?}", head.status)
}
