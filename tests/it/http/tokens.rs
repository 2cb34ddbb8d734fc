//! Responses that give their client a session, a cart or a CSRF token outside of a cookie.

use std::future::ready;

use axum::body::Body;
use http::{HeaderMap, HeaderName, StatusCode};
use http_body_util::BodyExt;
use tokio::time::sleep;
use tower_singleflight::HttpCaching;

use super::support::{BodyEnd, Calls, URI, caching_fleet, fleet, get, header, secs, send, send_all, slow_body};

/// Returns how many of four clients receive the first value of a header: the leader, a follower on each replica, and a later client.
async fn receivers(name: &'static str, body: fn() -> Body) -> usize {
    let [one, other] = caching_fleet(&Calls::default(), move |_, call| ([(name, call.to_string())], body()));
    let mut responses = send_all([&one, &one, &other].map(|app| (app.clone(), get(URI)))).await;
    responses.push(send(&other, get(URI)).await);
    responses.iter().filter(|response| header(response, name) == Some("1")).count()
}

fn streamed() -> Body {
    slow_body(&["a", "b"], BodyEnd::Complete)
}

/// Fails if visitors would share a cart or a session.
#[tokio::test(start_paused = true)]
async fn token_reaches_only_its_own_client() {
    let names = "sw-context-token x-xsrf-token x-csrftoken woocommerce-session x_csrf_token x-csrf anti-csrf x-sessionid \
                 x-session x-refresh-token x-id-token x-guest-token x-jwt requestverificationtoken x-spree-order-token \
                 cocart-api-cart-key x-wp-nonce session-token-bin vendure-auth-token mcp-session-id x-authorization";
    for name in names.split(' ') {
        assert_eq!(receivers(name, Body::empty).await, 1, "{name}");
        assert_eq!(receivers(name, streamed).await, 1, "{name}");
    }
}

/// Fails if a list loses its hits or the token of its next page.
#[tokio::test(start_paused = true)]
async fn pagination_token_is_shared() {
    let names = "x-next-page-token x-nextpagetoken next-token x-continuation-token x-pagination-token x-cursor-token sync-token \
                 x-next-id-token x-next-order-token x-search-context-token page-token-bin x-session-count x-has-session";
    for name in names.split(' ') {
        assert_eq!(receivers(name, Body::empty).await, 4, "{name}");
    }
}

/// Fails if a token is copied because it arrives after the decision to share, or if its own client loses it.
#[tokio::test(start_paused = true)]
async fn token_in_the_trailers_reaches_only_its_own_client() {
    for body in [|| Body::from("page"), streamed] {
        let [one, other] = caching_fleet(&Calls::default(), move |_, call| {
            let lines = ["x-csrf-token", "x-next-page-token"].map(|name| (HeaderName::from_static(name), call.into()));
            Body::new(body().with_trailers(ready(Some(Ok(HeaderMap::from_iter(lines))))))
        });
        let has_token = async |app| {
            let body = send(app, get(URI)).await.into_body().collect().await.unwrap();
            assert_eq!(body.trailers().unwrap()["x-next-page-token"], "1");
            body.trailers().unwrap().contains_key("x-csrf-token")
        };

        assert_eq!(tokio::join!(biased; has_token(&one), has_token(&one), has_token(&other)), (true, false, false));
        assert!(!has_token(&other).await);
    }
}

/// Fails if a revalidation stores the token of its 304, or withholds it from its own client.
#[tokio::test(start_paused = true)]
async fn token_of_a_304_reaches_only_its_own_client() {
    let respond = |request: &http::Request<Body>, call: usize| {
        let is_conditional = request.headers().contains_key("if-none-match");
        let status = if is_conditional { StatusCode::NOT_MODIFIED } else { StatusCode::OK };
        let token = is_conditional.then(|| [("x-xsrf-token", call.to_string())]);
        (status, [("etag", "\"a\""), ("cache-control", "max-age=5")], token, ())
    };
    let [one, other] = fleet(|layer| layer.http_caching(HttpCaching::new()), &Calls::default(), respond);
    send(&one, get(URI)).await;
    sleep(secs(6)).await;

    assert_eq!(header(&send(&one, get(URI)).await, "x-xsrf-token"), Some("2"));
    assert_ne!(header(&send(&other, get(URI)).await, "x-xsrf-token"), Some("2"));
}
