//! `public(true)`: what a handler receives, and what the layer does about pages that are not public after all.

mod downstream;
mod logins;
mod requests;

use std::net::SocketAddr;

use axum::{
    Router,
    extract::{ConnectInfo, Request},
};
use tower_singleflight::SingleflightLayer;

use crate::http::support::{Calls, URI, app, layer, request, secs};

type Lines<'a> = &'a [(&'a str, &'a str)];

fn public() -> SingleflightLayer {
    layer().ttl(secs(60)).public(true)
}

/// Returns a `GET` with these headers, from a TCP peer.
fn visit(lines: Lines<'_>) -> Request {
    let mut request = request("GET", URI, lines, "");
    request.extensions_mut().insert(ConnectInfo(SocketAddr::from(([127, 0, 0, 1], 4711))));
    request
}

/// Returns all that a handler can learn about its client, in sorted lines.
fn seen(request: &Request) -> String {
    let headers = request.headers().iter().filter(|(name, _)| *name != "singleflight-fence");
    let mut lines: Vec<_> = headers.map(|(name, value)| format!("{name}: {}", value.to_str().unwrap())).collect();
    lines.extend(request.extensions().get::<ConnectInfo<SocketAddr>>().map(|_| "peer".to_owned()));
    lines.sort();
    lines.join("\n")
}

fn echo(layer: &SingleflightLayer) -> Router {
    app(layer, &Calls::default(), |request, _| seen(request))
}
