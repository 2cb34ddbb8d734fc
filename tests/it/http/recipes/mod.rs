//! Short recipes of the guides, under the stress for which each is meant.

#[expect(clippy::redundant_closure_for_method_calls, reason = "the method alone is not general over its lifetime")]
mod long_polls;
mod mutations;
mod products;
mod shed_status;
mod shedding;

use std::future::pending;

use axum::{
    Router,
    error_handling::HandleErrorLayer,
    extract::Path,
    routing::{get as on_get, post},
};
use http::StatusCode;
use tokio::time::{sleep, timeout};
use tower::{limit::GlobalConcurrencyLimitLayer, load_shed::LoadShedLayer};
use tower_singleflight::{BodyKey, CacheTags, Invalidation, SingleflightLayer};

use self::{
    long_polls::for_long_polls, mutations::mutate, products::with_products, shed_status::shed,
    shedding::shedding_limits,
};
use super::support::{
    Calls, app, get, get_with, header, is_hit, is_stale, layer, millis, request, secs, send, send_all, spawn, text,
};

const CDN_HEADER: &str = "CDN-Cache-Control: max-age=300";

/// The settings of `docs/production.md` that these recipes meet.
fn production() -> SingleflightLayer {
    layer().ttl(secs(60)).invalidation(Invalidation::new().everything()).max_executions(20).limit_bypassed(true)
}

#[test]
fn guides_show_the_recipes() {
    for (guide, recipe) in [
        (include_str!("../../../../docs/database.md"), include_str!("long_polls.rs")),
        (include_str!("../../../../docs/database.md"), include_str!("shedding.rs")),
        (include_str!("../../../../docs/layers.md"), include_str!("shed_status.rs")),
        (include_str!("../../../../docs/keys.md"), include_str!("mutations.rs")),
        (include_str!("../../../../docs/invalidation.md"), include_str!("products.rs")),
        (include_str!("../../../../docs/invalidation.md"), CDN_HEADER),
    ] {
        assert!(guide.contains(recipe), "copy this into its guide:\n{recipe}");
    }
}

/// Fails if the long polls of guests or of users take the permits of other reads.
#[tokio::test(start_paused = true)]
async fn long_polls_leave_the_permits_to_other_reads() {
    let layer = production();
    let app = Router::new()
        .route("/poll/{id}", on_get(pending::<()>).layer(for_long_polls(&layer)))
        .route("/page", on_get(async || "page"))
        .layer(layer);
    for id in 0..25 {
        spawn(&app, get(&format!("/poll/{id}")));
        spawn(&app, get_with(&format!("/poll/{id}"), "cookie", "session=ann"));
    }

    sleep(secs(1)).await;
    for request in [get("/page"), get_with("/page", "cookie", "session=ann")] {
        assert!(timeout(secs(1), send(&app, request)).await.is_ok());
    }
}

/// Fails if a burst for one page is refused although it costs one execution, or if an overload is not shed.
#[tokio::test(start_paused = true)]
async fn shedding_refuses_an_overload_and_not_a_burst_for_one_page() {
    let calls = Calls::default();
    let app = app(&production().limits(shedding_limits()), &calls, |_, _| "page");
    let count_refused = async |pages: usize| {
        let responses =
            send_all((0..300).map(|client| (app.clone(), get(&format!("/{pages}/{}", client % pages))))).await;
        responses.iter().filter(|response| response.status() == StatusCode::SERVICE_UNAVAILABLE).count()
    };
    assert_eq!((count_refused(1).await, calls.count()), (0, 1));

    // In 3 s, the 20 permits start three or four rounds of handlers.
    let refused = count_refused(300).await;
    assert!((220..=240).contains(&refused), "{refused}");
    assert_eq!(calls.count(), 1 + 300 - refused);
}

/// Fails if a write that never ran makes the cached pages expire.
#[tokio::test(start_paused = true)]
async fn shed_write_leaves_the_cache_alone() {
    let one_at_a_time = (HandleErrorLayer::new(shed), LoadShedLayer::new(), GlobalConcurrencyLimitLayer::new(1));
    let app = Router::new()
        .route("/import", post(pending::<()>).get(async || "progress").layer(one_at_a_time))
        .route("/page", on_get(async || "page"))
        .layer(production());
    let import = || request("POST", "/import", &[], ());
    send(&app, get("/page")).await;
    spawn(&app, import());
    sleep(secs(1)).await;

    assert_eq!(send(&app, import()).await.status(), StatusCode::TOO_MANY_REQUESTS);
    assert_eq!(send(&app, get("/import")).await.status(), StatusCode::SERVICE_UNAVAILABLE);
    sleep(secs(2)).await;
    assert!(is_hit(&send(&app, get("/page")).await));
}

/// Fails if a query stays outdated after its mutation's client has left, or if an unrelated query is invalidated.
#[tokio::test(start_paused = true)]
async fn graphql_mutation_purges_its_tags_after_its_client_has_left() {
    let layer = layer().ttl(secs(60)).invalidation(Invalidation::none()).body_key(BodyKey::graphql());
    let state = (layer.handle(), Calls::default());
    let execute = async move |body: String| {
        let (cache, version) = state;
        if body.contains("mutation") {
            let version = version.clone();
            let commit = async move {
                version.next();
                sleep(secs(1)).await;
                Ok::<_, ()>(())
            };
            mutate(&cache, &["products"], commit).await.unwrap();
        }
        let tag = if body.contains("products") { "\"products\"" } else { "\"users\"" };
        ([("cache-groups", tag), ("content-type", "application/json")], format!(r#"{{"data":{}}}"#, version.count()))
    };
    let app = Router::new().route("/graphql", post(execute).layer(layer));
    let ask = |query: &str| {
        send(
            &app,
            request("POST", "/graphql", &[("content-type", "application/json")], format!(r#"{{"query":"{query}"}}"#)),
        )
    };
    ask("{products}").await;
    ask("{users}").await;
    assert!(is_hit(&ask("{products}").await));

    assert!(timeout(millis(400), ask("mutation{save}")).await.is_err());
    sleep(millis(1)).await;
    assert_eq!(text(ask("{products}").await).await, r#"{"data":1}"#);
    assert!(is_hit(&ask("{users}").await));
}

/// Fails if the guides are wrong about the headers that keep, replace or disable the two stale windows.
#[tokio::test(start_paused = true)]
async fn header_for_cdns_keeps_both_stale_windows() {
    for (line, is_served_stale) in [
        (CDN_HEADER, true),
        ("Cache-Control: max-age=300", true),
        ("Cache-Control: s-maxage=300", false),
        ("Cache-Control: s-maxage=300, stale-while-revalidate=60, stale-if-error=60", false),
        ("Cache-Control: max-age=300, stale-while-revalidate=1, stale-if-error=1", false),
        ("Cache-Control: max-age=0", false),
    ] {
        let (name, value) = line.split_once(": ").unwrap();
        for layer in [layer().stale_while_revalidate(secs(60)), layer().stale_if_error(secs(60))] {
            let respond = move |_: &_, call| if call == 1 { Ok([(name, value)]) } else { Err(StatusCode::BAD_GATEWAY) };
            let app = app(&layer.ttl(secs(10)), &Calls::default(), respond);
            assert_eq!(header(&send(&app, get("/page")).await, name), Some(value));

            sleep(secs(30)).await;
            assert_eq!(is_stale(&send(&app, get("/page")).await), is_served_stale, "{line}");
        }
    }
}

/// Fails if a write that fails or is dropped misses its own page, a late commit included, or reaches another one.
#[tokio::test(start_paused = true)]
async fn product_write_reaches_only_its_tag_whatever_becomes_of_it() {
    async fn save(_: u64, text: String) -> std::io::Result<()> {
        match &*text {
            "fails" => Err(std::io::Error::other("reset")),
            "hangs" => pending().await,
            _ => Ok(()),
        }
    }

    for text in ["saves", "fails", "hangs"] {
        let page = async |Path(id): Path<u64>| (CacheTags::new([format!("product:{id}")]), "page");
        let app = with_products(Router::new().route("/{id}", on_get(page)), layer().ttl(secs(600)), save);
        let hits = async || [is_hit(&send(&app, get("/7")).await), is_hit(&send(&app, get("/8")).await)];
        hits().await;

        let _ = timeout(secs(1), send(&app, request("PUT", "/products/7", &[], text))).await;
        for _ in 0..2 {
            sleep(secs(10)).await;
            hits().await;
        }
        sleep(secs(30)).await;
        assert_eq!(hits().await, [text == "saves", true], "{text}");
    }
}
