//! What a cache in front of the layer learns about a copy that a write has expired or made provisional, and what can renew that copy.

use std::{
    sync::{Arc, Mutex},
    time::SystemTime,
};

use axum::{
    Router,
    body::Body,
    extract::Request,
    middleware::map_response,
    response::{AppendHeaders, IntoResponse, Response},
};
use http::{HeaderValue, Method, StatusCode};
use tokio::time::sleep;
use tower_singleflight::{CacheTags, HttpCaching, Invalidation, PurgeTags, SingleflightLayer};

use super::support::{
    BodyEnd, Calls, fleet, get, get_with, head, header, is_joined, millis, request, secs, send, send_all, slow_body,
    spawn, text,
};

/// A write to the first page reaches the others by a rule and by a tag.
const PAGES: [&str; 3] = ["/item", "/list", "/tagged"];

const DATE: (&str, &str) = ("last-modified", "Sun, 06 Nov 1994 08:49:37 GMT");
const STRONG: (&str, &str) = ("etag", "\"a\"");

#[derive(Default)]
struct Origin {
    version: usize,
    is_down: bool,
    is_slow_body: bool,
    confirmed: usize,
}

struct Site {
    apps: [Router; 2],
    origin: Arc<Mutex<Origin>>,
}

impl Site {
    /// The `validator` is the same for all versions, and the origin confirms it.
    fn new(validator: (&'static str, &'static str), set: impl Fn(SingleflightLayer) -> SingleflightLayer) -> Self {
        let origin = Arc::<Mutex<Origin>>::default();
        let state = Arc::clone(&origin);
        let respond = move |request: &Request, _| {
            let mut origin = state.lock().unwrap();
            let headers = [("cache-control", "max-age=600"), ("cdn-cache-control", "max-age=600"), validator];
            let tags = CacheTags::new((request.uri() == "/tagged").then_some("item"));
            if request.method() == Method::PUT {
                PurgeTags::new(["item"]).into_response()
            } else if origin.is_down {
                StatusCode::SERVICE_UNAVAILABLE.into_response()
            } else if request.headers().keys().any(|name| name.as_str().starts_with("if-")) {
                origin.confirmed += 1;
                StatusCode::NOT_MODIFIED.into_response()
            } else if origin.is_slow_body {
                (AppendHeaders(headers), tags, slow_body(&["a", "b", "c"], BodyEnd::Complete)).into_response()
            } else {
                (AppendHeaders(headers), tags, format!("v{}", origin.version)).into_response()
            }
        };
        let configure = |layer: SingleflightLayer| set(layer.ttl(secs(600)).cache_status(true).invalidation(rules()));
        Self { apps: fleet(configure, &Calls::default(), respond), origin }
    }

    async fn write(&self) {
        send(&self.apps[1], request("PUT", "/item", &[], Body::empty())).await;
    }

    async fn read(&self, page: &str) -> Response {
        send(&self.apps[0], get(page)).await
    }

    /// Returns the responses of a leader, and of a follower on each replica.
    async fn flight(&self, page: &str) -> Vec<Response> {
        send_all([0, 0, 1].map(|replica| (self.apps[replica].clone(), get(page)))).await
    }
}

fn rules() -> Invalidation {
    Invalidation::new().route("/item", ["/list"])
}

#[track_caller]
fn assert_max_age(response: &Response, seconds: u64) {
    for name in ["cache-control", "cdn-cache-control"] {
        assert_eq!(header(response, name), Some(&*format!("max-age={seconds}")), "{response:?}");
    }
    assert!(header(response, "age").is_none_or(|age| age.parse::<u64>().unwrap() < seconds), "{response:?}");
}

/// Fails if any kind of request receives a provisional page with the handler's lifetime, or a later page without it.
#[tokio::test(start_paused = true)]
async fn provisional_page_is_fresh_downstream_only_as_long_as_here() {
    for page in PAGES {
        let site = Site::new(STRONG, |layer| layer.settle(secs(10)));
        assert_max_age(&site.read(page).await, 600);
        site.write().await;
        sleep(secs(4)).await;

        site.flight(page).await.iter().for_each(|response| assert_max_age(response, 4));
        sleep(secs(1)).await;
        for request in
            [get(page), head(page), get_with(page, "range", "bytes=0-0"), get_with(page, "if-none-match", STRONG.1)]
        {
            let hit = send(&site.apps[1], request).await;
            assert_max_age(&hit, 3);
            assert_eq!(header(&hit, "cache-status"), Some("test; hit; ttl=3"));
        }

        sleep(secs(10)).await;
        site.flight(page).await.iter().for_each(|response| assert_max_age(response, 600));
        assert_max_age(&site.read(page).await, 600);
    }
}

/// Fails if a page escapes the limit because the layer's own TTL is shorter than the age of the write.
#[tokio::test(start_paused = true)]
async fn page_in_a_window_is_limited_despite_a_short_ttl() {
    let site = Site::new(STRONG, |layer| layer.ttl(millis(1500)).settle(secs(10)));
    assert_max_age(&site.read("/item").await, 600);
    site.write().await;
    sleep(secs(4)).await;
    assert_max_age(&site.read("/item").await, 1);
}

#[tokio::test(start_paused = true)]
async fn provisional_stream_lasts_a_second_downstream() {
    for page in PAGES {
        let site = Site::new(STRONG, |layer| layer.settle(secs(10)).stream_followers(true));
        site.origin.lock().unwrap().is_slow_body = true;
        site.write().await;

        let responses = site.flight(page).await;
        assert_eq!(responses.iter().filter(|response| is_joined(response)).count(), 2);
        responses.iter().for_each(|response| assert_max_age(response, 1));
    }
}

/// Fails if an expired page keeps its lifetime or cannot be stored, in its stale window or after it was stored again in place of an error.
#[tokio::test(start_paused = true)]
async fn expired_page_lasts_a_second_downstream() {
    for (page, window) in PAGES.into_iter().flat_map(|page| [(page, 0), (page, 60)]) {
        let site = Site::new(STRONG, |layer| {
            layer.stale_while_revalidate(secs(window)).stale_if_error(secs(60)).invalidation(rules().expiring())
        });
        site.read(page).await;
        site.write().await;
        site.origin.lock().unwrap().is_down = true;

        for _ in 0..20 {
            sleep(millis(300)).await;
            for response in site.flight(page).await {
                assert_max_age(&response, 1);
                assert!(is_joined(&response) || header(&response, "cache-status").unwrap().contains("ttl=-"));
            }
        }
    }
}

/// Fails if a request that arrives after an expiry receives the result of earlier work as if it were fresh.
#[tokio::test(start_paused = true)]
async fn page_that_expires_during_its_work_lasts_a_second_downstream() {
    let site = Site::new(STRONG, |layer| layer.stale_while_revalidate(secs(60)).invalidation(rules().expiring()));
    let write = spawn(&site.apps[1], request("PUT", "/item", &[], Body::empty()));
    sleep(millis(500)).await;
    let leader = spawn(&site.apps[0], get("/list"));
    write.await.unwrap();

    site.flight("/list").await.iter().for_each(|response| assert_max_age(response, 1));
    assert_max_age(&leader.await.unwrap(), 1);
}

/// Fails if removals that overtake each execution keep a page out of the next cache, which would cache it without the layer.
#[tokio::test(start_paused = true)]
async fn page_that_a_removal_overtakes_keeps_its_headers() {
    for page in PAGES {
        let site = Site::new(STRONG, |layer| layer);
        let _write = spawn(&site.apps[1], request("PUT", "/item", &[], Body::empty()));
        sleep(millis(500)).await;
        site.flight(page).await.iter().for_each(|response| assert_max_age(response, 600));
    }
}

/// Fails if a forwarded request is reported as a hit (RFC 9211 §2.1), or if a page that no write has touched loses its headers.
#[tokio::test(start_paused = true)]
async fn stale_page_that_replaces_an_error_was_forwarded() {
    for request in [get("/item"), head("/item"), get_with("/item", "range", "bytes=0-0")] {
        let site = Site::new(STRONG, |layer| layer.ttl(secs(1)).stale_if_error(secs(60)));
        site.read("/item").await;
        sleep(secs(2)).await;
        site.origin.lock().unwrap().is_down = true;

        let response = send(&site.apps[0], request).await;
        let status = header(&response, "cache-status").unwrap();
        assert!(status.starts_with("test; fwd=stale; fwd-status=503; ttl=-"), "{status}");
        assert_max_age(&response, 600);
    }
}

/// Fails if a date or a weak tag renews a page that a write has touched, even after an outage, or if a strong tag does not.
#[tokio::test(start_paused = true)]
async fn only_a_strong_tag_renews_a_touched_page() {
    for (validator, expected) in [(DATE, "v1"), (("etag", "W/\"a\""), "v1"), (STRONG, "v0")] {
        for (page, expires) in PAGES.into_iter().flat_map(|page| [(page, false), (page, true)]) {
            let site = Site::new(validator, |layer| {
                let layer = layer.http_caching(HttpCaching::new()).stale_if_error(secs(600));
                if expires { layer.invalidation(rules().expiring()) } else { layer.settle(secs(10)) }
            });
            site.read(page).await;
            site.write().await;
            site.origin.lock().unwrap().is_down = expires;
            assert_eq!(text(site.read(page).await).await, "v0");

            *site.origin.lock().unwrap() = Origin { version: 1, ..Origin::default() };
            sleep(secs(20)).await;
            let response = site.read(page).await;
            assert_max_age(&response, 600);
            assert_eq!(text(response).await, expected, "{validator:?} {page} {expires}");

            // No write has touched the new record.
            site.origin.lock().unwrap().confirmed = 0;
            sleep(secs(601)).await;
            site.read(page).await;
            assert_eq!(site.origin.lock().unwrap().confirmed, 1);
        }
    }
}

/// Fails if the layer gives a provisional page a `Cache-Control`, which displaces the default of outer middleware.
#[tokio::test(start_paused = true)]
async fn provisional_page_receives_the_default_of_outer_middleware() {
    let respond =
        |request: &Request, _| if request.method() == Method::PUT { StatusCode::ACCEPTED } else { StatusCode::OK };
    let [app, _] = fleet(|layer| layer.ttl(secs(600)), &Calls::default(), respond);
    let app = app.layer(map_response(async |mut response: Response| {
        response.headers_mut().entry("cache-control").or_insert(HeaderValue::from_static("private, no-store"));
        response
    }));

    send(&app, request("PUT", "/item", &[], Body::empty())).await;
    for _ in 0..3 {
        assert_eq!(header(&send(&app, get("/item")).await, "cache-control"), Some("private, no-store"));
    }
}

/// Fails if nginx could not store a stale page because its `Expires` has passed in the layer, or if one that began expired is revived.
#[tokio::test(start_paused = true)]
async fn stale_page_remains_storable_by_its_expires() {
    for (ago, is_storable) in [(10, true), (100_000, false)] {
        // The system clock stands almost still, so the date is already as it would be when the page is stale.
        let start = SystemTime::now();
        let headers = [("cache-control", "max-age=60".into()), ("expires", httpdate::fmt_http_date(start - secs(ago)))];
        let configure = |layer: SingleflightLayer| layer.ttl(secs(60)).stale_while_revalidate(secs(7200));
        let [app, _] = fleet(configure, &Calls::default(), move |_, _| headers.clone());
        send(&app, get("/")).await;
        sleep(secs(3600)).await;

        let stale = send(&app, get("/")).await;
        let expires = httpdate::parse_http_date(header(&stale, "expires").unwrap()).unwrap();
        assert_eq!(expires > start, is_storable, "{stale:?}");
        assert!(expires <= SystemTime::now() + secs(1));
        assert_eq!(header(&stale, "age"), Some("3600"));
    }
}
