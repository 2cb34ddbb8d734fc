//! Responses that are purged by tag.

use axum::{
    extract::Request,
    response::{IntoResponse, Response},
};
use fakes::faulty_backend::{FaultyBackend, Operation};
use http::{HeaderValue, StatusCode};
use support::log::Log;
use tokio::time::{Instant, sleep, timeout};
use tower_singleflight::{HttpCaching, Invalidation, Mode, Outcome, SingleflightLayer, TagHeader, backend::Memory};

use crate::{
    fleet::Fleet,
    http::support::{
        BodyEnd, Calls, app, get, get_with, header, is_hit, is_joined, is_stale, millis, next_chunk, outcome, own_uri,
        request, secs, send, slow_body, spawn, text,
    },
};

const URI: &str = "http://a.test/7";

/// Returns two replicas that cache responses for a minute, and on which a write purges only what it names.
fn caching<R: IntoResponse>(
    configure: impl Fn(SingleflightLayer) -> SingleflightLayer,
    respond: impl Fn(&Request, usize) -> R + Clone + Send + Sync + 'static,
) -> Fleet {
    Fleet::new(
        |layer| configure(layer.ttl(secs(60)).invalidation(own_uri())),
        |layer, calls| app(layer, calls, respond.clone()),
    )
}

/// Sends requests for these URIs to each replica. Returns the number of executions since the start.
async fn read(fleet: &Fleet, uris: &[&str]) -> usize {
    for app in &fleet.apps {
        for uri in uris {
            send(app, get(uri)).await;
        }
    }
    fleet.calls.count()
}

/// Returns a response with one header.
fn with(name: &'static str, value: &str, call: usize) -> Response {
    ([(name, HeaderValue::from_str(value).unwrap())], format!("call {call}")).into_response()
}

/// Returns the tag of a page: `product7` for `/7`.
fn product(request: &Request) -> String {
    request.uri().path().replace('/', "product")
}

/// Fails if a purged response is returned, or if another one is removed.
#[tokio::test(start_paused = true)]
async fn purge_removes_responses_with_the_tag_on_all_replicas() {
    type Configure = fn(SingleflightLayer) -> SingleflightLayer;
    let sources: [(_, _, Configure); 4] = [
        ("cache-groups", "\"PRODUCT\", \"page\"", |layer| layer),
        ("surrogate-key", "page PRODUCT", |layer| layer.tag_header(TagHeader::surrogate_key())),
        ("cache-tag", "page,PRODUCT", |layer| layer.tag_header(TagHeader::cache_tag())),
        ("x-page", "page", |layer| {
            layer.tags(|request, response| {
                [request.uri.path().replace('/', "product"), response.headers["x-page"].to_str().unwrap().to_owned()]
            })
        }),
    ];
    for (name, value, configure) in sources {
        let respond = move |request: &Request, call| with(name, &value.replace("PRODUCT", &product(request)), call);
        let fleet = caching(configure, respond);
        let read = || read(&fleet, &["http://a.test/7", "http://a.test/8"]);
        let [here, there] = fleet.layers.each_ref().map(SingleflightLayer::handle);
        assert_eq!(read().await, 2, "{name}");
        here.purge_tag("product7").await.unwrap();
        assert_eq!(read().await, 3, "{name}");
        there.purge_tags(["other", "page"]).await.unwrap();
        assert_eq!(read().await, 5, "{name}");
        here.purge_tag("other").await.unwrap();
        assert_eq!(read().await, 5, "{name}");
        here.purge_all().await.unwrap();
        assert_eq!(read().await, 7, "{name}");
    }
}

/// Fails if a client receives a header that is for the layer only, in any way in which a response reaches it.
#[tokio::test(start_paused = true)]
async fn tag_header_is_removed_unless_it_is_kept() {
    for is_kept in [false, true] {
        let configure = |layer: SingleflightLayer| {
            let header = TagHeader::surrogate_key();
            layer.tag_header(if is_kept { header.keep() } else { header })
        };
        let fleet = caching(configure, |_, call| with("surrogate-key", "a", call));
        let ([here, there], memory) = (&fleet.apps, &fleet.memory);
        let without_setting = SingleflightLayer::new(memory.replica(), "test").ttl(secs(60));
        let without_setting = &app(&without_setting, &fleet.calls, |_, _| ());
        let requests = [
            (here, get(URI)),
            (here, get(URI)),
            (there, get(URI)),
            (without_setting, get(URI)),
            (here, get_with(URI, "authorization", "me")),
            (here, request("PUT", URI, &[], "x")),
        ];
        for (app, request) in requests {
            let response = send(app, request).await;
            assert_eq!(header(&response, "surrogate-key"), is_kept.then_some("a"), "{}", outcome(&response));
        }
    }
}

/// Fails if a change purges the groups of another host, if a client receives its response before the purge, or if a read or a
/// refused change purges.
#[tokio::test(start_paused = true)]
async fn change_purges_its_groups_on_the_same_host() {
    let respond = |request: &Request, _| {
        let status = if request.uri().path() == "/fails" { StatusCode::FORBIDDEN } else { StatusCode::OK };
        (status, [("cache-groups", "\"list\""), ("cache-group-invalidation", "\"list\"")])
    };
    let lists = ["http://a.test/list", "http://a.test/list?page=2", "http://b.test/list"];
    for (method, uri, purged) in [
        ("POST", "http://a.test/new", 2),
        ("PUT", "http://b.test/8", 1),
        ("PUT", "http://c.test/8", 0),
        ("PUT", "http://a.test/fails", 0),
        ("GET", "http://a.test/9", 0),
    ] {
        let fleet = caching(|layer| layer, respond);
        assert_eq!(read(&fleet, &lists).await, 3);
        send(&fleet.apps[0], request(method, uri, &[], "")).await;
        assert_eq!(read(&fleet, &lists).await, 4 + purged, "{method} {uri}");
    }
    let fleet = caching(|layer| layer.invalidation(Invalidation::none()), respond);
    read(&fleet, &lists).await;
    send(&fleet.apps[0], request("PUT", "http://a.test/8", &[], "")).await;
    assert_eq!(read(&fleet, &lists).await, 4);
}

/// Fails if a client receives its response before the purge, if it waits for a store that hangs, or if the purge then ends.
#[tokio::test(start_paused = true)]
async fn change_is_answered_after_its_purge() {
    for (delay, answered_after, executions) in [(100, 1100, [3, 3]), (10_000, 1250, [2, 3])] {
        let (memory, calls) = (Memory::new(), Calls::default());
        let slow = FaultyBackend::slow(memory.replica(), move |operation| match operation {
            Operation::Purge => millis(delay),
            _ => millis(0),
        });
        let headers = [("cache-groups", "\"list\""), ("cache-group-invalidation", "\"list\"")];
        let [here, there] = [SingleflightLayer::new(slow, "test"), SingleflightLayer::new(memory, "test")]
            .map(|layer| app(&layer.ttl(secs(60)), &calls, move |_, _| headers));
        send(&there, get(URI)).await;
        let start = Instant::now();
        send(&here, request("PUT", "http://a.test/8", &[], "")).await;
        assert_eq!(start.elapsed(), millis(answered_after));
        for expected in executions {
            send(&there, get(URI)).await;
            assert_eq!(calls.count(), expected, "{delay}");
            sleep(millis(delay)).await;
        }
    }
}

/// Fails if the header of a client purges anything.
#[tokio::test(start_paused = true)]
async fn client_cannot_purge_groups() {
    let fleet = caching(|layer| layer, |_, call| with("cache-groups", "\"list\"", call));
    assert_eq!(read(&fleet, &[URI]).await, 1);
    let headers = [("cache-group-invalidation", "\"list\""), ("cache-groups", "\"list\"")];
    send(&fleet.apps[0], request("PUT", "http://a.test/8", &headers, "")).await;
    assert_eq!(read(&fleet, &[URI]).await, 2);
}

/// Fails if a response that was requested before a purge is cached, or if a later request receives it.
#[tokio::test(start_paused = true)]
async fn response_in_flight_is_not_shared_with_requests_after_the_purge() {
    let fleet = caching(|layer| layer, |_, call| with("cache-groups", "\"a\"", call));
    let [here, there] = &fleet.apps;
    let mut before = vec![spawn(here, get(URI)), spawn(here, get(URI))];
    sleep(millis(500)).await;
    fleet.layers[1].handle().purge_tag("a").await.unwrap();
    let after = [here, there, here].map(|app| spawn(app, get(URI)));
    for request in before.drain(..) {
        assert_eq!(text(request.await.unwrap()).await, "call 1");
    }
    for request in after {
        assert_eq!(text(request.await.unwrap()).await, "call 2");
    }
    assert_eq!(read(&fleet, &[URI]).await, 2);
}

/// Fails if a request after a purge receives a body that was requested before it, or waits for the end of that body.
#[tokio::test(start_paused = true)]
async fn streamed_response_is_not_shared_with_requests_after_the_purge() {
    let fleet = caching(
        |layer| layer,
        |_, call| {
            let body = slow_body(if call == 1 { &["old", "old", "old", "old"] } else { &["new"] }, BodyEnd::Complete);
            ([("cache-groups", "\"a\"")], body)
        },
    );
    let [here, there] = &fleet.apps;
    let (leader, follower) = (spawn(here, get(URI)), spawn(here, get(URI)));
    let (leader, mut follower) = (leader.await.unwrap(), follower.await.unwrap());
    assert!(outcome(&leader) == Outcome::Led && is_joined(&follower));
    fleet.layers[1].handle().purge_tag("a").await.unwrap();
    let after = [here, there, here].map(|app| spawn(app, get(URI)));
    for request in after {
        let response = timeout(secs(3), request).await.expect("the old body takes longer").unwrap();
        assert_eq!(text(response).await, "new");
    }
    assert_eq!(next_chunk(&mut follower).await, "old");
    assert_eq!((text(leader).await, text(follower).await), ("old".repeat(4), "old".repeat(3)));
    assert_eq!(read(&fleet, &[URI]).await, 2);
}

/// Fails if a stale response that is being refreshed is returned after its purge.
#[tokio::test(start_paused = true)]
async fn stale_response_is_not_served_after_the_purge() {
    let configure = |layer: SingleflightLayer| layer.stale_while_revalidate(secs(600));
    let fleet = caching(configure, |_, call| with("cache-groups", "\"a\"", call));
    assert_eq!(read(&fleet, &[URI]).await, 1);
    sleep(secs(70)).await;
    let [here, there] = &fleet.apps;
    assert!(is_stale(&send(here, get(URI)).await) && is_stale(&send(here, get(URI)).await));
    sleep(millis(500)).await;
    fleet.layers[1].handle().purge_tag("a").await.unwrap();
    for request in [here, there, here].map(|app| spawn(app, get(URI))) {
        assert_eq!(text(request.await.unwrap()).await, "call 3");
    }
    assert_eq!(read(&fleet, &[URI]).await, 3);
}

/// Fails if a response that is being refreshed before it expires is returned after its purge, or if the refresh is then cached.
#[tokio::test(start_paused = true)]
async fn early_refresh_does_not_return_a_purged_response() {
    let fleet = caching(|layer| layer, |_, call| with("cache-groups", "\"a\"", call));
    assert_eq!(read(&fleet, &[URI]).await, 1);
    let [here, there] = &fleet.apps;
    sleep(secs(57)).await;
    while fleet.calls.count() == 1 {
        spawn(here, get(URI));
        sleep(millis(10)).await;
    }
    fleet.layers[1].handle().purge_tag("a").await.unwrap();
    for request in [here, there, here].map(|app| spawn(app, get(URI))) {
        assert_eq!(text(request.await.unwrap()).await, "call 3");
    }
    assert_eq!(read(&fleet, &[URI]).await, 3);
}

/// Fails if a purged response replaces an error, or if it returns into the cache with the error of an earlier request.
#[tokio::test(start_paused = true)]
async fn purged_response_does_not_replace_errors() {
    for purged_during_request in [false, true] {
        let fleet = caching(
            |layer| layer.stale_if_error(secs(600)),
            |_, call| (StatusCode::from_u16(if call == 1 { 200 } else { 503 }).unwrap(), [("cache-groups", "\"a\"")]),
        );
        let [here, there] = &fleet.apps;
        assert_eq!(send(here, get(URI)).await.status(), 200);
        sleep(secs(70)).await;
        let failing = spawn(here, get(URI));
        sleep(millis(if purged_during_request { 500 } else { 1500 })).await;
        fleet.layers[1].handle().purge_tag("a").await.unwrap();
        assert_eq!(failing.await.unwrap().status(), 200, "it came before the purge");
        for app in [here, there] {
            assert_eq!(send(app, get(URI)).await.status(), 503, "{purged_during_request}");
        }
    }
}

/// Fails if a 304 removes tags of the response that it renews, or if its own tags are lost.
#[tokio::test(start_paused = true)]
async fn renewed_response_keeps_its_tags() {
    for purged in ["old", "new", "method GET"] {
        let configure = |layer: SingleflightLayer| {
            layer
                .http_caching(HttpCaching::new())
                .tag_header(TagHeader::surrogate_key())
                .tags(|request, _| [format!("method {}", request.method)])
        };
        let fleet = caching(configure, |request, call| {
            let headers = |tag| [("cache-control", "max-age=60"), ("etag", "\"1\""), ("surrogate-key", tag)];
            if request.headers().contains_key("if-none-match") {
                return (StatusCode::NOT_MODIFIED, headers("new")).into_response();
            }
            (headers("old"), format!("call {call}")).into_response()
        });
        assert_eq!(read(&fleet, &[URI]).await, 1);
        sleep(secs(70)).await;
        let renewed = send(&fleet.apps[0], get(URI)).await;
        assert_eq!(header(&renewed, "surrogate-key"), None);
        assert_eq!(text(renewed).await, "call 1");
        let hit = send(&fleet.apps[1], get(URI)).await;
        assert!(is_hit(&hit) && header(&hit, "surrogate-key").is_none());
        fleet.layers[0].handle().purge_tag(purged).await.unwrap();
        assert_eq!(text(send(&fleet.apps[1], get(URI)).await).await, "call 3", "{purged}");
    }
}

/// Fails if the purge of one variant removes others.
#[tokio::test(start_paused = true)]
async fn variants_have_their_own_tags() {
    let fleet = caching(
        |layer| layer,
        |request, _| {
            let language = request.headers()["accept-language"].to_str().unwrap();
            [("vary", "accept-language".to_owned()), ("cache-groups", format!("\"{language}\", \"page\""))]
        },
    );
    let read = async || {
        for app in &fleet.apps {
            for language in ["de", "da"] {
                send(app, get_with(URI, "accept-language", language)).await;
            }
        }
        fleet.calls.count()
    };
    assert_eq!(read().await, 2);
    for (tag, executions) in [("da", 3), ("de", 4), ("page", 6)] {
        fleet.layers[0].handle().purge_tag(tag).await.unwrap();
        assert_eq!(read().await, executions, "{tag}");
    }
}

/// Fails if a response is cached although a purge could miss it.
#[tokio::test(start_paused = true)]
async fn response_with_unknown_tags_is_not_cached() {
    let log = Log::install();
    let tags = |count: usize| (0..count).map(|tag| format!("\"{tag}\"")).collect::<Vec<_>>().join(", ");
    for (groups, is_cached) in [(tags(500), true), (tags(501), false), ("\"a".to_owned(), false)] {
        let fleet = caching(|layer| layer, move |_, call| with("cache-groups", &groups, call));
        assert_eq!(read(&fleet, &[URI]).await, if is_cached { 1 } else { 2 });
        let is_named = log.take().iter().any(|line| line.contains("WARN") && line.contains("more than 500 tags"));
        assert_eq!(is_named, !is_cached);
    }
}

/// Returns two replicas on which `/list` has these groups, `/other` has another one, and a write purges those.
fn fleet_with_groups(groups: &'static [u8], purged: &'static [u8]) -> Fleet {
    let respond = move |request: &Request, _| {
        let (name, line) = match request.uri().path() {
            "/list" => ("cache-groups", groups),
            "/other" => ("cache-groups", &b"other"[..]),
            _ => ("cache-group-invalidation", purged),
        };
        [(name, HeaderValue::from_bytes(line).unwrap())]
    };
    caching(|layer| layer, respond)
}

const PAGES: [&str; 2] = ["http://a.test/list", "http://a.test/other"];

/// Fails if a tag from real data turns off caching, cancels a purge, or makes it purge other pages.
#[tokio::test(start_paused = true)]
async fn informal_tags_are_cached_and_purged() {
    let cases: [(&[u8], &[u8]); 4] = [
        (b"\"items\"", "\"über\", \"items\"".as_bytes()),
        ("\"Café crème\", \"items\"".as_bytes(), b"items"),
        ("\"Café crème\"".as_bytes(), b"\"Caf\xe9 cr\xe8me\""),
        (b"7, 8", b"[\"8\"]"),
    ];
    for (groups, purged) in cases {
        let fleet = fleet_with_groups(groups, purged);
        assert_eq!(read(&fleet, &PAGES).await, 2, "{}", groups.escape_ascii());
        send(&fleet.apps[0], request("PUT", URI, &[], "")).await;
        assert_eq!(read(&fleet, &PAGES).await, 4, "{}", purged.escape_ascii());
    }
}

/// Fails if a purge that cannot be read leaves an old page, is silent, or floods the log.
#[tokio::test(start_paused = true)]
async fn unreadable_purge_purges_everything_and_is_logged() {
    let log = Log::install();
    let fleet = fleet_with_groups(b"\"items\"", br#""the "best" one", "items""#);
    assert_eq!(read(&fleet, &PAGES).await, 2);
    for executions in [5, 8] {
        send(&fleet.apps[0], request("PUT", URI, &[], "")).await;
        assert_eq!(read(&fleet, &PAGES).await, executions);
    }
    log.assert(&[&["WARN", "a write to \"/{id}\"", "has purged the whole cache", "`PurgeTags`"]]);
}

/// Fails if a header that makes a proxy answer 502 goes unnoticed in a mode, or if a short one is reported.
#[tokio::test(start_paused = true)]
async fn long_header_with_tags_is_logged_with_the_remedy() {
    let log = Log::install();
    let headers = [("GET", "cache-groups", "`CacheTags`"), ("PUT", "cache-group-invalidation", "`PurgeTags`")];
    for mode in [Mode::On, Mode::Shadow] {
        for (method, name, remedy) in headers {
            let respond = move |request: &Request, call| {
                with(name, &"a".repeat(request.uri().path()[1..].parse().unwrap()), call)
            };
            let fleet = caching(|layer| layer.mode(mode), respond);
            let warnings = async |uri| {
                send(&fleet.apps[0], request(method, uri, &[], "")).await;
                log.take().into_iter().filter(|line| line.contains("502")).collect::<Vec<_>>()
            };

            assert_eq!(warnings("/2048").await, [""; 0]);
            let [warning] = <[String; 1]>::try_from(warnings("/4294").await).unwrap();
            assert!(["WARN", "4294 bytes", name, remedy].iter().all(|part| warning.contains(part)), "{warning}");
            assert_eq!(warnings("/4295").await, [""; 0]);
        }
    }
}
