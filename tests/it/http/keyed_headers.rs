//! The headers in the default key.

use axum::{Router, body::Body, extract::Request};
use support::log::Log;
use tokio::time::Instant;
use tower_singleflight::{BypassReason, HttpCaching, Identity, Outcome, SingleflightLayer, settings::LayerSettings};

use crate::http::support::{
    Calls, URI, app, caching_fleet, call_number, count_led, get_with, is_hit, layer, outcome, request, secs, send,
    send_all,
};

type Lines<'a> = &'a [(&'a str, &'a str)];

const CHROME: &str =
    "Mozilla/5.0 (Windows NT 10.0; Win64; x64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/140.0.0.0 Safari/537.36";
const FIREFOX: &str = "Mozilla/5.0 (X11; Linux x86_64; rv:143.0) Gecko/20100101 Firefox/143.0";
const IPHONE: &str = "Mozilla/5.0 (iPhone; CPU iPhone OS 18_6 like Mac OS X) AppleWebKit/605.1.15 Version/18.6 Mobile/15E148 Safari/604.1";
const ANDROID: &str = "Mozilla/5.0 (Android 16; Mobile; rv:143.0) Gecko/143.0 Firefox/143.0";

const UNIQUE: Outcome = Outcome::Bypassed(BypassReason::UniqueHeader);

fn cached(layer: SingleflightLayer) -> Router {
    app(&layer.ttl(secs(600)), &Calls::default(), call_number)
}

/// Returns whether the second request receives the response to the first one.
async fn shares(layer: SingleflightLayer, first: Lines<'_>, second: Lines<'_>) -> bool {
    let app = cached(layer);
    assert_eq!(outcome(&send(&app, request("GET", URI, first, Body::empty())).await), Outcome::Led, "{first:?}");
    is_hit(&send(&app, request("GET", URI, second, Body::empty())).await)
}

fn from_file(settings: serde_json::Value) -> SingleflightLayer {
    layer().settings(&serde_json::from_value::<LayerSettings>(settings).unwrap())
}

#[tokio::test(start_paused = true)]
async fn header_that_a_handler_may_read_keeps_requests_apart() {
    for (name, one, other) in [
        ("accept", "application/json", "text/html,*/*;q=0.8"),
        ("accept-language", "de", "en"),
        ("baggage", "shop=a,sentry-trace_id=1", "shop=b,sentry-trace_id=1"),
        ("baggage", "session.id=1,user.id=1", "session.id=1,user.id=2"),
        ("cf-ipcountry", "DE", "US"),
        ("forwarded", "for=10.0.0.1", "for=192.0.2.1"),
        ("origin", "https://a.test", "https://b.test"),
        ("sec-ch-prefers-color-scheme", "dark", "light"),
        ("user-agent", CHROME, IPHONE),
        ("user-agent", CHROME, "Mozilla/5.0 (compatible; Googlebot/2.1; +http://www.google.com/bot.html)"),
        ("user-agent", "orders/1.4", "orders/1.5"),
        ("x-forwarded-for", "10.0.0.1", "192.0.2.1"),
        // The client has forged the first address, and the proxy has added the real one.
        ("x-forwarded-for", "10.0.0.1, 10.0.0.2", "10.0.0.1, 192.0.2.1"),
        ("x-forwarded-for", "10.0.0.1", "private"),
        ("x-real-ip", "[fd00::1]:4711", "2001:db8::1"),
        ("x-amzn-lambda-context", r#"{"identity":{"identity_id":"a"}}"#, r#"{"identity":{"identity_id":"b"}}"#),
        ("x-forwarded-server", "a.test", "b.test"),
        ("x-shop", "a", "b"),
        ("x-transaction-id", "1", "2"),
    ] {
        for (first, second) in
            [(&[(name, one)][..], &[(name, other)][..]), (&[(name, one)], &[]), (&[], &[(name, one)])]
        {
            assert!(!shares(layer(), first, second).await, "{first:?} {second:?}");
            assert!(!shares(layer().outgoing(), first, second).await, "outgoing: {first:?} {second:?}");
        }
    }
    assert!(!shares(layer(), &[("x-a", "1"), ("x-a", "2")], &[("x-a", "2"), ("x-a", "1")]).await);
    assert!(!shares(layer(), &[("x-a", "")], &[]).await);
}

#[tokio::test(start_paused = true)]
async fn header_of_a_connection_or_a_single_request_does_not() {
    for (name, one, other) in [
        ("accept-encoding", "gzip", "br"),
        ("baggage", "sentry-trace_id=1", "sentry-trace_id=2"),
        ("cache-control", "max-age=0", "no-cache"),
        ("cf-ray", "1", "2"),
        ("connection", "close", "keep-alive"),
        ("forwarded", "for=192.0.2.1;proto=https", "for=\"[2001:db8::1]:4711\";proto=https"),
        ("if-none-match", "\"a\"", "\"b\""),
        ("referer", "https://a.test/1", "https://a.test/2"),
        ("sec-ch-ua-platform", "\"Linux\"", "\"Windows\""),
        ("traceparent", "1", "2"),
        ("user-agent", CHROME, "Mozilla/5.0 (Windows NT 10.0; Win64; x64; rv:143.0) Gecko/20100101 Firefox/143.0"),
        ("user-agent", ANDROID, "Mozilla/5.0 (Linux; Android 10; K) Chrome/140.0.0.0 Mobile Safari/537.36"),
        ("x-amzn-trace-id", "1", "2"),
        ("x-envoy-attempt-count", "1", "2"),
        ("x-forwarded-for", "192.0.2.1, 10.0.0.1", "198.51.100.7:4711,10.0.0.2"),
        ("x-request-id", "1", "2"),
        ("x-request-start", "t=1", "t=2"),
    ] {
        assert!(shares(layer(), &[(name, one)], &[(name, other)]).await, "{name}: {one}");
    }
    assert!(shares(layer(), &[("x-a", "1"), ("x-b", "2")], &[("x-b", "2"), ("x-a", "1")]).await);
    assert!(shares(layer(), &[("baggage", "sentry-trace_id=1,session.id=2")], &[]).await);
}

/// Fails unless each value leads once, and so shares its page with no other.
async fn assert_all_differ(name: &str, values: &[&str]) {
    let app = cached(layer());
    for value in values {
        assert_eq!(outcome(&send(&app, get_with(URI, name, value)).await), Outcome::Led, "{value}");
    }
}

/// Fails if a page for one network, such as a VPN, can reach another network or the internet.
#[tokio::test(start_paused = true)]
async fn each_range_that_is_not_global_has_its_own_page() {
    let ipv4 = "8.8.8.8 0.0.0.0 10.0.0.1 100.101.1.2 127.0.0.1 169.254.0.1 172.31.0.1 192.0.0.1 192.168.0.1 198.19.0.1 224.0.0.1 240.0.0.1";
    let ipv6 = "::1 :: 64:ff9b:1::1 2001:2::1 fd7a::1 fe80::1 fec0::1";
    assert_all_differ("x-forwarded-for", &ipv4.split(' ').chain(ipv6.split(' ')).collect::<Vec<_>>()).await;

    for (one, other) in
        [("100.64.0.0", "::ffff:100.127.255.255"), ("100.63.255.255", "100.128.0.0"), ("172.32.0.1", "2606:4700::1")]
    {
        assert!(shares(layer(), &[("x-real-ip", one)], &[("x-real-ip", other)]).await, "{one} {other}");
    }
}

/// Fails if a visitor can be offered the installer of another system.
#[tokio::test(start_paused = true)]
async fn each_system_has_its_own_page() {
    let mac = "Mozilla/5.0 (Macintosh; Intel Mac OS X 10_15_7) AppleWebKit/605.1.15 Version/18.6 Safari/605.1.15";
    let ipad = "Mozilla/5.0 (iPad; CPU OS 18_6 like Mac OS X) AppleWebKit/605.1.15 Mobile/15E148 Safari/604.1";
    let chromebook = "Mozilla/5.0 (X11; CrOS x86_64 14541.0.0) AppleWebKit/537.36 Chrome/140.0.0.0 Safari/537.36";
    let tablet = "Mozilla/5.0 (Linux; Android 10; K) AppleWebKit/537.36 Chrome/140.0.0.0 Safari/537.36";
    assert_all_differ("user-agent", &[CHROME, FIREFOX, IPHONE, ANDROID, mac, ipad, chromebook, tablet]).await;
}

#[tokio::test(start_paused = true)]
async fn one_line_removes_a_header() {
    let layers = || {
        [
            layer().key(|key| key.ignore_headers(["X-Shop"])),
            layer().key(|key| key.ignore_headers(["x-sh*"])),
            layer().identity(Identity::new().ignore_header("x-shop")),
            from_file(serde_json::json!({ "key": { "ignore_headers": ["x-shop"] } })),
        ]
    };
    for (layer, again) in layers().into_iter().zip(layers()) {
        assert!(shares(layer, &[("x-shop", "a")], &[("x-shop", "b")]).await);
        assert!(!shares(again, &[("x-plan", "a")], &[("x-plan", "b")]).await);
    }

    let app = cached(layer().key(|key| key.ignore_headers(["*"])));
    assert_eq!(outcome(&send(&app, get_with(URI, "cookie", "sid=1")).await), Outcome::Bypassed(BypassReason::Identity));
}

/// Fails if a request without a partition loses the header that the partition was meant to replace.
#[tokio::test(start_paused = true)]
async fn header_that_a_partition_replaces_counts_without_one() {
    let by_shop = |shop: Option<&'static str>| {
        layer().identity(Identity::new().ignore_header("x-shop").partition_by(move |_| shop))
    };
    assert!(shares(by_shop(Some("a")), &[("x-shop", "a")], &[("x-shop", "A")]).await);
    assert!(!shares(by_shop(None), &[("x-shop", "a")], &[("x-shop", "b")]).await);
}

#[tokio::test(start_paused = true)]
#[expect(clippy::redundant_closure_for_method_calls, reason = "only the closure is generic over the lifetime")]
async fn one_line_leaves_only_proxies_and_fragments_in_the_key() {
    let layers: [fn() -> SingleflightLayer; 3] = [
        || layer().key(|key| key.trust_vary()),
        || layer().http_caching(HttpCaching::new()),
        || from_file(serde_json::json!({ "key": { "trust_vary": true } })),
    ];
    for layer in layers {
        assert!(shares(layer(), &[("x-shop", "a"), ("user-agent", CHROME)], &[("accept-language", "de")]).await);
        assert!(!shares(layer(), &[("x-forwarded-proto", "http")], &[("x-forwarded-proto", "https")]).await);
        assert!(!shares(layer(), &[("hx-request", "true")], &[]).await);
    }
}

#[tokio::test(start_paused = true)]
async fn write_invalidates_the_copy_for_each_header() {
    let calls = Calls::default();
    let [one, other] = caching_fleet(&calls, call_number);
    let read_all = async || {
        send_all(["de", "en", "fr"].map(|language| (one.clone(), get_with(URI, "accept-language", language)))).await
    };

    assert_eq!([count_led(&read_all().await), count_led(&read_all().await)], [3, 0]);
    send(&other, request("PUT", URI, &[("x-shop", "a")], "")).await;
    assert_eq!(count_led(&read_all().await), 3);
}

fn stamped(number: usize) -> Request {
    get_with(URI, "x-stamp", &number.to_string())
}

#[tokio::test(start_paused = true)]
async fn header_without_repeats_stops_filling_the_cache() {
    let log = Log::install();
    let stacked = |layer: SingleflightLayer| cached(layer.clone()).layer(layer.ttl(secs(600)));
    for app in [cached(layer()), stacked(layer())] {
        for number in 0..100 {
            assert_eq!(outcome(&send(&app, stamped(number)).await), Outcome::Led);
        }
        log.take();

        // A retry repeats a value, and says nothing about the next ones.
        assert!(is_hit(&send(&app, stamped(99)).await));
        for number in 100..110 {
            assert_eq!(outcome(&send(&app, stamped(number)).await), UNIQUE);
        }
        log.assert(&[&["WARN", "100 values without a repeat", "ignore_headers([\"x-stamp\"])"]]);

        let constant = send_all((0..200).map(|_| (app.clone(), get_with(URI, "x-shop", "a")))).await;
        assert_eq!(count_led(&constant), 1);
    }
}

/// Fails if one client with invented values keeps a header's other values out of the cache for good.
#[tokio::test(start_paused = true)]
async fn verdict_about_a_header_ends_with_repeats_or_with_time() {
    for repeats in [10, 0] {
        let app = cached(layer());
        send_all((0..120).map(|number| (app.clone(), stamped(number)))).await;
        assert_eq!(outcome(&send(&app, stamped(120)).await), UNIQUE);

        send_all((0..repeats).map(|_| (app.clone(), stamped(0)))).await;
        tokio::time::sleep(secs(if repeats == 0 { 60 } else { 0 })).await;
        assert_eq!(outcome(&send(&app, stamped(121)).await), Outcome::Led, "{repeats}");
    }
}

#[tokio::test(start_paused = true)]
async fn header_with_many_values_that_repeat_keeps_its_hits() {
    let app = cached(layer());
    for number in 0..300 {
        assert_eq!(outcome(&send(&app, stamped(number)).await), Outcome::Led);
        if number % 50 == 0 {
            assert!(is_hit(&send(&app, stamped(number)).await));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn request_with_a_unique_header_takes_a_permit() {
    let app = cached(layer().max_executions(2));
    send_all((0..100).map(|number| (app.clone(), stamped(number)))).await;

    let start = Instant::now();
    let responses = send_all((100..106).map(|number| (app.clone(), stamped(number)))).await;
    assert!(responses.iter().all(|response| outcome(response) == UNIQUE));
    assert_eq!(start.elapsed().as_secs(), 3);
}
