//! The recipe of `docs/invalidation.md` that limits a write to its own tenant.

mod recipe;

use axum::{Router, extract::Path, routing};
use http::StatusCode;
use support::log::Log;
use tokio::time::sleep;
use tower_singleflight::{BodyKey, CacheTags, PurgeTags};

use self::recipe::{Tenant, cached, tenant_tag};
use super::support::{is_hit, layer, request, secs, send, text};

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
        let app = cached(layer().ttl(secs(60)), |_| routes);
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

        text(visit("PUT", HOSTS[0], &format!("/write/{status}")).await).await;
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

/// Fails if the pages of a clone lack the tenant's tag, if a search counts as a write, or if the recipe displaces a route's own tags.
#[tokio::test(start_paused = true)]
async fn write_reaches_the_clones_of_its_tenant_beside_other_tags() {
    const PAGES: [&str; 5] = ["GET /plain", "GET /list", "POST /search", "GET /tagged", "GET /closure"];

    let log = Log::install();
    let app = cached(layer().ttl(secs(60)), |layer| {
        let own_tags =
            layer.clone().tags(|request, _| tenant_tag(&request.extensions).into_iter().chain(["prices".into()]));
        Router::new()
            .route("/plain", routing::get(async || "page"))
            .route("/list", routing::get(async || "page").layer(layer.clone().ttl(secs(600))).post(async || ()))
            .route("/search", routing::post(async || "page").layer(layer.clone().body_key(BodyKey::digest())))
            .route("/tagged", routing::get(async || (CacheTags::new(["prices"]), "page")))
            .route("/closure", routing::get(async || "page").layer(own_tags))
            .route("/prices", routing::put(async || PurgeTags::new(["prices"])))
    });
    let visit = async |host: &str, line: &str| {
        let (method, path) = line.split_once(' ').unwrap();
        let mut request = request(method, path, &[("host", host)], if method == "POST" { "tea" } else { "" });
        request.extensions_mut().insert(Tenant(host.into()));
        send(&app, request).await
    };
    let missed = async |host| {
        let mut missed = Vec::new();
        for page in PAGES {
            if !is_hit(&visit(host, page).await) {
                missed.push(page);
            }
        }
        missed
    };
    assert_eq!([missed("a.test").await, missed("b.test").await], [PAGES; 2]);

    for (write, of_other_tenant) in [("POST /list", &[][..]), ("PUT /prices", &PAGES[3..])] {
        assert_eq!(missed("a.test").await, [""; 0]);
        text(visit("a.test", write).await).await;
        assert_eq!(missed("a.test").await, PAGES, "{write}");
        assert_eq!(missed("b.test").await, of_other_tenant, "{write}");
    }
    log.assert(&[]);
}
