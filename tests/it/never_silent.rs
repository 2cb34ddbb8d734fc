//! Each cause that keeps a layer from saving work has one line in the log, with a guide or a remedy that works.

use axum::{Router, extract::Request, routing::any};
use support::log::Log;
use tokio::time::sleep;
use tower_singleflight::{
    BodyKey, BypassReason, GrpcSingleflightLayer, Identity, Mode, Outcome, SingleflightLayer, backend::Memory,
};

use crate::{
    grpc::support as grpc,
    http::support::{URI, get_with, is_hit, layer, outcome, request, secs, send, text},
    long::savings::assert_names_a_guide,
};

/// Returns a router that answers with the cookies that it has received.
fn cached(layer: SingleflightLayer) -> Router {
    Router::new().fallback(cookies).layer(layer.ttl(secs(60)))
}

async fn cookies(request: Request) -> String {
    let lines = request.headers().get_all("cookie").iter();
    lines.map(|line| String::from_utf8_lossy(line.as_bytes())).collect::<Vec<_>>().join(" | ")
}

/// Sends a header with three values, and returns whether the last request was a hit.
async fn shares(app: &Router, name: &str, value: impl Fn(u8) -> String) -> bool {
    let mut is_shared = false;
    for number in 0..3 {
        let response = send(app, get_with(URI, name, &value(number))).await;
        is_shared = is_hit(&response);
        text(response).await;
    }
    is_shared
}

#[tokio::test(start_paused = true)]
async fn header_of_a_gateway_is_named_once() {
    let log = Log::install();
    // Envoy at the edge, and two of Azure App Service.
    for name in ["x-forwarded-client-cert", "x-arr-clientcert", "x-original-url"] {
        for mode in [Mode::On, Mode::Shadow] {
            assert!(!shares(&cached(layer().mode(mode)), name, |number| format!("s3cret{number}")).await);
            let [line] = <[String; 1]>::try_from(log.take()).unwrap();
            assert_names_a_guide(&line);
            assert!(line.contains(name) && line.contains("INFO") && !line.contains("s3cret"), "{line}");
        }

        let mended = cached(layer().identity(Identity::new().ignore_header(name)));
        assert!(shares(&mended, name, |number| number.to_string()).await);
        log.assert(&[]);
    }
}

/// Fails if a cookie is named that is ignored, or if text is logged that may be a value.
#[tokio::test(start_paused = true)]
async fn each_cookie_is_named_once() {
    let log = Log::install();
    let line = |number| format!("_ga=s3cret{number}; _fbp=s3cret; theme=a,b");
    let ignoring = |names: &[&str]| cached(layer().identity(Identity::new().ignore_cookies(names)));

    assert!(!shares(&ignoring(&["theme"]), "cookie", line).await);
    let [logged] = <[String; 1]>::try_from(log.take()).unwrap();
    assert!(["INFO", "cookie \"_ga\"", "cookie \"_fbp\""].iter().all(|part| logged.contains(part)), "{logged}");
    assert!(!logged.contains("theme") && !logged.contains("s3cret"), "{logged}");
    assert!(shares(&ignoring(&["theme", "_ga", "_fbp"]), "cookie", line).await);
    assert!(!shares(&ignoring(&[]), "cookie", |_| "s3cret".into()).await);
    let [line] = <[String; 1]>::try_from(log.take()).unwrap();
    assert!(line.contains("is malformed") && !line.contains("s3cret"), "{line}");
}

/// Fails if the log names a header that is in the key, or advises what is already set.
#[tokio::test(start_paused = true)]
async fn only_the_cause_is_named() {
    let log = Log::install();
    let by_tenant = cached(layer().key(|key| key.header("x-tenant")));
    send(&by_tenant, request("GET", URI, &[("x-tenant", "a"), ("authorization", "b")], "")).await;
    log.assert(&[&["INFO", "\"authorization\""]]);

    let identity = Identity::new().ignore_header("authorization").partition_by(|_| None::<String>);
    send(&cached(layer().identity(identity)), get_with(URI, "authorization", "b")).await;
    log.assert(&[&["INFO", "comes with no partition"]]);
}

/// Fails if the log offers to ignore it, which would let a cache hit skip a permission check.
#[tokio::test(start_paused = true)]
async fn line_about_a_credential_offers_no_way_around_a_login() {
    let log = Log::install();
    for name in ["authorization", "cookie", "x-api-key"] {
        send(&cached(layer()), get_with(URI, name, "sid=1")).await;
        let [line] = <[String; 1]>::try_from(log.take()).unwrap();
        assert_names_a_guide(&line);
        assert!(line.contains("keys.md"), "{line}");
    }
}

/// Fails if invented names flood the log, or hide a real cause for good.
#[tokio::test(start_paused = true)]
async fn invented_names_are_bounded() {
    let (log, app) = (Log::install(), cached(layer()));
    for number in 0..500 {
        send(&app, get_with(URI, "cookie", &format!("invented{number}=1"))).await;
    }
    let lines = log.take();
    assert!(lines.len() <= 5 && lines.iter().all(|line| line.matches("invented").count() <= 32), "{lines:#?}");

    sleep(secs(60)).await;
    for _ in 0..1000 {
        send(&app, get_with(URI, "x-arr-clientcert", "web")).await;
    }
    let lines = log.take();
    let is_named = |line: &&String| line.contains("share no response") && line.contains("x-arr-clientcert");
    assert_eq!(lines.iter().filter(is_named).count(), 1, "{lines:#?}");
}

/// Fails if the messages about invented cookies use up the limit of another kind.
#[tokio::test(start_paused = true)]
async fn invented_names_suppress_no_other_kind() {
    let log = Log::install();
    let paths = || (0..50).map(|number| format!("/{number}"));
    let routes = paths().fold(Router::new(), |routes, path| routes.route(&path, any(cookies)));
    let app = routes.layer(layer().outgoing().ttl(secs(60)));
    for (number, path) in paths().enumerate() {
        send(&app, get_with(&path, "cookie", &format!("invented{number}=1"))).await;
    }
    assert_eq!(log.take().len(), 20);

    send(&app, request("PUT", "/1", &[], "")).await;
    log.assert(&[&["WARN", "invalidates only its own URI"]]);
}

#[tokio::test(start_paused = true)]
async fn header_that_splits_the_key_is_named_once() {
    let log = Log::install();
    for name in ["correlation_id", "x-forwarded-server"] {
        for mode in [Mode::On, Mode::Shadow] {
            assert!(!shares(&cached(layer().mode(mode)), name, |number| number.to_string()).await);
            // A prediction ends in the background.
            sleep(secs(1)).await;
            log.assert(&[&["INFO", name, "part of the key", "keys.md"]]);
        }

        // Without a TTL, each request is a miss, and is inspected.
        let mended = layer().key(move |key| key.ignore_forwarded([name]));
        shares(&Router::new().fallback(cookies).layer(mended.clone()), name, |number| number.to_string()).await;
        assert!(shares(&cached(mended), name, |number| number.to_string()).await);
        log.assert(&[]);
    }
}

/// Fails if a header is named that is equal in all requests for a URI, or that is meant to select a response.
#[tokio::test(start_paused = true)]
async fn header_that_splits_nothing_is_not_named() {
    let log = Log::install();
    let app = Router::new().fallback(cookies).layer(layer());
    for number in 0..6 {
        let path = format!("/products/{}", number / 2);
        let (target, forwarded) = (number.to_string(), format!("for=10.0.0.{number};proto=https"));
        let headers = [("x-envoy-original-path", &*path), ("forwarded", &forwarded), ("hx-target", &target)];
        send(&app, request("GET", &path, &headers, "")).await;
    }
    log.assert(&[]);
}

/// Fails if an ignored parameter splits the key through a proxy's copy, or if any other difference in the copy is lost.
#[tokio::test(start_paused = true)]
async fn ignored_query_is_ignored_in_a_forwarded_path() {
    let app = cached(layer().key(|key| key.ignore_query(["utm_*"])));
    for (query, name, copy, is_shared) in [
        ("?page=2", "x-envoy-original-path", "/shop/p?page=2", false),
        ("?utm_a=1&page=2", "x-envoy-original-path", "/shop/p?utm_a=1&page=2", true),
        ("?page=2&utm_a=2", "x-envoy-original-path", "/shop/p?page=2&utm_a=2", true),
        ("?page=2&utm_a=2", "x-envoy-original-path", "/other/p?page=2&utm_a=2", false),
        ("?page=2&utm_a=2", "x-envoy-original-path", "/shop/p?page=3&utm_a=2", false),
        ("?page=2", "x-envoy-original-path", "/shop/p?page=2&utm_a=2", false),
        ("", "x-forwarded-uri", "/p", false),
        ("?utm_a=1", "x-forwarded-uri", "/p?utm_a=1", true),
        ("", "x-forwarded-host", "a.test", false),
        ("?utm_a=1", "x-forwarded-host", "a.test?utm_a=1", false),
    ] {
        let response = send(&app, get_with(&format!("/p{query}"), name, copy)).await;
        assert_eq!(is_hit(&response), is_shared, "{query} {name}: {copy}");
    }
}

const CONSENT: &str = r#"consent={"stamp":"a b",necessary:true}"#;

/// Fails if a real browser's cookie causes a bypass, or if a cookie that hides in an ignored one reaches a shared handler.
#[tokio::test(start_paused = true)]
async fn ambiguous_ignored_cookie_is_removed() {
    let identity = || Identity::new().ignore_cookies(["_ga", "consent", "g_state"]);
    for (lines, seen) in [
        (&[CONSENT][..], ""),
        (&["_ga=1, sid=1"], ""),
        (&[&format!("_ga=1; {CONSENT}; _ga=2")], "_ga=1; _ga=2"),
        (&["g_state={\"i_l\":0,\"name\":\"Jürgen\"}", "_ga=1"], "_ga=1"),
    ] {
        let headers: Vec<_> = lines.iter().map(|line| ("cookie", *line)).collect();
        let by_content = Router::new()
            .fallback(cookies)
            .layer(layer().identity(identity()).ttl(secs(60)).body_key(BodyKey::digest()));
        for (method, app) in [("GET", cached(layer().identity(identity()))), ("POST", by_content)] {
            assert_eq!(text(send(&app, request(method, URI, &headers, "")).await).await, seen);
            assert!(is_hit(&send(&app, request(method, URI, &[], "")).await), "{method} {lines:?}");
        }
    }
}

/// Fails if a request that shares nothing loses a cookie, or if an ignored cookie splits the partition of a user.
#[tokio::test(start_paused = true)]
async fn cookies_of_a_user_stay() {
    let identity = Identity::new().ignore_cookies(["consent"]);
    let line = format!("sid=1; {CONSENT}");
    let response = send(&cached(layer().identity(identity.clone())), get_with(URI, "cookie", &line)).await;
    assert_eq!(outcome(&response), Outcome::Bypassed(BypassReason::Identity));
    assert_eq!(text(response).await, line);

    let per_user = cached(layer().identity(identity.partition_by(|_| Some("user"))));
    assert_eq!(text(send(&per_user, get_with(URI, "cookie", &line)).await).await, "sid=1");
    assert!(is_hit(&send(&per_user, get_with(URI, "cookie", "sid=1; consent=a,b")).await));
    assert!(!is_hit(&send(&per_user, get_with(URI, "cookie", "sid=2; consent=a,b")).await));
}

/// Fails if a typo goes unnoticed, or if a method that is only rare causes a warning.
#[tokio::test(start_paused = true)]
async fn grpc_method_that_never_matches_is_named_once() {
    let log = Log::install();
    let server = |methods: &[&str]| {
        let layer = GrpcSingleflightLayer::new(Memory::new(), "test").methods(methods.iter().copied());
        grpc::server(&layer, &Default::default(), |_, _, _| grpc::ok("hello"))
    };
    let call = async |server: &grpc::App, times| {
        drop(grpc::burst(std::slice::from_ref(server), times, |_| grpc::say_hello("ada")).await);
    };

    for method in ["/Greeter/SayHello", "/hello.Greeter/say_hello", "/hello.v1.Greeter/Say*", "/hello.Greeter/SayHelo"]
    {
        call(&server(&[method]), 3).await;
        log.assert(&[&[
            "WARN",
            &format!("the method \"{method}\""),
            "\"/hello.Greeter/SayHello\" pass through",
            ".proto",
        ]]);
    }

    // Its first call may be yet to come.
    for (method, level) in [("/hello.Greeter/SayHellos", "WARN"), ("/hello.Greeter/ListGuests", "INFO")] {
        let unused = server(&[method]);
        call(&unused, 3).await;
        log.assert(&[]);
        call(&unused, 200).await;
        log.assert(&[&[level, method]]);
    }

    let right = server(&["/hello.Greeter/Say*", "/hello.Greeter/SayHello"]);
    call(&right, 1).await;
    sleep(secs(60)).await;
    for _ in 0..2 {
        let mut other = grpc::say_hello("ada");
        *other.uri_mut() = "/hello.Greeter/Forget".parse().unwrap();
        grpc::send(&right, other).await;
        sleep(secs(60)).await;
    }
    grpc::send(&right, grpc::request(&[("x-arr-clientcert", "web")], grpc::message("ada"))).await;
    log.assert(&[&["header \"x-arr-clientcert\""]]);
}

#[tokio::test(start_paused = true)]
async fn cookie_without_a_name_is_not_logged() {
    let log = Log::install();
    send(&cached(layer()), get_with(URI, "cookie", "c2VjcmV0IHRva2VuIHh5eg==")).await;
    log.assert(&[&["INFO", "is malformed"]]);
}
