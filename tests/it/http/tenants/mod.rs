//! The recipe of `docs/invalidation.md` that limits a write to its own tenant.

mod recipe;

use axum::{Router, extract::Path, routing};
use http::StatusCode;
use support::log::Log;
use tokio::time::sleep;

use self::recipe::{Tenant, cached};
use super::support::{is_hit, layer, request, secs, send};

#[test]
fn guide_shows_the_recipe() {
    let guide = include_str!("../../../../docs/invalidation.md");
    assert!(guide.contains(include_str!("recipe.rs")), "copy recipe.rs into docs/invalidation.md");
}

/// Fails if a write costs another tenant its hits, if it misses a second host of its own tenant, or if the recipe logs a warning.
#[tokio::test(start_paused = true)]
async fn write_invalidates_only_its_own_tenant() {
    const HOSTS: [&str; 4] = ["a.test", "a.example", "b.test", "c.test"];

    for (status, expected) in [(200, &HOSTS[..2]), (500, &HOSTS[..2]), (403, &[])] {
        let log = Log::install();
        let routes = Router::new()
            .route("/products", routing::get(async || "products"))
            .route("/write/{status}", routing::put(async |Path(status)| StatusCode::from_u16(status).unwrap()));
        let app = cached(routes, layer().ttl(secs(60)));
        let visit = async |method, host: &str, path: &str| {
            let mut request = request(method, path, &[("host", host)], ());
            request.extensions_mut().insert(Tenant(host[..1].into()));
            let response = send(&app, request).await;
            sleep(secs(2)).await;
            response
        };
        for host in HOSTS {
            visit("GET", host, "/products").await;
        }

        visit("PUT", HOSTS[0], &format!("/write/{status}")).await;
        let mut missed = Vec::new();
        for host in HOSTS {
            if !is_hit(&visit("GET", host, "/products").await) {
                missed.push(host);
            }
        }
        assert_eq!(missed, expected, "{status}");
        log.assert(&[]);
    }
}
