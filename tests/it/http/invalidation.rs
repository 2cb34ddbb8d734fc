//! The URIs that a write invalidates under `own_uri()`, and cached responses after `Handle::invalidate`.

use axum::{Router, extract::Request, response::IntoResponse};
use http::{StatusCode, Uri, request::Parts};
use tokio::time::sleep;
use tower_singleflight::{BypassReason, Identity, Invalidation, Outcome, SingleflightLayer, backend::Memory};

use crate::http::support::{
    self, Calls, app, get, get_with, head, join_all, millis, outcome, own_uri, request, secs, send, spawn, text,
};

const URI: &str = "http://a.test/item/7";

fn layer() -> SingleflightLayer {
    support::layer().ttl(secs(60)).invalidation(own_uri())
}

fn fleet(calls: &Calls) -> [Router; 2] {
    support::fleet(|layer| layer.ttl(secs(60)).invalidation(own_uri()), calls, respond)
}

/// Responds with the number of the call, and with the status and `Location` that the request contains. Varies on the
/// language.
fn respond(request: &Request, call: usize) -> impl IntoResponse + use<> {
    let status = request.headers().get("x-status").map_or(200, |status| status.to_str().unwrap().parse().unwrap());
    let location = request.headers().get("x-location").cloned();
    let headers = [("vary", "accept-language".parse().unwrap()), ("location", location.unwrap_or("".parse().unwrap()))];
    (StatusCode::from_u16(status).unwrap(), headers, format!("call {call}"))
}

fn change(method: &str, uri: &str, headers: &[(&str, &str)]) -> Request {
    request(method, uri, headers, "x")
}

async fn get_text(app: &Router, uri: &str) -> String {
    text(send(app, get(uri)).await).await
}

#[tokio::test(start_paused = true)]
async fn change_invalidates_its_uri_on_all_replicas() {
    for method in ["POST", "PUT", "PATCH", "DELETE", "FROBNICATE"] {
        let calls = Calls::default();
        let [here, there] = fleet(&calls);
        assert_eq!((&*get_text(&here, URI).await, &*get_text(&there, URI).await), ("call 1", "call 1"));
        let changed = send(&here, change(method, URI, &[])).await;
        assert_eq!(outcome(&changed), Outcome::Bypassed(BypassReason::Method));
        assert_eq!((&*get_text(&there, URI).await, &*get_text(&here, URI).await), ("call 3", "call 3"), "{method}");
    }
}

#[tokio::test(start_paused = true)]
async fn refused_change_or_read_invalidates_nothing() {
    let refused = [("POST", "400"), ("PUT", "422"), ("DELETE", "404")];
    let reads = [("OPTIONS", "200"), ("QUERY", "200"), ("PROPFIND", "207"), ("TRACE", "200")];
    for (method, status) in refused.into_iter().chain(reads) {
        let [here, there] = fleet(&Calls::default());
        get_text(&here, URI).await;
        send(&here, change(method, URI, &[("x-status", status)])).await;
        assert_eq!(get_text(&there, URI).await, "call 1", "{method} {status}");
    }
}

/// Fails if a page remains cached after another one has replaced it, or if any other request can invalidate it.
#[tokio::test(start_paused = true)]
async fn move_invalidates_its_destination() {
    for (method, destination, invalidates) in
        [("MOVE", URI, true), ("COPY", "/item/7", true), ("MOVE", "http://b.test/item/7", false), ("PUT", URI, false)]
    {
        let [here, there] = fleet(&Calls::default());
        get_text(&here, URI).await;
        send(&here, change(method, "http://a.test/item/8", &[("destination", destination), ("x-status", "201")])).await;
        let expected = if invalidates { "call 3" } else { "call 1" };
        assert_eq!(get_text(&there, URI).await, expected, "{method} {destination}");
    }
}

#[tokio::test(start_paused = true)]
async fn change_of_another_uri_invalidates_nothing() {
    let [here, there] = fleet(&Calls::default());
    get_text(&here, URI).await;
    for uri in ["http://a.test/item/8", "http://b.test/item/7", "http://a.test/item/7?x"] {
        send(&here, change("PUT", uri, &[])).await;
    }
    assert_eq!(get_text(&there, URI).await, "call 1");
}

/// Fails if the change invalidates nothing.
#[tokio::test(start_paused = true)]
async fn response_cached_during_a_change_is_invalidated() {
    for (changing_replica, reading_replica) in [(0, 1), (0, 0), (1, 0)] {
        let fleet = fleet(&Calls::default());
        let old = spawn(&fleet[reading_replica], get(URI));
        sleep(millis(500)).await;
        // The change takes a second. The response is cached after half of it.
        let changing = spawn(&fleet[changing_replica], change("PUT", URI, &[]));
        sleep(millis(250)).await;
        assert_eq!(text(old.await.unwrap()).await, "call 1");
        let during = spawn(&fleet[reading_replica], get(URI));
        changing.await.unwrap();
        assert_eq!(text(during.await.unwrap()).await, "call 1", "a hit during the change");
        for app in &fleet {
            assert_eq!(get_text(app, URI).await, "call 3");
        }
    }
}

/// Fails if a later request receives the response that was in flight during the change, or if that response is cached.
#[tokio::test(start_paused = true)]
async fn response_in_flight_during_a_change_is_not_cached() {
    for changing_replica in [0, 1] {
        let fleet = fleet(&Calls::default());
        let changing = spawn(&fleet[changing_replica], change("PUT", URI, &[]));
        sleep(millis(500)).await;
        let old = spawn(&fleet[0], get(URI));
        changing.await.unwrap();
        for app in &fleet {
            assert_eq!(get_text(app, URI).await, "call 3", "{changing_replica}");
        }
        assert_eq!(text(old.await.unwrap()).await, "call 2");
        assert_eq!(get_text(&fleet[1], URI).await, "call 3", "the older response does not replace it");
    }
}

#[tokio::test(start_paused = true)]
async fn change_invalidates_variants_and_heads() {
    let calls = Calls::default();
    let [here, there] = fleet(&calls);
    let reads =
        || [head(URI), get(URI), get_with(URI, "accept-language", "de"), get_with(URI, "accept-language", "da")];
    for (round, expected) in [(1, 4), (2, 4)] {
        for app in [&here, &there] {
            for request in reads() {
                send(app, request).await;
            }
        }
        assert_eq!(calls.count(), expected, "in round {round}");
    }
    send(&there, change("PUT", URI, &[])).await;
    for request in reads() {
        assert_eq!(outcome(&send(&here, request).await), Outcome::Led);
    }
}

#[tokio::test(start_paused = true)]
async fn change_invalidates_the_location_of_its_response_on_the_same_host() {
    let list = "http://a.test/list";
    for (status, location, invalidated) in [
        ("201", "/list", true),
        ("201", "http://a.test/list", true),
        ("201", "http://b.test/list", false),
        // The client may have chosen where it is redirected.
        ("303", "/list", false),
    ] {
        let [here, there] = fleet(&Calls::default());
        assert_eq!(get_text(&there, list).await, "call 1");
        let headers = [("host", "a.test"), ("x-status", status), ("x-location", location)];
        send(&here, change("POST", URI, &headers)).await;
        assert_eq!(get_text(&there, list).await, if invalidated { "call 3" } else { "call 1" }, "{status} {location}");
    }
}

/// Returns the list that contains an item, and the same list on another host.
fn lists(head: &Parts) -> Vec<Uri> {
    let list = head.uri.path().rsplit_once('/').unwrap().0;
    vec![format!("{list}?all").parse().unwrap(), format!("https://www.b.test{list}").parse().unwrap()]
}

/// Fails if only one form of the URI is invalidated, or if a refused change invalidates.
#[tokio::test(start_paused = true)]
async fn successful_change_invalidates_further_uris() {
    let reads = || [get_with("/item?all", "host", "a.test"), get("http://www.b.test/item")];
    let app = app(&layer().invalidation(own_uri().also(lists)), &Calls::default(), respond);
    let relative = change("PUT", "/item/7", &[("host", "a.test")]);
    let refused = change("PUT", "/item/7", &[("host", "a.test"), ("x-status", "403")]);
    for (change, invalidates) in [(relative, true), (change("PUT", URI, &[]), true), (refused, false)] {
        for request in reads() {
            send(&app, request).await;
        }
        let other_host = get_text(&app, "http://b.test/item?all").await;
        send(&app, change).await;
        for request in reads() {
            assert_eq!(outcome(&send(&app, request).await) == Outcome::Led, invalidates);
        }
        assert_eq!(get_text(&app, "http://b.test/item?all").await, other_host, "this host is not in the list");
    }
}

/// Fails if the further URIs are invalidated only while the client waits.
#[tokio::test(start_paused = true)]
async fn change_invalidates_further_uris_after_its_client_has_left() {
    let app = app(&layer().invalidation(own_uri().also(lists)), &Calls::default(), respond);
    let list = "http://a.test/item?all";
    get_text(&app, list).await;
    let changing = spawn(&app, change("PUT", URI, &[]));
    sleep(millis(500)).await;
    changing.abort();
    assert!(changing.await.unwrap_err().is_cancelled());
    sleep(millis(1)).await;
    assert_eq!(outcome(&send(&app, get(list)).await), Outcome::Led);
}

/// Responds like [`respond`], but panics for a request with `X-Panic`.
fn respond_or_panic(request: &Request, call: usize) -> impl IntoResponse + use<> {
    assert!(!request.headers().contains_key("x-panic"), "the handler panics");
    respond(request, call)
}

/// Fails if the panic of the closure affects the response, or the invalidation of the request's own URI.
#[tokio::test(start_paused = true)]
async fn change_invalidates_its_own_uri_if_the_closure_for_further_uris_panics() {
    let layer = layer().invalidation(own_uri().also(|_| -> Option<Uri> { panic!("no further URI") }));
    let app = app(&layer, &Calls::default(), respond_or_panic);
    for (name, panics) in [("x-none", false), ("x-panic", true)] {
        let before = get_text(&app, URI).await;
        let changed = spawn(&app, change("PUT", URI, &[(name, "")])).await;
        assert_eq!(changed.is_err(), panics);
        sleep(secs(1)).await;
        // After a call that has panicked, the page expires within this second.
        assert_ne!(get_text(&app, URI).await, before, "{name}");
    }
}

/// Fails if a panic of the `key` closure affects the response, or the invalidation of other URIs.
#[tokio::test(start_paused = true)]
async fn change_invalidates_other_uris_if_the_key_of_one_panics() {
    let layer = layer()
        .key(|key| {
            assert!(key.head().uri.path().starts_with("/item/"), "the closure expects this route");
            key
        })
        .invalidation(own_uri().also(|_| ["/item", "/item/8"].map(|path| path.parse::<Uri>().unwrap())));
    let app = app(&layer, &Calls::default(), respond_or_panic);
    for (name, panics) in [("x-none", false), ("x-panic", true)] {
        let before = [get_text(&app, URI).await, get_text(&app, "http://a.test/item/8").await];
        let changed = spawn(&app, change("PUT", URI, &[(name, "")])).await;
        assert_eq!(changed.is_err(), panics);
        sleep(secs(1)).await;
        let after = [get_text(&app, URI).await, get_text(&app, "http://a.test/item/8").await];
        assert!(before.iter().zip(&after).all(|(before, after)| before != after), "{before:?} {after:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn change_invalidates_nothing_if_invalidation_is_disabled() {
    let layer = layer().invalidation(own_uri().also(lists)).invalidation(Invalidation::none());
    let app = app(&layer, &Calls::default(), respond);
    get_text(&app, URI).await;
    get_text(&app, "http://a.test/item?all").await;
    send(&app, change("PUT", URI, &[])).await;
    assert_eq!(get_text(&app, URI).await, "call 1");
    assert_eq!(get_text(&app, "http://a.test/item?all").await, "call 2");
}

/// An editor sees the latest version, and visitors a cached one. Fails if visitors do not see the changes of the editor.
#[tokio::test(start_paused = true)]
async fn change_invalidates_if_its_own_key_bypasses() {
    let layer = layer().key(|key| if key.head().headers.contains_key("x-editor") { key.bypass() } else { key });
    let app = app(&layer, &Calls::default(), respond);
    get_text(&app, URI).await;
    send(&app, change("PUT", URI, &[("x-editor", "")])).await;
    assert_eq!(get_text(&app, URI).await, "call 3");
}

#[tokio::test(start_paused = true)]
async fn change_invalidates_the_uris_that_a_path_pattern_equates() {
    let layer = layer().key(|key| key.path_pattern("/users/{id}/avatar/{_version}"));
    let app = app(&layer, &Calls::default(), respond);
    let uris = ["http://a.test/users/1/avatar/1", "http://a.test/users/2/avatar/1"];
    for uri in uris {
        get_text(&app, uri).await;
    }
    send(&app, change("PUT", "http://a.test/users/1/avatar/2", &[])).await;
    assert_eq!((&*get_text(&app, uris[0]).await, &*get_text(&app, uris[1]).await), ("call 4", "call 2"));
    layer.handle().invalidate("http://a.test/users/2/avatar/3").await.unwrap();
    assert_eq!((&*get_text(&app, uris[0]).await, &*get_text(&app, uris[1]).await), ("call 4", "call 5"));
}

/// Fails if only one of two layers is invalidated, for example because the client has left.
#[tokio::test(start_paused = true)]
async fn change_invalidates_both_of_two_layers() {
    for leaves in [false, true] {
        let outer = SingleflightLayer::new(Memory::new(), "outer").ttl(secs(60));
        let app = app(&layer(), &Calls::default(), respond).layer(outer);
        get_text(&app, URI).await;
        let changing = spawn(&app, change("PUT", URI, &[]));
        sleep(millis(500)).await;
        if leaves {
            changing.abort();
        }
        sleep(secs(1)).await;
        assert_eq!(get_text(&app, URI).await, "call 3", "{leaves}");
    }
}

/// Returns reads of one URI by two users, in two languages, with two values of a header that is part of the key.
fn reads() -> impl Iterator<Item = Request> {
    (0..8).map(|bits| {
        let value = |bit: usize| if bits & bit == 0 { "a" } else { "b" };
        let headers = [("authorization", value(1)), ("accept-language", value(2)), ("x-tenant", value(4))];
        request("GET", URI, &headers, "")
    })
}

/// Fails if a request in flight is cached or joined after the invalidation, or if a cached response remains.
#[tokio::test(start_paused = true)]
async fn handle_invalidates_all_variants_of_a_uri() {
    let memory = Memory::new();
    let layer = |memory| {
        let identity = Identity::new().partition_by(|head| head.headers.get("authorization").cloned());
        let layer = SingleflightLayer::new(memory, "test").ttl(secs(60)).identity(identity);
        layer.key(|key| if key.head().headers.contains_key("x-tenant") { key.header("x-tenant") } else { key.bypass() })
    };
    let handle = layer(memory.replica()).handle();
    let app = app(&layer(memory), &Calls::default(), respond);
    for request in reads() {
        send(&app, request).await;
    }
    for uri in ["http://a.test:8080/item/7", "https://a.test/item/7"] {
        handle.invalidate(uri).await.unwrap();
        let in_flight: Vec<_> = reads().map(|request| spawn(&app, request)).collect();
        sleep(millis(500)).await;
        handle.invalidate(uri).await.unwrap();
        let later: Vec<_> = reads().map(|request| spawn(&app, request)).collect();
        join_all(in_flight).await;
        for (request, later) in reads().zip(join_all(later).await) {
            assert_eq!(outcome(&later), Outcome::Led, "{uri}");
            assert_eq!(text(send(&app, request).await).await, text(later).await, "{uri}");
        }
    }
    for (uri, reason) in [("/item/7", "needs a URI with a host"), ("http://me@a.test/", "without user information")] {
        let refused = handle.invalidate(uri).await.unwrap_err();
        assert!(refused.to_string().contains(reason), "{refused}");
    }
}
