//! Responses that later requests must not receive: from before a change, replaced, or shared with waiting requests only.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use fakes::faulty_backend::{FaultyBackend, Operation};
use http::{Method, Request, StatusCode};
use tokio::time::sleep;
use tower_singleflight::{HttpCaching, Outcome, Share, SingleflightLayer};

use crate::{
    fleet::Fleet,
    http::{
        origin::{Replica, URI, get, is_stale, outcome, replica, request, respond, respond_numbered, text},
        support::{self, Calls, millis, secs},
    },
};

/// Fails if the response to a request with `no-cache` is cached although the resource has changed meanwhile.
#[tokio::test(start_paused = true)]
async fn response_to_no_cache_is_not_cached_after_a_change() {
    let version = AtomicUsize::new(1);
    let fleet = Fleet::with_request_directives(move |request, _| {
        if *request.method() == Method::PUT {
            version.fetch_add(1, Ordering::SeqCst);
        }
        respond(200, &[("cache-control", "max-age=60")], format!("version {}", version.load(Ordering::SeqCst)))
    });
    fleet.get(0).await.unwrap();
    let revalidation = tokio::spawn(fleet.send(0, get(&[("cache-control", "no-cache")])));
    sleep(Duration::from_millis(500)).await;
    fleet.send(1, request(Method::PUT, URI, &[])).await.unwrap();
    assert_eq!(text(revalidation.await.unwrap()).await, "version 1", "it was sent before the change");
    for at in 0..2 {
        assert_eq!(text(fleet.get(at).await).await, "version 2", "{at}");
    }
}

/// Fails if a request with `no-cache` that fails puts an invalidated response back into the cache.
#[tokio::test(start_paused = true)]
async fn invalidated_response_does_not_return_after_an_error() {
    let fleet = Fleet::with_request_directives(|request, call| match (request.method(), call) {
        (&Method::PUT, _) => respond(204, &[], ""),
        (_, 2) => respond(503, &[], ""),
        _ => respond_numbered(call, &[("cache-control", "max-age=60, stale-if-error=60")]),
    });
    fleet.get(0).await.unwrap();
    let revalidation = tokio::spawn(fleet.send(0, get(&[("cache-control", "no-cache")])));
    sleep(Duration::from_millis(500)).await;
    fleet.send(1, request(Method::PUT, URI, &[])).await.unwrap();
    let _ = revalidation.await.unwrap();
    assert_eq!(text(fleet.get(1).await).await, "call 4");
}

/// Fails if a request with `no-cache` evicts other variants.
#[tokio::test(start_paused = true)]
async fn request_with_no_cache_keeps_other_variants() {
    let fleet = Fleet::with_request_directives(|_, call| {
        respond_numbered(call, &[("cache-control", "max-age=60"), ("vary", "accept-language")])
    });
    let language = |language| get(&[("accept-language", language)]);
    fleet.send(0, language("de")).await.unwrap();
    fleet.send(0, language("en")).await.unwrap();
    fleet.send(0, get(&[("accept-language", "de"), ("cache-control", "no-cache")])).await.unwrap();
    assert_eq!(text(fleet.send(0, language("en")).await).await, "call 2");
}

/// Fails if `max-stale` selects a response that is shared with waiting requests only.
#[tokio::test(start_paused = true)]
async fn response_for_waiting_requests_is_not_served_stale() {
    let fleet = Fleet::with_origin(
        |layer| layer.http_caching(HttpCaching::new().request_directives(true)).share(|_| Share::WaitingOnly),
        |_, call| respond_numbered(call, &[]),
    );
    fleet.get(0).await.unwrap();
    assert_eq!(text(fleet.send(1, get(&[("cache-control", "max-stale=60")])).await).await, "call 2");
    assert_eq!(
        fleet.send(1, get(&[("cache-control", "max-stale, only-if-cached")])).await.unwrap().status(),
        StatusCode::GATEWAY_TIMEOUT
    );
}

/// Fails if `max-stale` selects a server error that was shared with waiting requests.
#[tokio::test(start_paused = true)]
async fn shared_error_is_not_served_stale() {
    let fleet =
        Fleet::with_request_directives(
            |_, call| {
                if call < 3 { respond(500, &[], "oops") } else { respond_numbered(call, &[]) }
            },
        );
    let burst = [0, 1].map(|at| tokio::spawn(fleet.send(at, get(&[]))));
    for got in burst {
        got.await.unwrap().unwrap();
    }
    assert_eq!(fleet.calls.count(), 2);
    let got = fleet.send(0, get(&[("cache-control", "max-stale=60")])).await;
    assert_eq!(text(got).await, "call 3");
}

/// Requests over HTTP/2 have a scheme, and requests over HTTP/1 do not. Fails if a change over one version does not invalidate
/// the response for the other.
#[tokio::test(start_paused = true)]
async fn change_invalidates_across_http_versions() {
    let http1 = |method: Method| request(method, "/file", &[("host", "a.test")]);
    let http2 = |method: Method| request(method, "https://a.test/file", &[]);
    for http1_changes in [true, false] {
        let fleet = Fleet::with_origin(|layer| layer.ttl(secs(60)), |_, call| respond_numbered(call, &[]));
        let (read, change) = if http1_changes {
            (http2(Method::GET), http1(Method::PUT))
        } else {
            (http1(Method::GET), http2(Method::PUT))
        };
        fleet.send(0, read.clone()).await.unwrap();
        fleet.send(0, change).await.unwrap();
        assert_eq!(text(fleet.send(0, read).await).await, "call 3", "changed over HTTP/1: {http1_changes}");
    }
}

/// Fails if a stale response is served after two refreshes in a row have returned one that cannot be shared.
#[tokio::test(start_paused = true)]
async fn stale_response_is_evicted_by_unshareable_refresh() {
    for (status, line) in [(200, "private"), (200, "no-store"), (404, "")] {
        let fleet = Fleet::with_http_caching(move |_, call| match call {
            1 => respond_numbered(call, &[("cache-control", "max-age=5, stale-while-revalidate=600")]),
            _ => respond(status, &[("cache-control", line)], format!("call {call}")),
        });
        fleet.get(0).await.unwrap();
        sleep(secs(6)).await;
        for _ in 0..2 {
            assert!(is_stale(&fleet.get(0).await), "one client may have caused the first one");
            sleep(secs(2)).await;
        }
        // Longer than `uncacheable_ttl`.
        sleep(secs(20)).await;
        let got = fleet.get(1).await;
        assert!(!is_stale(&got), "{status} {line}: {}", outcome(&got));
    }
}

/// A backend that replies to `begin` too late: the request runs without a lease, and receives one afterwards.
///
/// The resource may have changed in between, so the response is stored for waiting requests only.
mod late_lease {
    use super::*;

    /// Returns two replicas after a read on the first one that finished after a change on the second one.
    async fn after_outdated_read() -> Fleet<Replica> {
        let version = AtomicUsize::new(1);
        let origin = move |request: &Request<()>, call| {
            if *request.method() == Method::PUT {
                version.fetch_add(1, Ordering::SeqCst);
            }
            if call == 3 {
                return respond(503, &[], "away");
            }
            let body = format!("version {}", version.load(Ordering::SeqCst));
            respond(200, &[("cache-control", "max-age=60"), ("content-type", "text/plain")], body)
        };
        let origin = Arc::new(origin);
        let configure = |layer: SingleflightLayer| layer.http_caching(HttpCaching::new());
        let mut fleet = Fleet::new(configure, |layer, calls| replica(layer, calls, origin.clone()));
        let is_late = AtomicBool::new(true);
        let late = FaultyBackend::slow(fleet.memory.replica(), move |operation| {
            millis(if operation == Operation::Begin && is_late.swap(false, Ordering::SeqCst) { 600 } else { 0 })
        });
        fleet.apps[0] = replica(&configure(SingleflightLayer::new(late, "test")), &fleet.calls, origin);
        let read = tokio::spawn(fleet.send(0, get(&[])));
        sleep(Duration::from_millis(450)).await;
        fleet.send(1, request(Method::PUT, URI, &[])).await.unwrap();
        assert_eq!(text(read.await.unwrap()).await, "version 1", "it was sent before the change");
        sleep(Duration::from_millis(10)).await;
        fleet
    }

    #[tokio::test(start_paused = true)]
    async fn outdated_response_satisfies_neither_only_if_cached_nor_range() {
        let fleet = after_outdated_read().await;
        let got = fleet.send(1, get(&[("cache-control", "only-if-cached")])).await;
        assert_eq!(got.unwrap().status(), StatusCode::GATEWAY_TIMEOUT);
        let got = fleet.send(1, get(&[("range", "bytes=0-")])).await;
        assert!(!matches!(outcome(&got), Outcome::Hit { .. }), "{}", outcome(&got));
    }

    /// Fails if the outdated response is served when the origin fails.
    #[tokio::test(start_paused = true)]
    async fn outdated_response_does_not_replace_an_error() {
        let fleet = after_outdated_read().await;
        assert_eq!(fleet.get(1).await.unwrap().status(), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(text(fleet.get(1).await).await, "version 2");
    }
}

/// The handler takes a second, so the refresh starts 1.5 s before the expiry, and fails half a second before it.
///
/// Fails if the response that stands in for that failure is served beyond its lifetime.
#[tokio::test(start_paused = true)]
async fn failed_early_refresh_does_not_prolong_the_lifetime() {
    let calls = Calls::default();
    let status = |_: &_, call| if call == 1 { StatusCode::OK } else { StatusCode::INTERNAL_SERVER_ERROR };
    let app = support::app(&support::layer().ttl(secs(10)), &calls, status);
    let status = async || support::send(&app, support::get(support::URI)).await.status();
    status().await;

    sleep(millis(8600)).await;
    assert_eq!([status().await, status().await, status().await], [StatusCode::OK; 3]);
    sleep(millis(300)).await;
    assert_eq!((calls.count(), status().await), (2, StatusCode::OK));
    sleep(millis(200)).await;
    assert_eq!(status().await, StatusCode::INTERNAL_SERVER_ERROR);
}

/// A soft purge of the URI keeps running work from storing its response at all.
///
/// Fails if `stale_if_error` counts from the end of the work, although a soft purge came 900 ms earlier.
#[tokio::test(start_paused = true)]
async fn window_for_a_queue_begins_with_a_soft_purge_during_the_work() {
    for (by_tag, arrival, is_old) in [(true, 2500, true), (true, 3100, false), (false, 3100, false)] {
        let layer = support::layer().ttl(secs(60)).stale_if_error(secs(3)).max_executions(1);
        let app = support::app(&layer, &Calls::default(), |_, call| ([("cache-groups", "\"all\"")], call.to_string()));
        let _first = support::spawn(&app, support::get(URI));
        sleep(millis(100)).await;

        let handle = layer.handle().expiring();
        if by_tag { handle.purge_tag("all").await } else { handle.invalidate(URI).await }.unwrap();
        let _queued: Vec<_> = (0..8).map(|page| support::spawn(&app, support::get(&format!("/{page}")))).collect();
        sleep(millis(arrival)).await;

        let body = support::text(support::send(&app, support::get(URI)).await).await;
        assert_eq!(body == "1", is_old, "by tag: {by_tag}, {arrival} ms after the purge");
    }
}
