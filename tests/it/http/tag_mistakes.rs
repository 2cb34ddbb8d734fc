//! Tags that cannot do what their author meant are named in the log, once.

use std::convert::Infallible;

use axum::{
    Router,
    routing::{any, get as on_get},
};
use support::log::Log;
use tower_singleflight::{
    BodyKey, CacheTags, Group, Invalidation, Mode, PurgeTags, SingleflightLayer, TagHeader, backend::Memory,
    codec::Postcard,
};

use super::support::{get, is_hit, request, secs, send, text};

fn layer() -> SingleflightLayer {
    SingleflightLayer::new(Memory::new(), "shop").ttl(secs(60)).invalidation(Invalidation::new().everything())
}

fn approving(tags: &'static [&'static str]) -> Router {
    Router::new().route("/approve/{id}", any(async move || PurgeTags::new(tags)))
}

/// Fails if a way for a read to reach its handler ignores `PurgeTags` in silence, or if the log shows a token.
#[tokio::test(start_paused = true)]
async fn purge_tags_on_a_read_are_named_once() {
    let log = Log::install();
    let routes = || approving(&["order:7"]);
    let user = &[("authorization", "Bearer secret")][..];
    for (app, method, headers) in [
        (routes().layer(layer()), "GET", &[][..]),
        (routes().layer(layer()), "HEAD", &[]),
        (routes().layer(layer()), "GET", user),
        (routes().layer(layer().mode(Mode::Shadow)), "GET", &[]),
        (routes().layer(layer().body_key(BodyKey::digest())), "POST", &[]),
        (routes().layer(layer().body_key(BodyKey::digest())), "POST", user),
    ] {
        for id in ["secret-1", "secret-2"] {
            let body = if method == "POST" { "query" } else { "" };
            text(send(&app, request(method, &format!("/approve/{id}"), headers, body)).await).await;
        }
        let lines = log.take();
        let warnings: Vec<_> = lines.iter().filter(|line| line.contains("WARN")).collect();
        let [warning] = &warnings[..] else { panic!("{method} {headers:?}: {lines:?}") };
        assert!(["`PurgeTags`", "\"/approve/{id}\"", "`Handle::purge_tags`"].iter().all(|part| warning.contains(part)));
        assert!(!warning.contains("secret"));
    }
}

/// Fails if a write, or a read without a tag to purge, causes a warning.
#[tokio::test(start_paused = true)]
async fn purge_tags_that_work_or_are_empty_leave_the_log_quiet() {
    let log = Log::install();
    let outer = layer();
    let inner = outer.clone().invalidation(Invalidation::none());
    for (app, method) in [
        (approving(&["order:7"]).layer(layer()), "POST"),
        (approving(&["order:7"]).layer(inner).layer(outer), "POST"),
        (approving(&[]).layer(layer()), "GET"),
    ] {
        send(&app, request(method, "/approve/7", &[], "")).await;
        log.assert(&[]);
    }
}

/// Returns a site whose page has these tags, and reads a value with the tags "product:7" and "catalog" in this way.
fn with_group(call: &'static str, tags: &'static [&'static str]) -> Router {
    let products = Group::<u8>::with_codec(Memory::new(), "products", Postcard).ttl(secs(60));
    let products = products.tags(|id| [format!("product:{id}"), "catalog".into()]);
    let page = async move || {
        products.put(7_u64, &7).await.unwrap();
        match call {
            "hit" => drop(products.run(7_u64, async || Ok::<_, Infallible>(7)).await),
            "miss" => drop(products.run(8_u64, async || Ok::<_, Infallible>(7)).await),
            "many" => drop(products.run_many([7_u64], async |_| Ok::<_, Infallible>([])).await),
            "get" => drop(products.get(7_u64).await),
            _ => {}
        }
        (CacheTags::new(tags), "page")
    };
    Router::new().route("/products/{id}", on_get(page))
}

/// Fails if a purge of the value's tag would leave the page outdated in silence, or if a correct page causes a warning.
#[tokio::test(start_paused = true)]
async fn page_without_the_tag_of_its_group_value_is_named_once() {
    let log = Log::install();
    for (call, tags, ttl, is_named) in [
        ("hit", &[][..], 60, true),
        ("miss", &[], 60, true),
        ("many", &[], 60, true),
        ("get", &["catalog"], 60, true),
        ("hit", &["catalog", "product:7", "menu"], 60, false),
        ("hit", &[], 0, false),
        ("none", &[], 60, false),
    ] {
        let app = with_group(call, tags).layer(layer().ttl(secs(ttl)));
        for id in 1..3 {
            text(send(&app, get(&format!("/products/{id}"))).await).await;
        }
        let warning: &[&str] = &["\"/products/{id}\"", "`Group` \"products\"", "`CacheTags`"];
        log.assert(is_named.then_some(warning).as_slice());
    }
}

/// Fails if a list as another language prints it misses its page or is not logged once, or if a documented form is logged.
#[tokio::test(start_paused = true)]
async fn foreign_list_purges_and_is_named_once() {
    let log = Log::install();
    let of_page: &[_] = &["WARN", r#""cache-groups""#, r#"`"items", "product:7"`"#];
    let of_write: &[_] = &["WARN", r#""cache-group-invalidation""#];
    for (groups, purged, warnings) in [
        ("[items, product:7]", "[product:7]", &[of_page, of_write][..]),
        ("[items product:7]", r#""product:7""#, &[of_page]),
        ("items, product:7", "{product:7,cart}", &[of_write]),
        (r#"{"items", "product:7"}"#, "('product:7',)", &[of_page]),
        ("ArraySeq(product:7, cart)", "List(product:7)", &[of_page, of_write]),
        ("[items, product:7], extra", "[cart], [product:7]", &[of_page, of_write]),
        (r#"["items", "product:7"]"#, "product:7, ids[]", &[]),
        (r#""[draft]", "a)""#, r#"["[draft]"]"#, &[]),
    ] {
        let app = Router::new()
            .route("/page", on_get(async move || [("cache-groups", groups)]))
            .fallback(async move || [("cache-group-invalidation", purged)])
            .layer(layer().invalidation(Invalidation::new().own_uri()));

        for _ in 0..3 {
            assert!(!is_hit(&send(&app, get("/page")).await), "{groups} {purged}");
            assert!(is_hit(&send(&app, get("/page")).await), "{groups}");
            send(&app, request("PUT", "/write", &[], "")).await;
        }
        log.assert(warnings);
    }
}

/// Fails if the brackets in a CDN's header silently become a part of its tags.
#[tokio::test(start_paused = true)]
async fn foreign_list_in_a_tag_header_is_named() {
    let log = Log::install();
    for (header, line, form) in [
        (TagHeader::surrogate_key(), ("surrogate-key", "[a b]"), "`items product:7`"),
        (TagHeader::cache_tag(), ("cache-tag", r#"["a","b"]"#), "`items, product:7`"),
    ] {
        send(&Router::new().fallback(async move || [line]).layer(layer().tag_header(header)), get("/")).await;
        log.assert(&[&["WARN", line.0, form]]);
    }
}
