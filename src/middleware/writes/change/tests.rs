use std::{convert::Infallible, sync::atomic::AtomicUsize};

use bytes::Bytes;
use http::{
    HeaderMap, Request, Response, StatusCode, Version,
    header::{CONTENT_LOCATION, HOST, LOCATION},
};
use http_body_util::Full;
use tokio::time::{sleep, timeout};
use tower::{Layer, Service, ServiceBuilder, ServiceExt, service_fn, util::BoxCloneService};

use super::*;
use crate::{
    backend::{
        Backend, BackendError, ErrorKind, Memory,
        hooked::{Hooked, hook, takes},
    },
    middleware::{Invalidation, ResponseBody, SingleflightLayer},
};

const URI: &str = "http://a.test/item/7";
const SECOND: Duration = Duration::from_secs(1);

type Content = Full<Bytes>;
type App = BoxCloneService<Request<Content>, Response<ResponseBody<Content>>, Infallible>;

fn layer(backend: impl Backend) -> SingleflightLayer {
    // `Memory` has no id of its own, so it would share no page with a backend that wraps it.
    SingleflightLayer::new(backend, "test").build_id("test").ttl(Duration::from_secs(3600))
}

/// Returns a service that takes `time` for each `PUT`.
fn app(layer: &SingleflightLayer, time: Duration) -> App {
    let handler = service_fn(move |request: Request<Content>| async move {
        if request.method() == Method::PUT {
            sleep(time).await;
        }
        Ok(Response::new(Content::default()))
    });
    App::new(layer.layer(handler))
}

fn request(method: Method, uri: &str) -> Request<Content> {
    Request::builder().version(Version::HTTP_2).method(method).uri(uri).body(Content::default()).unwrap()
}

fn target(request: http::request::Builder) -> Target {
    let context = layer(Memory::new()).handle().0;
    let (mut head, ()) = request.body(()).unwrap().into_parts();
    Target { context, effect: Effect::note_write(&mut head.extensions, None), head }
}

/// Sends a `GET`, which also caches the response. Returns whether it was cached before.
async fn is_cached(app: &App, uri: &str) -> bool {
    let response = app.clone().oneshot(request(Method::GET, uri)).await.unwrap();
    matches!(response.extensions().get(), Some(Outcome::Hit { .. }))
}

/// Sends a `PUT` whose client waits for at most `patience`. Returns whether it received the response.
async fn put(app: &App, patience: Duration) -> bool {
    timeout(patience, app.clone().oneshot(request(Method::PUT, URI))).await.is_ok()
}

/// Fails if a request is sent after its client has left.
#[tokio::test(start_paused = true)]
async fn change_is_not_sent_if_its_client_leaves_before_the_inner_service_is_ready() {
    let calls = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&calls);
    let handler = service_fn(move |_: Request<Content>| {
        counted.fetch_add(1, Ordering::Relaxed);
        async {
            sleep(10 * SECOND).await;
            Ok(Response::new(Content::default()))
        }
    });
    let app = App::new(ServiceBuilder::new().layer(layer(Memory::new())).concurrency_limit(1).service(handler));
    let first = tokio::spawn(app.clone().oneshot(request(Method::PUT, URI)));
    sleep(SECOND).await;
    assert!(!put(&app, SECOND).await, "it waits for the first one");
    drop(app.clone().call(request(Method::PUT, URI)));
    first.await.unwrap().unwrap();
    sleep(100 * SECOND).await;
    assert_eq!(calls.load(Ordering::Relaxed), 1);
}

/// Returns a backend that needs `delay` to invalidate a key and fails the first `failures` times, and its number of invalidations.
fn slow_backend(delay: Duration, failures: usize) -> (Hooked, Arc<AtomicUsize>) {
    let invalidations = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&invalidations);
    let invalidate = hook(move || {
        let fails = counted.fetch_add(1, Ordering::Relaxed) < failures;
        async move {
            sleep(delay).await;
            if fails { Err(BackendError::new(ErrorKind::Unavailable, "gone")) } else { Ok(()) }
        }
    });
    (Hooked { invalidate, ..Hooked::immediate(Memory::new()) }, invalidations)
}

/// Fails if the invalidation ends with the call.
#[tokio::test(start_paused = true)]
async fn change_invalidates_if_its_client_leaves_during_the_invalidation() {
    let app = app(&layer(slow_backend(SECOND / 10, 0).0), SECOND);
    is_cached(&app, URI).await;
    assert!(!put(&app, SECOND + SECOND / 20).await);
    sleep(SECOND / 5).await;
    assert!(!is_cached(&app, URI).await);
}

/// Fails if the invalidation is cancelled when its client stops waiting for it.
#[tokio::test(start_paused = true)]
async fn slow_backend_delays_the_response_by_its_budget_and_invalidates_later() {
    let backend = slow_backend(SECOND, 0).0;
    let budget = backend.budget();
    let app = app(&layer(backend), SECOND);
    is_cached(&app, URI).await;
    assert!(put(&app, SECOND + budget + SECOND / 100).await);
    sleep(SECOND).await;
    assert!(!is_cached(&app, URI).await);
}

/// Fails if an old response returns with a store that was unavailable during the change, or if each change repeats its invalidation.
#[tokio::test(start_paused = true)]
async fn failed_invalidation_is_repeated_until_the_store_receives_it() {
    let (backend, invalidations) = slow_backend(Duration::ZERO, 7);
    let memory = backend.memory.replica();
    let (app, elsewhere) = (app(&layer(backend), Duration::ZERO), app(&layer(memory), Duration::ZERO));
    is_cached(&app, URI).await;
    assert!(put(&app, SECOND).await && put(&app, SECOND).await && put(&app, SECOND).await);
    assert!(is_cached(&elsewhere, URI).await, "the store has received no invalidation");
    // After 50, 150, 350, 750 and 1250 ms.
    sleep(2 * SECOND).await;
    assert!(!is_cached(&elsewhere, URI).await);
    sleep(60 * SECOND).await;
    assert_eq!(invalidations.load(Ordering::Relaxed), 8, "three changes, and five repetitions for all of them");
    assert!(is_cached(&app, URI).await);
}

/// Fails if the process that made a change returns the old response when the store is back, or if each request repeats the invalidation.
#[tokio::test(start_paused = true)]
async fn request_after_a_failed_invalidation_receives_the_new_response() {
    let (backend, invalidations) = slow_backend(SECOND / 1000, 1);
    let app = app(&layer(backend), Duration::ZERO);
    is_cached(&app, URI).await;
    assert!(put(&app, SECOND).await);
    let (one, two, three) = tokio::join!(is_cached(&app, URI), is_cached(&app, URI), is_cached(&app, URI));
    assert!(!one && !two && !three);
    assert!(is_cached(&app, URI).await);
    assert_eq!(invalidations.load(Ordering::Relaxed), 2);
}

/// Fails if the application does not learn of the failure, or has to repeat the call.
#[tokio::test(start_paused = true)]
async fn failed_invalidation_by_the_application_is_an_error_and_is_repeated() {
    // Each call invalidates two keys.
    let layer = layer(slow_backend(Duration::ZERO, 2).0);
    let app = app(&layer, Duration::ZERO);
    is_cached(&app, URI).await;
    layer.handle().invalidate(URI).await.unwrap_err();
    sleep(SECOND).await;
    assert!(!is_cached(&app, URI).await);
}

/// Fails if a process exits while an invalidation waits for its retry, or if the retries end before the store is back.
#[tokio::test(start_paused = true)]
async fn drain_waits_for_a_failed_invalidation() {
    let (backend, invalidations) = slow_backend(Duration::ZERO, 10_000);
    let memory = backend.memory.clone();
    assert!(put(&app(&layer(backend), Duration::ZERO), SECOND).await);
    memory.drain(Duration::MAX).await;
    assert_eq!(invalidations.load(Ordering::Relaxed), 10_001);
}

/// Fails if the panic reaches the client, or ends the invalidation of the other keys.
#[tokio::test(start_paused = true)]
async fn change_invalidates_other_keys_if_the_backend_panics_for_one() {
    let uris = [URI, "http://a.test/item/8", "http://a.test/item/9"];
    let invalidation = Invalidation::new().also(move |_| uris);
    let is_first = AtomicBool::new(true);
    let invalidate = hook(move || {
        assert!(!is_first.swap(false, Ordering::Relaxed), "the backend panics");
        takes(SECOND / 10)()
    });
    let backend = Hooked { invalidate, ..Hooked::immediate(Memory::new()) };
    let app = app(&layer(backend).invalidation(invalidation), SECOND);
    for uri in uris {
        is_cached(&app, uri).await;
    }
    assert!(put(&app, 2 * SECOND).await);
    let mut left = 0;
    for uri in uris {
        left += usize::from(is_cached(&app, uri).await);
    }
    assert_eq!(left, 1);
}

/// Fails if a response invalidates URIs of another origin, or misses one of the same origin.
#[test]
fn location_counts_if_it_has_the_same_origin() {
    for (version, uri, host, location, counts) in [
        (Version::HTTP_11, "/", "a.test", "/list", true),
        (Version::HTTP_11, "/", "a.test", "https://A.test/list", true),
        (Version::HTTP_11, "/", "a.test", "https://b.test/list", false),
        (Version::HTTP_11, "/", "a.test", "https://a.test:8080/list", false),
        (Version::HTTP_2, "http://a.test/", "a.test", "https://a.test/list", true),
        (Version::HTTP_2, "http://a.test/", "a.test", "https://b.test/list", false),
        // A proxy behind the end of a TLS connection.
        (Version::HTTP_11, "http://a.test/", "a.test", "http://a.test/list", true),
        (Version::HTTP_11, "http://a.test/", "a.test", "https://a.test:443/list", true),
    ] {
        let target = target(Request::post(uri).version(version).header(HOST, host));
        let response = HeaderMap::from_iter([(LOCATION, location.parse().unwrap())]);
        let keys = target.keys(StatusCode::CREATED, &response);
        assert_eq!(keys != target.keys(StatusCode::OK, &response), counts, "{version:?} {uri} {location}");
    }
}

/// Each key costs an exchange with the backend. Fails if a URI has several, or if a client can invalidate the URI to which it
/// is redirected.
#[test]
fn change_invalidates_one_key_unless_its_response_names_another() {
    for (version, uri) in [(Version::HTTP_11, "/login"), (Version::HTTP_2, "http://a.test/login")] {
        let target = target(Request::post(uri).version(version).header(HOST, "a.test"));
        for (status, name, keys) in [
            (200, LOCATION, 1),
            (201, LOCATION, 2),
            (303, LOCATION, 1),
            (200, CONTENT_LOCATION, 2),
            (303, CONTENT_LOCATION, 1),
        ] {
            let response = HeaderMap::from_iter([(name.clone(), "/hot".parse().unwrap())]);
            let status = StatusCode::from_u16(status).unwrap();
            assert_eq!(target.keys(status, &response).len(), keys, "{version:?} {status} {name}");
        }
    }
}
