//! A cache that saves next to nothing names the main cause, and one that works says nothing.

use axum::{
    Router,
    extract::{Path, Request},
    http::{HeaderMap, StatusCode, Uri},
    routing::{get as route, post},
};
use support::log::Log;
use tokio::time::sleep;
use tower_singleflight::{HttpCaching, Identity, Invalidation, Mode, SingleflightLayer, backend::Memory};

use crate::{
    http::support::{get, get_with, millis, request, secs, send, text},
    shadow::page_data,
};

fn site(layer: SingleflightLayer) -> Router {
    let admin = async |headers: HeaderMap| headers.get("cookie").map(|_| "report").ok_or(StatusCode::FORBIDDEN);
    let public = layer.clone().identity(Identity::new().ignore_header("cookie"));
    Router::new()
        .route("/pages/{id}", route(async |Path(id): Path<String>| id))
        .route("/public", route(async || "public").layer(public))
        .route("/search", route(async |uri: Uri| uri.to_string()))
        .route("/menu", route(async |headers: HeaderMap| format!("{:?}", headers.get("cookie"))))
        .route("/admin", route(admin))
        .route("/with/{name}/{value}", route(async |Path(header): Path<(String, String)>| ([header], "page")))
        .route("/views", post(async || ()))
        .fallback(async || "any")
        .layer(layer)
}

/// Sends 20 requests a second for a minute, reads to one replica and writes to another. Returns the warning, which is the same in
/// both modes and on the live page.
async fn warning(
    configure: impl Fn(SingleflightLayer) -> SingleflightLayer,
    traffic: impl Fn(usize) -> Request,
) -> Option<String> {
    let log = Log::install();
    let mut warnings = Vec::new();
    for mode in [Mode::On, Mode::Shadow] {
        let memory = Memory::new();
        let [reader, writer] = [memory.replica(), memory.replica()]
            .map(|memory| site(configure(SingleflightLayer::new(memory, "shop").ttl(secs(600)).mode(mode))));
        for request in (0..1200).map(&traffic) {
            text(send(if request.method().is_safe() { &reader } else { &writer }, request).await).await;
            sleep(millis(50)).await;
        }

        let mut lines = log.take();
        assert!(!lines.concat().contains("s3cret"));
        lines.retain(|line| line.contains("WARN") && !line.contains("matches no route"));
        assert!(lines.len() <= 1, "{mode}: {lines:#?}");
        assert_eq!(page_data(&memory).await["waste"]["shop"].is_string(), !lines.is_empty());
        warnings.push(lines.pop());
    }

    let without_numbers = |line: &Option<String>| line.as_ref().map(|line| line.replace(char::is_numeric, ""));
    assert_eq!(without_numbers(&warnings[0]), without_numbers(&warnings[1]));
    warnings.swap_remove(0)
}

fn signed_in(path: &str, number: usize) -> Request {
    get_with(path, "cookie", &format!("sid=s3cret{number}"))
}

/// Fails if a replica without writes cannot name them, or if invented routes displace the frequent one.
#[tokio::test(start_paused = true)]
async fn write_that_empties_the_cache_is_named_with_its_count() {
    let traffic = |number: usize| match number % 4 {
        0 => request("POST", "/views", &[], ""),
        1 => request(
            "POST",
            &format!("/{}", String::from_iter(number.to_string().bytes().map(|digit| char::from(digit + 49)))),
            &[],
            "",
        ),
        _ => get(&format!("/pages/{}", number % 5)),
    };
    let line = warning(|layer| layer.invalidation(Invalidation::new().everything()), traffic).await.unwrap();
    assert!(line.contains("`everything()`: \"POST /views\" (5") && line.contains("`Invalidation::route`"), "{line}");
    assert!(line.len() < 1000);

    let mended = Invalidation::new().everything().route("POST /views", [""; 0]);
    assert_eq!(warning(|layer| layer.invalidation(mended.clone()), |number| traffic(2 * number)).await, None);
}

/// Fails if a cookie is offered that selects the response, or that may be a session.
#[tokio::test(start_paused = true)]
async fn cookie_is_offered_only_if_responses_do_not_depend_on_it() {
    for (path, name, is_offered) in
        [("/pages/1", "_ga", true), ("/menu", "_ga", false), ("/admin", "sid", false), ("/pages/1", "_game", false)]
    {
        let traffic = |number| get_with(path, "cookie", &format!("{name}=s3cret{number}"));
        let line = warning(|layer| layer.max_executions(4).limit_bypassed(is_offered), traffic).await.unwrap();
        assert!(line.contains(&format!("bypass it with the cookie {name:?}")) && line.contains("`Identity"), "{line}");
        assert_eq!(line.contains("ignore_cookies"), is_offered, "{line}");
    }
}

#[tokio::test(start_paused = true)]
async fn personal_route_does_not_hide_the_write() {
    let traffic = |number: usize| match number % 5 {
        0 => request("POST", "/views", &[], ""),
        1 => get("/pages/1"),
        _ => signed_in("/menu", number),
    };
    assert!(
        warning(|layer| layer.invalidation(Invalidation::new().everything()), traffic)
            .await
            .unwrap()
            .contains("POST /views")
    );
}

/// Fails if a layer that has worked stays silent when a proxy begins to add a header.
#[tokio::test(start_paused = true)]
async fn new_header_of_a_mesh_is_named() {
    let traffic = |number| if number < 300 { get("/pages/1") } else { get_with("/pages/1", "l5d-client-id", "s3cret") };
    assert!(warning(|layer| layer, traffic).await.unwrap().contains("the header \"l5d-client-id\""));
}

#[tokio::test(start_paused = true)]
async fn response_header_that_forbids_storing_is_named() {
    for (header, expected) in [
        ("cache-control/no-store", "`Cache-Control: no-store`"),
        ("cache-control/max-age=5,private", "`Cache-Control: private`"),
        ("cache-control/no-cache", "`Cache-Control: no-cache`"),
        ("cache-control/max-age=0", "no lifetime"),
        ("set-cookie/sid=s3cret", "header \"set-cookie\""),
    ] {
        let line =
            warning(|layer| layer.http_caching(HttpCaching::new()), |_| get(&format!("/with/{header}"))).await.unwrap();
        assert!(line.contains("\"/with/{name}/{value}\"") && line.contains(expected), "{line}");
    }
}

#[tokio::test(start_paused = true)]
async fn unique_input_is_offered_only_if_responses_do_not_depend_on_it() {
    let busting = |number| get(&format!("/pages/{}?page={}&t=s3cret{number}", number % 5, number % 3));
    let line = warning(|layer| layer, busting).await.unwrap();
    assert!(line.contains("set `RequestKey::ignore_query([\"t\"])` on"), "{line}");
    assert_eq!(warning(|layer| layer.key(|key| key.ignore_query(["t"])), busting).await, None);

    let line = warning(|layer| layer, |number| get(&format!("/search?q=s3cret{number}"))).await.unwrap();
    assert!(line.contains("the query parameter \"q\"") && !line.contains("ignore"), "{line}");

    let line =
        warning(|layer| layer, |number| get_with("/pages/1", "correlation_id", &number.to_string())).await.unwrap();
    assert!(line.contains("ignore_forwarded([\"correlation_id\"])"), "{line}");
}

#[tokio::test(start_paused = true)]
async fn personal_routes_beside_public_ones_are_no_warning() {
    for personal in ["/menu", "/admin"] {
        let traffic = |number| signed_in(if number % 15 == 0 { "/public" } else { personal }, number);
        assert_eq!(warning(|layer| layer, traffic).await, None);
    }
    let few_visitors = |number| if number % 15 == 0 { get("/menu") } else { signed_in("/menu", number) };
    assert_eq!(warning(|layer| layer, few_visitors).await, None);
}

#[tokio::test(start_paused = true)]
async fn coalescing_layer_and_crawler_are_no_warning() {
    assert_eq!(warning(|layer| layer.ttl(secs(0)), |number| signed_in("/menu", number)).await, None);
    assert_eq!(warning(|layer| layer, |number| get(&format!("/pages/{number}?lang={number}"))).await, None);
}

/// Fails if following the warning would publish a page that is the same for everybody who may read it.
#[tokio::test(start_paused = true)]
async fn advice_to_ignore_an_input_names_its_condition() {
    let traffic: [fn(usize) -> Request; 3] = [
        |number| signed_in("/admin", number),
        |number| get_with("/pages/1", "cookie", &format!("_ga={number}")),
        |number| get(&format!("/pages/1?t={number}")),
    ];
    for traffic in traffic {
        let line = warning(|layer| layer, traffic).await.unwrap();
        assert!(line.contains("must check no permission") && line.contains("`Group`"), "{line}");
    }
}

/// Fails if the signature of a link is offered because all valid links lead to the same file.
#[tokio::test(start_paused = true)]
async fn credential_in_the_query_is_never_offered() {
    for name in ["access_token", "X-Amz-Signature", "sig"] {
        let line = warning(|layer| layer, |number| get(&format!("/pages/1?{name}=s3cret{number}"))).await.unwrap();
        assert!(line.contains(name) && !line.contains("ignore"), "{line}");
    }
}
