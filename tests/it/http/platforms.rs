//! What load balancers, CDNs, meshes and tracers add to a request.

use axum::{Router, extract::Request};
use support::platforms::{self, Headers};
use tower_singleflight::{BypassReason, Identity, Outcome, SingleflightLayer};

use crate::http::support::{
    Calls, URI, app, call_number, fleet, get, get_with, is_hit, layer, outcome, request, secs, send, send_all,
    trusting_vary,
};

pub(super) fn visit(headers: &Headers) -> Request {
    let lines: Vec<_> = headers.iter().map(|(name, value)| (&**name, &**value)).collect();
    request("GET", URI, &lines, "")
}

/// Returns the number of executions for a burst of 50 visitors on two replicas.
async fn executions(is_public: bool, visitor: impl Fn(usize) -> Headers) -> usize {
    let calls = Calls::default();
    let apps = fleet(|layer| layer.ttl(secs(60)).public(is_public), &calls, call_number);
    send_all((0..50).map(|number| (apps[number % 2].clone(), visit(&visitor(number))))).await;
    calls.count()
}

/// Fails if a platform's own header splits a page, or if one that handlers read no longer does.
#[tokio::test(start_paused = true)]
async fn visitors_with_one_browser_cause_one_execution() {
    let platforms = platforms::all();
    assert!(platforms.len() > 40);
    for platform in platforms {
        let executions = executions(false, |number| platform.similar_visitor("/report", number)).await;
        assert_eq!(executions, if platform.needs_public { 50 } else { 1 }, "{}", platform.name);
    }
}

#[tokio::test(start_paused = true)]
async fn all_visitors_of_a_public_page_cause_one_execution() {
    for platform in platforms::all() {
        assert_eq!(executions(true, |number| platform.any_visitor("/report", number)).await, 1, "{}", platform.name);
    }
}

fn cached(layer: SingleflightLayer) -> Router {
    app(&layer.ttl(secs(60)), &Calls::default(), call_number)
}

/// Fails if a login cookie passes for an affinity cookie, or hides behind or inside one.
#[tokio::test(start_paused = true)]
async fn only_the_exact_names_of_edge_cookies_are_ignored() {
    let app = cached(layer());
    send(&app, get(URI)).await;
    assert!(is_hit(&send(&app, get_with(URI, "cookie", "AWSALB=1; __cf_bm=2")).await));
    for line in
        ["AWSELBAuthSessionCookie-0=1", "CF_Authorization=1", "AppServiceAuthSession=1", "__cf_bm=1; _ga=1", "awsalb=1"]
    {
        let outcome = outcome(&send(&app, get_with(URI, "cookie", line)).await);
        assert_eq!(outcome, Outcome::Bypassed(BypassReason::Identity), "{line}");
    }

    let has_cookie = |request: &Request, _| request.headers().contains_key("cookie").to_string();
    let app = crate::http::support::app(&layer(), &Calls::default(), has_cookie);
    let response = send(&app, get_with(URI, "cookie", "AWSALB=1, sid=2")).await;
    assert_eq!(crate::http::support::text(response).await, "false");
}

/// Fails if one workload receives the response of another, under any setting of the key.
#[tokio::test(start_paused = true)]
async fn workload_is_in_the_key_unless_the_identity_ignores_it() {
    let certificate = |name| format!("By=spiffe://mesh/shop;Hash=1;URI=spiffe://mesh/{name}");
    for (name, one, other) in [
        ("x-forwarded-client-cert", certificate("web"), certificate("billing")),
        ("l5d-client-id", "web".into(), "billing".into()),
        ("dapr-caller-app-id", "web".into(), "billing".into()),
    ] {
        let by_tenant = Identity::new().partition_by(|_| Some("acme"));
        for layer in
            [layer(), trusting_vary(layer()), layer().key(|key| key.ignore_headers(["*"])), layer().identity(by_tenant)]
        {
            let app = cached(layer);
            let mut hits = Vec::new();
            for request in [get_with(URI, name, &one), get_with(URI, name, &one), get_with(URI, name, &other), get(URI)]
            {
                hits.push(is_hit(&send(&app, request).await));
            }
            assert_eq!(hits, [false, true, false, false], "{name}");
        }

        let ignoring = cached(layer().identity(Identity::new().ignore_header(name)));
        send(&ignoring, get_with(URI, name, &one)).await;
        assert!(is_hit(&send(&ignoring, get_with(URI, name, &other)).await));
        let guarding = cached(layer().identity(Identity::new().header(name)));
        assert_eq!(
            outcome(&send(&guarding, get_with(URI, name, &one)).await),
            Outcome::Bypassed(BypassReason::Identity)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn certificate_of_a_user_still_bypasses() {
    for line in
        ["Hash=1;Subject=\"CN=ada\"", "Hash=1;Subject=\"CN=ada\",By=spiffe://mesh/shop;URI=spiffe://mesh/edge", ""]
    {
        let response = send(&cached(layer()), get_with(URI, "x-forwarded-client-cert", line)).await;
        assert_eq!(outcome(&response), Outcome::Bypassed(BypassReason::Identity), "{line}");
    }
}

#[tokio::test(start_paused = true)]
async fn original_url_overrides_nothing_if_it_repeats_the_target() {
    let inner = cached(layer());
    let nested =
        Router::new().nest("/shop", Router::new().route("/report", axum::routing::get(async || ())).layer(layer()));
    for (app, uri, line, expected) in [
        (&inner, "/report?a=1", "/report?a=1", Outcome::Led),
        (&inner, "/report?a=1", "/report", Outcome::Bypassed(BypassReason::Override)),
        (&inner, "/report", "/admin", Outcome::Bypassed(BypassReason::Override)),
        (&nested, "/shop/report", "/shop/report", Outcome::Led),
        (&nested, "/shop/report", "/report", Outcome::Bypassed(BypassReason::Override)),
    ] {
        assert_eq!(outcome(&send(app, get_with(uri, "x-original-url", line)).await), expected, "{uri} {line}");
    }
}

#[tokio::test(start_paused = true)]
async fn bypass_with_a_repeated_target_takes_a_permit() {
    let app = cached(layer().max_executions(2).limit_bypassed(true));
    let start = tokio::time::Instant::now();
    let signed_in = || request("GET", URI, &[("x-original-url", "/report"), ("cookie", "sid=1")], "");
    send_all((0..6).map(|_| (app.clone(), signed_in()))).await;
    assert_eq!(start.elapsed().as_secs(), 3);
}
