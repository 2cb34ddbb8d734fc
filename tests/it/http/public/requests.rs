//! The request that the handler of a public read receives.

use std::sync::{Arc, Mutex};

use axum::{Extension, Router, extract::Request};
use fakes::faulty_backend::{FaultyBackend, Link};
use support::{log::Log, platforms};
use tokio::time::sleep;
use tower_singleflight::{
    BodyKey, BypassReason, HttpCaching, Identity, Mode, Outcome, SingleflightLayer, WarmUp, backend::Memory,
    settings::LayerSettings,
};

use super::{Lines, echo, public, seen, visit};
use crate::{
    fleet::backends,
    http::{
        platforms::visit as visit_with,
        support::{
            Calls, URI, app, call_number, get, get_with, is_hit, is_stale, layer, outcome, request, secs, send, text,
            trusting_vary,
        },
    },
};

const PERSONAL: Lines<'static> = &[("accept-language", "de"), ("authorization", "Bearer ada"), ("cookie", "sid=ada")];
const WHOLE: &str = "accept-language: de\nauthorization: Bearer ada\ncookie: sid=ada\npeer";

/// Fails if a handler can read a header whose value other visitors do not share.
#[tokio::test(start_paused = true)]
async fn read_loses_what_is_not_listed() {
    let lost = [
        ("accept", "text/html"),
        ("baggage", "tenant=a"),
        ("cf-ipcountry", "DE"),
        ("content-type", "text/plain"),
        ("forwarded", "for=192.0.2.1"),
        ("l5d-client-id", "web"),
        ("referer", "https://b.test/"),
        ("user-agent", "curl/8"),
        ("x-api-key", "1"),
        ("x-current-url", "/a"),
        ("x-forwarded-for", "10.0.0.1"),
        ("x-forwarded-server", "proxy-1"),
        ("x-forwarded-uri", "/report"),
        ("x-original-url", "/report"),
        ("x-session-trace-id", "1"),
        ("x-transaction-id", "1"),
        ("x_forwarded_host", "b.test"),
        ("x_request_id", "1"),
    ];
    let normalizing = HttpCaching::new().normalize_headers(true);
    for layer in [public(), trusting_vary(public()), public().http_caching(normalizing)] {
        let app = echo(&layer);
        assert_eq!(text(send(&app, visit(&[PERSONAL, &lost].concat())).await).await, "");
        assert!(is_hit(&send(&app, get(URI)).await));
    }
}

/// Fails if a header that the handler receives is missing from the key.
#[tokio::test(start_paused = true)]
async fn read_keeps_its_target_and_its_fragment_in_the_key() {
    let app = echo(&trusting_vary(public()).share_streams(true).key(|key| key.header("x-tenant")));
    for (name, sent, received) in [
        ("x-forwarded-host", "b.test", "b.test"),
        ("x-forwarded-host", "c.test", "c.test"),
        ("x-forwarded-port", "8443", "8443"),
        ("x-forwarded-prefix", "/shop", "/shop"),
        ("x-forwarded-proto", "https", "https"),
        ("cloudfront-forwarded-proto", "https", "https"),
        ("x-envoy-original-path", "/shop/report", "/shop/report"),
        ("forwarded", "for=192.0.2.1;Host=b.test;proto=https;sig=1, for=10.0.0.1", "Host=b.test;proto=https"),
        ("hx-request", "true", "true"),
        ("accept", "text/vnd.turbo-stream.html, text/html", "text/vnd.turbo-stream.html"),
        ("accept", "text/event-stream, */*", "text/event-stream"),
        ("last-event-id", "7", "7"),
        ("x-tenant", "acme", "acme"),
    ] {
        assert_eq!(text(send(&app, visit(&[(name, sent)])).await).await, format!("{name}: {received}"));
        assert!(is_hit(&send(&app, visit(&[PERSONAL, &[(name, sent)]].concat())).await), "{name}");
        assert_eq!(text(send(&app, visit(&[])).await).await, "", "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn read_keeps_ids_and_its_origin_outside_the_key() {
    for name in ["accept-encoding", "cf-ray", "origin", "rndr-id", "traceparent", "x-request-id"] {
        let app = echo(&public());
        assert_eq!(text(send(&app, visit(&[(name, "1")])).await).await, format!("{name}: 1"));
        assert!(is_hit(&send(&app, visit(&[(name, "2")])).await), "{name}");
    }

    let allow = |request: &Request, _| [("access-control-allow-origin", request.headers()["origin"].clone())];
    let cors = app(&public(), &Calls::default(), allow);
    for origin in ["https://a.test", "https://b.test", "https://a.test"] {
        assert_eq!(send(&cors, visit(&[("origin", origin)])).await.headers()["access-control-allow-origin"], origin);
    }
}

#[tokio::test(start_paused = true)]
async fn header_that_a_setting_takes_out_of_the_key_is_lost() {
    let layer = public().key(|key| key.ignore_headers(["*"])).identity(Identity::new().header("x-request-id"));
    let lines =
        [("x-forwarded-host", "b.test"), ("hx-request", "true"), ("last-event-id", "7"), ("x-request-id", "ada")];
    assert_eq!(text(send(&echo(&layer), visit(&lines)).await).await, "");
}

#[tokio::test(start_paused = true)]
async fn layer_still_answers_conditions_and_ranges() {
    let app = app(&public(), &Calls::default(), |request, _| ([("etag", "\"1\"")], format!("page{}", seen(request))));
    let with = |line| visit(&[PERSONAL, &[line]].concat());
    assert_eq!(text(send(&app, with(("range", "bytes=0-1"))).await).await, "pagerange: bytes=0-1");
    assert_eq!(send(&app, with(("if-none-match", "\"1\""))).await.status(), 304);
    assert_eq!(text(send(&app, with(("range", "bytes=0-1"))).await).await, "pa");
}

#[tokio::test(start_paused = true)]
async fn search_keeps_the_headers_of_its_content() {
    let search = async |request: Request| {
        let seen = seen(&request);
        format!("{seen}\n{:?}", axum::body::to_bytes(request.into_body(), 100).await.unwrap())
    };
    let app = Router::new().fallback(search).layer(public().body_key(BodyKey::digest()));
    let post = |more: Lines<'_>| {
        request("POST", URI, &[more, &[("content-length", "3"), ("content-type", "text/plain")]].concat(), "tea")
    };
    assert_eq!(text(send(&app, post(PERSONAL)).await).await, "content-length: 3\ncontent-type: text/plain\nb\"tea\"");
    assert!(is_hit(&send(&app, post(&[])).await));
}

#[tokio::test(start_paused = true)]
async fn closures_see_the_original_request() {
    let _log = Log::install();
    let header = |head: &http::request::Parts, name: &str| head.headers[name].to_str().unwrap().to_owned();
    let layer = public()
        .key(move |key| {
            let language = header(key.head(), "accept-language");
            key.part(&language[..2])
        })
        .identity(Identity::new().partition_by(move |head| Some(header(head, "x-tenant"))))
        .tags(move |head, _| [header(head, "x-tenant")]);
    let app = app(&layer, &Calls::default(), |request, call| format!("{call}{}", seen(request)));
    let read = async |language, tenant, cookie| {
        text(send(&app, visit(&[("accept-language", language), ("x-tenant", tenant), ("cookie", cookie)])).await).await
    };

    assert_eq!([read("de", "a", "sid=1").await, read("de-AT", "a", "sid=2").await], ["1", "1"]);
    assert_eq!([read("fr", "a", "sid=1").await, read("de", "b", "sid=1").await], ["2", "3"]);
    layer.handle().purge_tag("a").await.unwrap();
    assert_eq!([read("de", "a", "sid=1").await, read("de", "b", "sid=1").await], ["4", "3"]);
}

/// Returns a router that records what its handler has seen.
fn recording(layer: &SingleflightLayer) -> (Router, Arc<Mutex<Vec<String>>>) {
    let record = Arc::<Mutex<Vec<String>>>::default();
    let writer = Arc::clone(&record);
    (app(layer, &Calls::default(), move |request, _| writer.lock().unwrap().push(seen(request))), record)
}

#[tokio::test(start_paused = true)]
async fn refreshes_checks_and_outages_use_the_public_request() {
    let (refreshing, record) = recording(&public().stale_while_revalidate(secs(60)));
    send(&refreshing, visit(PERSONAL)).await;
    sleep(secs(61)).await;
    assert!(is_stale(&send(&refreshing, visit(PERSONAL)).await));
    sleep(secs(2)).await;
    assert_eq!(*record.lock().unwrap(), ["", ""]);

    let (checking, record) = recording(&public().verify(1.0));
    send(&checking, visit(PERSONAL)).await;
    assert!(is_hit(&send(&checking, visit(PERSONAL)).await));
    sleep(secs(2)).await;
    assert_eq!(*record.lock().unwrap(), ["", ""]);

    let backend = FaultyBackend::on(&Memory::new());
    backend.state().link = Link::FailsAfter(secs(0));
    let response = send(&echo(&SingleflightLayer::new(backend, "test").public(true)), visit(PERSONAL)).await;
    assert_eq!(outcome(&response), Outcome::Bypassed(BypassReason::BackendUnavailable));
    assert_eq!(text(response).await, "");
}

#[tokio::test(start_paused = true)]
#[expect(clippy::redundant_closure_for_method_calls, reason = "only the closure is generic over the lifetime")]
async fn writes_bypasses_and_other_modes_keep_the_whole_request() {
    #[derive(Clone)]
    struct User;

    let whole = async |app: Router, request: Request| {
        let seen = text(send(&app, request).await).await;
        assert!(WHOLE.lines().all(|line| seen.contains(line)), "{seen}");
    };
    let changed = |change: fn(&mut Request)| {
        let mut request = visit(PERSONAL);
        change(&mut request);
        request
    };
    whole(echo(&public()), changed(|request| *request.method_mut() = http::Method::PUT)).await;
    whole(echo(&public()), changed(|request| *request.uri_mut() = "/healthz".parse().unwrap())).await;
    whole(echo(&public()), visit(&[PERSONAL, &[("upgrade", "websocket")]].concat())).await;
    whole(echo(&public()).layer(Extension(User)), visit(PERSONAL)).await;
    for layer in [
        public().key(|key| key.bypass()),
        public().mode(Mode::Off),
        public().mode(Mode::Shadow),
        public().public(false),
    ] {
        whole(echo(&layer), visit(PERSONAL)).await;
    }
}

/// Fails if the response to a signed-in user's `POST` becomes the page of all visitors.
#[tokio::test(start_paused = true)]
async fn response_to_a_write_is_not_stored() {
    let headers = [("content-location", "/report"), ("cache-control", "max-age=60")];
    let layer = public().http_caching(HttpCaching::new().cache_post(true));
    let app = app(&layer, &Calls::default(), move |request, _| (headers, seen(request)));
    text(send(&app, request("POST", URI, PERSONAL, "")).await).await;
    assert_eq!(text(send(&app, get(URI)).await).await, "");
}

#[tokio::test(start_paused = true)]
async fn shadow_mode_reports_a_page_that_is_not_public() {
    let log = Log::install();
    let layer = public().mode(Mode::Shadow);
    for (app, lines) in [(app(&layer, &Calls::default(), |_, _| "a page"), 0), (echo(&layer), 1)] {
        layer.handle().purge_all().await.unwrap();
        for user in 0..4 {
            text(send(&app, visit(&[("cookie", &format!("sid={user}"))])).await).await;
            sleep(secs(10)).await;
        }
        let logged = log.take();
        assert_eq!(
            logged.iter().filter(|line| line.contains("/report") && line.contains("cookie sid")).count(),
            lines,
            "{logged:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn file_turns_it_on_and_off_and_an_identity_keeps_it() {
    let file = |is_on| serde_json::from_value::<LayerSettings>(serde_json::json!({ "public": is_on })).unwrap();
    for (layer, expected) in [
        (layer().settings(&file(true)), ""),
        (public().identity(Identity::new()), ""),
        (public().settings(&file(false)), WHOLE),
    ] {
        assert_eq!(text(send(&echo(&layer), visit(PERSONAL)).await).await, expected);
    }
}

/// Fails if a build that is not public serves or receives a public page, or if their writes miss each other.
#[tokio::test(start_paused = true)]
async fn public_pages_are_separate_variants_of_their_uri() {
    let calls = Calls::default();
    let [old, new] = backends().map(|memory| SingleflightLayer::new(memory, "test").ttl(secs(60)));
    let apps = [old.invalidation(crate::http::support::own_uri()), new.public(true)]
        .map(|layer| app(&layer, &calls, call_number));
    let read_both = async || [text(send(&apps[0], get(URI)).await).await, text(send(&apps[1], get(URI)).await).await];

    assert_eq!([read_both().await, read_both().await], [["call 1", "call 2"]; 2]);
    send(&apps[0], request("PUT", URI, &[], "")).await;
    assert_eq!(read_both().await, ["call 4", "call 5"]);
}

#[test]
fn outgoing_layer_is_refused_in_either_order() {
    let orders: [fn() -> SingleflightLayer; 2] = [|| public().outgoing(), || layer().outgoing().public(true)];
    for build in orders {
        let panic = std::panic::catch_unwind(build).unwrap_err();
        assert!(panic.downcast_ref::<String>().unwrap().contains("both `public(true)` and `outgoing()`"));
    }
}

#[tokio::test(start_paused = true)]
async fn warm_up_fills_the_page_of_all_visitors() {
    let app = echo(&public());
    let failures = WarmUp::new(&app).header("x-forwarded-proto", "https").run([URI]).await;
    assert!(failures.is_empty(), "{failures:?}");

    let heroku = platforms::all().into_iter().find(|platform| platform.name == "Heroku").unwrap();
    for number in 0..20 {
        assert!(is_hit(&send(&app, visit_with(&heroku.any_visitor("/report", number))).await), "{number}");
    }
    assert!(!is_hit(&send(&app, get_with(URI, "x-forwarded-proto", "http")).await));
}
