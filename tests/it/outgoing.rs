//! Layers around clients.

use std::convert::Infallible;

use axum::{
    Router,
    body::Body,
    extract::Request,
    response::{IntoResponse, Response},
    routing,
};
use http::Version;
use tower::{Layer, ServiceExt, service_fn};
use tower_singleflight::{Invalidation, SingleflightLayer, backend::Memory};

use crate::{
    grpc::support as grpc,
    http::support::{Calls, get, get_with, is_hit, layer, request, secs, text},
};

const VERSIONS: [Version; 3] = [Version::HTTP_11, Version::HTTP_2, Version::HTTP_3];

const ORIGINS: [&str; 6] = [
    "http://10.0.0.1:81",
    "http://10.0.0.1:82",
    "http://10.0.0.2:81",
    "https://10.0.0.1:81",
    "http://a.test",
    "https://a.test",
];

fn outgoing() -> SingleflightLayer {
    layer().outgoing().ttl(secs(60))
}

/// Sends a request to an upstream that returns the URI, and the header `x-changes` as `Content-Location`.
async fn send(layer: &SingleflightLayer, version: Version, mut request: Request) -> Response {
    let upstream = service_fn(|request: Request| {
        let location = request.headers().get("x-changes").map(|uri| [("content-location", uri.clone())]);
        std::future::ready(Ok::<_, Infallible>((location, request.uri().to_string()).into_response()))
    });
    *request.version_mut() = version;
    layer.layer(upstream).oneshot(request).await.unwrap().map(Body::new)
}

/// Reads `/stats` from all origins, and returns the origins that were not cached.
async fn misses(layer: &SingleflightLayer, version: Version) -> Vec<&'static str> {
    let mut misses = Vec::new();
    for origin in ORIGINS {
        let uri = format!("{origin}/stats");
        let response = send(layer, version, get(&uri)).await;
        misses.extend((!is_hit(&response)).then_some(origin));
        assert_eq!(text(response).await, uri);
    }
    misses
}

/// Fails if upstreams share a key, or if the setting hides a response from the invalidations of an HTTP/1 client without it.
#[tokio::test(start_paused = true)]
async fn upstreams_have_their_own_keys_in_any_version() {
    for version in VERSIONS {
        let plain = layer().ttl(secs(60));
        let outgoing = plain.clone().outgoing();
        assert_eq!(misses(&outgoing, version).await, ORIGINS);
        assert!(misses(&outgoing, Version::HTTP_11).await.is_empty());

        let plain = plain.invalidation(Invalidation::new().own_uri());
        send(&plain, Version::HTTP_11, request("PUT", &format!("{}/stats", ORIGINS[1]), &[], "")).await;
        assert_eq!(misses(&outgoing, version).await, [ORIGINS[1]]);
    }
}

#[tokio::test(start_paused = true)]
async fn writes_and_handles_invalidate_only_their_upstream() {
    for version in VERSIONS {
        let layer = outgoing();
        misses(&layer, version).await;
        for origin in ORIGINS {
            let uri = format!("{origin}/stats");
            layer.handle().invalidate(&uri).await.unwrap();
            assert_eq!(misses(&layer, version).await, [origin]);

            for (path, location) in [("/stats", "https://a.test/stats"), ("/other", "/stats"), ("/other", &uri)] {
                send(&layer, version, request("PUT", &format!("{origin}{path}"), &[("x-changes", location)], "")).await;
                assert_eq!(misses(&layer, version).await, [origin], "{version:?} {path} {location}");
            }
        }
    }
}

/// Fails if `Host` loses its port beside a relative URI, or is ignored beside an absolute one.
#[tokio::test(start_paused = true)]
async fn host_header_separates_upstreams() {
    let layer = outgoing();
    let is_cached = async |uri, host| is_hit(&send(&layer, Version::HTTP_11, get_with(uri, "host", host)).await);
    for expected in [false, true] {
        for uri in ["/", "http://www.a.test/"] {
            for host in ["10.0.0.1:81", "10.0.0.1:82", "www.a.test", "a.test"] {
                assert_eq!(is_cached(uri, host).await, expected, "{uri} {host}");
            }
        }
    }

    layer.handle().invalidate("https://10.0.0.1:81/").await.unwrap();
    assert!(!is_cached("/", "10.0.0.1:81").await && is_cached("/", "10.0.0.1:82").await);

    let write = request("PUT", "/other", &[("host", "10.0.0.1:82"), ("x-changes", "https://10.0.0.1:82/")], "");
    send(&layer, Version::HTTP_11, write).await;
    assert!(is_cached("/", "10.0.0.1:81").await && !is_cached("/", "10.0.0.1:82").await);
}

/// Fails if the URI and the prefix that a router has left in the extensions are part of the key.
#[tokio::test(start_paused = true)]
async fn forwarded_request_has_the_key_of_its_upstream() {
    let layer = outgoing();
    misses(&layer, Version::HTTP_11).await;
    let forward = move |mut request: Request| async move {
        *request.uri_mut() = "http://a.test/stats".parse().unwrap();
        send(&layer, Version::HTTP_11, request).await
    };
    let gateway = Router::new().nest("/{tenant}", Router::new().route("/report", routing::get(forward)));
    assert!(is_hit(&gateway.oneshot(get("/acme/report")).await.unwrap()));
}

#[tokio::test(start_paused = true)]
async fn grpc_upstreams_have_their_own_keys() {
    let layer = grpc::layer(&Memory::new()).outgoing().ttl(secs(60));
    let client = grpc::server(&layer, &Calls::default(), |_, _, _| grpc::ok("hello"));
    for expected in [false, true] {
        for origin in ORIGINS {
            let mut call = grpc::say_hello("ada");
            *call.uri_mut() = format!("{origin}/hello.Greeter/SayHello").parse().unwrap();
            *call.version_mut() = Version::HTTP_2;
            assert_eq!(is_hit(&grpc::send(&client, call).await), expected, "{origin}");
        }
    }
}
