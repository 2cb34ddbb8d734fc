//! Who may receive a response, on each of the four ways into the cache. The rules are the same, but for the differences in this table.

use axum::{Router, body::Body, extract::Request, response::Response};
use http::Method;
use tokio::time::sleep;
use tower_singleflight::{HttpCaching, Mode, SingleflightLayer, admin::LivePage, backend::Memory};

use super::support::{Calls, URI, app, get, is_hit, request, secs, send, text};

type Headers = &'static [(&'static str, &'static str)];

const LIFETIME: (&str, &str) = ("cache-control", "max-age=60");
const ETAG: (&str, &str) = ("etag", "\"1\"");

fn layer(memory: &Memory) -> SingleflightLayer {
    SingleflightLayer::new(memory.clone(), "test").ttl(secs(60)).http_caching(HttpCaching::new().cache_post(true))
}

fn response(status: u16, headers: &[(&str, &str)]) -> Response {
    let response = headers.iter().fold(Response::builder().status(status), |to, (name, line)| to.header(*name, *line));
    response.body(Body::empty()).unwrap()
}

async fn is_cached_by_leader(status: u16, headers: Headers) -> bool {
    let app = app(&layer(&Memory::new()), &Calls::default(), move |_, _| response(status, headers));
    send(&app, get(URI)).await;
    is_hit(&send(&app, get(URI)).await)
}

async fn is_cached_after_304(status: u16, headers: Headers) -> bool {
    let app = app(&layer(&Memory::new()), &Calls::default(), move |request, _| {
        match request.headers().contains_key("if-none-match") {
            true => response(304, &[headers, &[ETAG]].concat()),
            false => response(status, &[("cache-control", "max-age=10"), ETAG]),
        }
    });
    send(&app, get(URI)).await;
    sleep(secs(11)).await;
    send(&app, get(URI)).await;
    is_hit(&send(&app, get(URI)).await)
}

async fn is_cached_after_post(status: u16, headers: Headers) -> bool {
    let respond = move |request: &Request, _| match *request.method() {
        Method::POST => response(status, &[headers, &[("content-location", URI)]].concat()),
        _ => response(204, &[]),
    };
    let app = app(&layer(&Memory::new()), &Calls::default(), respond);
    send(&app, request("POST", URI, &[], "")).await;
    is_hit(&send(&app, get(URI)).await)
}

async fn is_cached_in_shadow_mode(status: u16, headers: Headers) -> bool {
    let memory = Memory::new();
    let app = app(&layer(&memory).mode(Mode::Shadow), &Calls::default(), move |_, _| response(status, headers));
    for _ in 0..2 {
        text(send(&app, get(URI)).await).await;
        sleep(secs(1)).await;
    }

    let page = Router::new().fallback_service(LivePage::new(memory));
    let data: serde_json::Value = serde_json::from_str(&text(send(&page, get("/?data")).await).await).unwrap();
    let executions = data["shadow"][0]["executions"].as_object().unwrap();
    executions.values().filter_map(serde_json::Value::as_u64).sum::<u64>() == 1
}

#[tokio::test(start_paused = true)]
async fn response_is_cached_by_the_same_rules_on_each_way() {
    let rows: [(u16, Headers, &str); 11] = [
        (200, &[LIFETIME], "leader 304 post shadow"),
        (200, &[LIFETIME, ("vary", "accept-language")], "leader 304 post shadow"),
        (200, &[("cache-control", "private, max-age=60")], ""),
        (200, &[("cache-control", "no-store")], ""),
        (200, &[LIFETIME, ("set-cookie", "sid=1")], ""),
        (200, &[LIFETIME, ("vary", "*")], ""),
        (200, &[LIFETIME, ("cache-groups", "\"unclosed")], ""),
        (200, &[LIFETIME, ("content-type", "text/event-stream")], ""),
        // The response to a `POST` needs a lifetime of its own, and the status 200.
        (200, &[], "leader 304 shadow"),
        (404, &[LIFETIME], "leader 304 shadow"),
        // The length in a 304 is not that of the cached body.
        (200, &[LIFETIME, ("content-length", "many")], "304"),
    ];
    for (status, headers, expected) in rows {
        let ways = [
            ("leader", is_cached_by_leader(status, headers).await),
            ("304", is_cached_after_304(status, headers).await),
            ("post", is_cached_after_post(status, headers).await),
            ("shadow", is_cached_in_shadow_mode(status, headers).await),
        ];
        let cached: Vec<_> = ways.into_iter().filter_map(|(way, is_cached)| is_cached.then_some(way)).collect();
        assert_eq!(cached.join(" "), expected, "{status} {headers:?}");
    }
}
