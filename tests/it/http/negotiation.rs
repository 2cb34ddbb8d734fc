//! One URI with several representations, whose handler sends no `Vary` for them although the layer trusts it.

use support::log::Log;
use tower_singleflight::SingleflightLayer;

use super::support::{Calls, call_number, fleet, get, get_with, request, secs, send, text, trusting_vary};

const BROWSER: &str = "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8";

fn cached(layer: SingleflightLayer) -> SingleflightLayer {
    trusting_vary(layer).ttl(secs(60))
}

/// Fails if a fragment answers a navigation or another fragment, is not cached, or makes the log advise against its header.
#[tokio::test(start_paused = true)]
async fn fragments_have_their_own_keys() {
    let log = Log::install();
    let names = "x-inertia x-inertia-version x-inertia-partial-component x-inertia-partial-data x-inertia-partial-except \
        x-inertia-reset x-inertia-except-once-props x-inertia-error-bag x-inertia-infinite-scroll-merge-intent \
        x-up-version x-up-target x-up-fail-target x-up-mode x-up-fail-mode x-up-origin-mode x-up-context x-up-fail-context \
        x-up-validate x-alpine-request x-alpine-target rsc next-router-state-tree next-router-prefetch \
        next-router-segment-prefetch next-hmr-refresh next-url x-nextjs-data x-middleware-prefetch hx-request \
        hx-request-type turbo-frame x-pjax-container datastar-request fx-request x-barba";
    for name in names.split(' ') {
        let [one, other] = fleet(cached, &Calls::default(), call_number);
        assert_eq!(text(send(&one, get_with("/", name, "a")).await).await, "call 1");
        assert_eq!(text(send(&one, get_with("/", name, "b")).await).await, "call 2", "{name}");
        assert_eq!(text(send(&other, get("/")).await).await, "call 3", "{name}");
        assert_eq!(text(send(&other, get_with("/", name, "a")).await).await, "call 1", "{name}");
    }
    log.assert(&[]);
}

/// Fails if a fragment that only `Accept` selects is shared with a visit, is not cached, or outlasts a write.
#[tokio::test(start_paused = true)]
async fn fragment_types_have_their_own_keys() {
    for accept in [
        &[("accept", "text/vnd.turbo-stream.html, text/html, application/xhtml+xml")][..],
        &[("accept", "text/html;q=0.9, Text/VND.Turbo-Stream.html;charset=utf-8")],
        &[("accept", "text/vnd.turbo-stream.html"), ("accept", "text/html")],
        &[("accept", "text/x-component")],
    ] {
        let [one, other] = fleet(cached, &Calls::default(), call_number);
        let fragment = async |app| text(send(app, request("GET", "/", accept, "")).await).await;
        assert_eq!(fragment(&one).await, "call 1");
        assert_eq!(text(send(&other, get_with("/", "accept", BROWSER)).await).await, "call 2", "{accept:?}");
        assert_eq!(text(send(&one, get("/")).await).await, "call 2");
        assert_eq!(fragment(&other).await, "call 1");

        send(&one, request("PUT", "/", &[], "")).await;
        assert_eq!(fragment(&other).await, "call 4");
    }
}
