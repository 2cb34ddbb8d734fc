//! The layer with tower-http's `TraceLayer`.

use std::time::Duration;

use http::{Request, Response};
use tower::ServiceBuilder;
use tower_http::trace::TraceLayer;

use super::{SlowHandler, assert_shares, layer};
use crate::http::support::Calls;

/// Fails if a follower or its response passes through an inner layer.
#[tokio::test(start_paused = true)]
async fn outer_trace_records_requests_and_inner_trace_records_executions() {
    let counts = [(); 4].map(|()| Calls::default());
    let [requests, responses, inner_requests, inner_responses] = counts.clone();
    // Two layers, because the body types differ.
    let outside = TraceLayer::new_for_http()
        .on_request(move |_: &Request<_>, _: &_| {
            _ = requests.next();
        })
        .on_response(move |_: &Response<_>, _: Duration, _: &_| {
            _ = responses.next();
        });
    let inside = TraceLayer::new_for_http()
        .on_request(move |_: &Request<_>, _: &_| {
            _ = inner_requests.next();
        })
        .on_response(move |_: &Response<_>, _: Duration, _: &_| {
            _ = inner_responses.next();
        });
    let handler = SlowHandler::default();
    assert_shares(
        &ServiceBuilder::new().layer(outside).layer(layer()).layer(inside).service(handler.clone()),
        &handler.calls,
    )
    .await;
    assert_eq!(counts.map(|calls| calls.count()), [10, 10, 2, 2]);
}
