//! The request headers that `SharedClient` puts into the key, and those that it leaves out.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use axum::response::{IntoResponse, Redirect};
use http::{HeaderName, StatusCode, request::Parts};
use reqwest::{Body, Client, Method, Request, Response};
use support::log::Log;
use tower::{Layer, ServiceExt, service_fn};
use tower_singleflight::{HttpCaching, Identity, SingleflightLayer};

use super::{HOUR, layer, shared_client::SharedClient, upstream::Upstream};

const DATE: &str = "Sun, 06 Nov 1994 08:49:37 GMT";

type Lines<'a> = &'a [(&'a str, &'a str)];

async fn send(client: &SharedClient, method: Method, url: &str, lines: Lines<'_>) -> Response {
    let mut request = Request::new(method, url.parse().unwrap());
    for (name, value) in lines {
        request.headers_mut().append(name.parse::<HeaderName>().unwrap(), value.parse().unwrap());
    }
    client.execute(request).await.unwrap()
}

async fn read(client: &SharedClient, upstream: &Upstream, lines: Lines<'_>) -> String {
    send(client, Method::GET, &upstream.url, lines).await.text().await.unwrap()
}

fn ada(layer: SingleflightLayer) -> SharedClient {
    SharedClient::new(Client::new(), "ada", layer)
}

/// Starts an API that answers with the number of its earlier calls.
async fn counter() -> Upstream {
    Upstream::start(|_, earlier| earlier.to_string()).await
}

/// Starts an API that answers with the value of a header, and sends no `Vary`.
async fn echo(name: &'static str) -> Upstream {
    Upstream::start(move |head, _| head.headers.get(name).map_or("none", |value| value.to_str().unwrap()).to_owned())
        .await
}

/// Fails if a waiting or a later request receives the answer for another value of a header, or for no value.
#[tokio::test]
async fn key_separates_arguments_in_headers() {
    let names = [
        "accept",
        "accept-language",
        "prefer",
        "stripe-version",
        "stripe-context",
        "x-goog-fieldmask",
        "x-ms-continuation",
        "x-vault-namespace",
        "x-ebay-c-marketplace-id",
        "sudo",
        "store",
        "stripe-account",
        "xero-tenant-id",
        // These resemble trace and request ids, but can select the answer.
        "baggage",
        "x-transaction-id",
    ];
    let mut mixed = Vec::new();
    for name in names {
        let upstream = echo(name).await;
        // reqwest adds this below the layer.
        let absent = if name == "accept" { "*/*" } else { "none" };
        for client in [ada(layer()), ada(layer().ttl(HOUR))] {
            let with = async |value| read(&client, &upstream, &[(name, value)]).await;
            let concurrent = tokio::join!(with("a/a"), with("b/b"), with("a/a"));
            let later = [with("b/b").await, with("").await, read(&client, &upstream, &[]).await];
            if <[_; 3]>::from(concurrent) != ["a/a", "b/b", "a/a"] || later != ["b/b", "", absent] {
                mixed.push(name);
            }
        }
    }
    assert!(mixed.is_empty(), "{mixed:?}");
}

/// Fails if the order of different headers splits the key, or if two different lists of headers have the same key.
#[tokio::test]
async fn key_ignores_only_the_order_of_names() {
    let upstream = counter().await;
    let client = ada(layer().ttl(HOUR));
    let cases: [(Lines<'_>, &str); 9] = [
        (&[("a", "1"), ("a", "2"), ("b", "3")], "0"),
        (&[("b", "3"), ("a", "1"), ("a", "2")], "0"),
        (&[("a", "2"), ("a", "1"), ("b", "3")], "1"),
        (&[("a", "1"), ("b", "2"), ("b", "3")], "2"),
        (&[("a", "1"), ("a", "b"), ("a", "2")], "3"),
        (&[("a", "1"), ("b", "2")], "4"),
        (&[("a", "1b2")], "5"),
        (&[("a1", "b2")], "6"),
        (&[("b", "2"), ("a", "1")], "4"),
    ];
    for (lines, expected) in cases {
        assert_eq!(read(&client, &upstream, lines).await, expected, "{lines:?}");
    }
}

/// Fails if a header that describes only its own request prevents a hit, or causes a warning.
#[tokio::test]
async fn key_ignores_trace_and_request_ids() {
    let log = Log::install();
    let upstream = counter().await;
    let client = ada(layer().ttl(HOUR));
    for name in [
        "b3",
        "client-request-id",
        "request-id",
        "sentry-trace",
        "traceparent",
        "tracestate",
        "uber-trace-id",
        "x-amzn-trace-id",
        "x-b3-spanid",
        "x-b3-traceid",
        "x-cloud-trace-context",
        "x-correlation-id",
        "x-datadog-parent-id",
        "x-datadog-trace-id",
        "x-ms-client-request-id",
        "x-request-id",
    ] {
        for id in ["1", "2"] {
            assert_eq!(read(&client, &upstream, &[("prefer", "short"), (name, id)]).await, "0", "{name}");
        }
    }
    log.assert(&[]);
}

/// Fails if a byte range is not cut from the cached response, or if a directive is lost or splits the key.
#[tokio::test]
async fn key_leaves_ranges_and_directives_to_the_layer() {
    let upstream = Upstream::start(|_, earlier| ([("cache-control", "max-age=3600")], format!("page {earlier}"))).await;
    let client = ada(layer().http_caching(HttpCaching::new().request_directives(true)));

    assert_eq!(read(&client, &upstream, &[]).await, "page 0");
    assert_eq!(read(&client, &upstream, &[("range", "bytes=0-3")]).await, "page");
    assert_eq!(read(&client, &upstream, &[("range", "bytes=5-5")]).await, "0");
    assert_eq!(read(&client, &upstream, &[("cache-control", "max-age=3600")]).await, "page 0");
    assert_eq!(read(&client, &upstream, &[("cache-control", "no-store")]).await, "page 1");
    assert_eq!(read(&client, &upstream, &[]).await, "page 0");
    assert_eq!(read(&client, &upstream, &[("cache-control", "no-cache")]).await, "page 2");
}

/// Fails if a request with a credential receives or provides any shared answer, even one for the same credential.
#[tokio::test]
async fn credentials_bypass_beside_other_headers() {
    for name in ["authorization", "proxy-authorization", "cookie", "x-api-key", "x-vault-token", "stripe-account"] {
        let upstream = counter().await;
        let client = ada(layer().ttl(HOUR));
        let with = async |value| read(&client, &upstream, &[("prefer", "short"), (name, value)]).await;
        let without = async || read(&client, &upstream, &[("prefer", "short")]).await;

        let answers = [with("Bearer a").await, without().await, with("Bearer a").await, with("Bearer b").await];
        assert_eq!(answers, ["0", "1", "2", "3"], "{name}");
        let (first, second) = tokio::join!(with("Bearer a"), with("Bearer a"));
        assert_ne!(first, second, "{name}");
        assert_eq!(without().await, "1", "{name}");
    }
}

/// Fails if the key overrules the `Identity` of the layer: an ignored cookie must share, and partitions must not.
#[tokio::test]
async fn credentials_follow_the_identity_of_the_layer() {
    let upstream = counter().await;
    let client = ada(layer().ttl(HOUR).identity(Identity::new().ignore_cookies(["_ga"])));
    for (cookie, expected) in [("_ga=1", "0"), ("_ga=2", "0"), ("sid=1", "1")] {
        assert_eq!(read(&client, &upstream, &[("cookie", cookie)]).await, expected);
    }

    let upstream = counter().await;
    let client = ada(layer().ttl(HOUR).identity(Identity::new().partition_by(|_| Some("all"))));
    for (token, expected) in [("Bearer a", "0"), ("Bearer b", "1"), ("Bearer a", "0")] {
        assert_eq!(read(&client, &upstream, &[("authorization", token)]).await, expected);
    }
}

/// Fails if a request without headers receives what a client that keys only on the account has stored for any header,
/// or if the two do not invalidate each other, as they must during a deploy.
#[tokio::test]
async fn key_differs_from_the_account_alone() {
    let upstream = counter().await;
    let layer = layer().ttl(HOUR);
    let execute = service_fn(async |request: http::Request<Body>| {
        Client::new().execute(request.try_into()?).await.map(http::Response::from)
    });
    let service = layer.clone().outgoing().key(|key| key.part("ada")).layer(execute);
    let by_account = async |method| {
        let request = Client::new().request(method, &upstream.url).header("sudo", "root").build().unwrap();
        let response = service.clone().oneshot(request.try_into().unwrap()).await.unwrap();
        Response::from(response.map(Body::wrap)).text().await.unwrap()
    };
    let client = ada(layer);

    assert_eq!([by_account(Method::GET).await, by_account(Method::GET).await], ["0", "0"]);
    assert_eq!(read(&client, &upstream, &[]).await, "1");

    send(&client, Method::PUT, &upstream.url, &[]).await;
    assert_eq!(by_account(Method::GET).await, "3");
    assert_eq!(read(&client, &upstream, &[]).await, "4");
    by_account(Method::PUT).await;
    assert_eq!(read(&client, &upstream, &[]).await, "6");
}

/// Fails if a write, whatever its own headers, leaves the response for any headers or any account in the cache.
#[tokio::test]
async fn write_invalidates_all_variants() {
    let writes: [Lines<'_>; 5] = [
        &[],
        &[("content-type", "text/plain"), ("prefer", "long")],
        &[("if-match", "\"1\"")],
        &[("if-none-match", "*")],
        &[("authorization", "Bearer a"), ("if-unmodified-since", DATE)],
    ];
    for write in writes {
        let upstream = counter().await;
        let layer = layer().ttl(HOUR);
        let clients = ["ada", "bob"].map(|account| SharedClient::new(Client::new(), account, layer.clone()));
        let read_all = async || {
            let mut answers = Vec::new();
            for client in &clients {
                answers.push(read(client, &upstream, &[]).await);
                answers.push(read(client, &upstream, &[("prefer", "short")]).await);
            }
            answers
        };

        assert_eq!(read_all().await, ["0", "1", "2", "3"]);
        assert_eq!(read_all().await, ["0", "1", "2", "3"]);
        send(&clients[0], Method::PUT, &upstream.url, write).await;
        assert_eq!(read_all().await, ["5", "6", "7", "8"], "{write:?}");
    }
}

/// Answers like a code host, which charges for a 200 but not for a 304. `/old` redirects.
async fn code_host(control: &'static str) -> (Upstream, Arc<AtomicUsize>) {
    let paid = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&paid);
    let answer = move |head: &Parts, _| {
        let headers = [("cache-control", control), ("etag", "\"1\""), ("last-modified", DATE)];
        if head.uri.path() == "/old" {
            return Redirect::permanent("/").into_response();
        }
        if head.headers.contains_key("if-none-match") || head.headers.contains_key("if-modified-since") {
            return (StatusCode::NOT_MODIFIED, headers).into_response();
        }
        counted.fetch_add(1, Ordering::Relaxed);
        (headers, "repository").into_response()
    };
    (Upstream::start(answer).await, paid)
}

/// Fails if the caller's validator is removed from a request, by the layer or after a redirect.
#[tokio::test]
async fn own_validator_keeps_its_free_304() {
    for control in ["private, max-age=60", "public, max-age=60"] {
        let (upstream, paid) = code_host(control).await;
        for client in [ada(layer()), ada(layer().http_caching(HttpCaching::new()))] {
            for path in ["/", "/old"] {
                for validator in [("if-none-match", "\"1\""), ("if-modified-since", DATE)] {
                    let response = send(&client, Method::GET, &format!("{}{path}", upstream.url), &[validator]).await;
                    let seen = (response.status(), paid.load(Ordering::Relaxed));
                    assert_eq!(seen, (StatusCode::NOT_MODIFIED, 0), "{control} {path} {validator:?}");
                }
            }
        }
    }
}

/// Fails if a conditional request is answered from the cache, loses its condition, or replaces the cached response.
#[tokio::test]
async fn own_validator_bypasses_a_cached_response() {
    for (name, value) in [
        ("if-none-match", "\"1\""),
        ("if-modified-since", DATE),
        ("if-match", "\"1\""),
        ("if-unmodified-since", DATE),
        ("if-range", "\"1\""),
    ] {
        let upstream = echo(name).await;
        let client = ada(layer().ttl(HOUR));

        assert_eq!(read(&client, &upstream, &[]).await, "none");
        assert_eq!(read(&client, &upstream, &[(name, value)]).await, value, "{name}");
        assert_eq!(read(&client, &upstream, &[(name, value), ("range", "bytes=0-")]).await, value, "{name}");
        assert_eq!(read(&client, &upstream, &[]).await, "none");
        assert_eq!(upstream.calls(), 3, "{name}");
    }
}

/// Fails if the validators that the layer adds are taken for the caller's, or do not reach the upstream.
#[tokio::test]
async fn layer_revalidates_with_its_own_validators() {
    let (upstream, paid) = code_host("no-cache").await;
    let client = ada(layer().http_caching(HttpCaching::new().store_no_cache(true)));

    for _ in 0..3 {
        assert_eq!(read(&client, &upstream, &[("prefer", "short")]).await, "repository");
    }
    assert_eq!((upstream.calls(), paid.load(Ordering::Relaxed)), (3, 1));
}
