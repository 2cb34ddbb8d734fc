//! Slow upstreams in this process.

use std::{sync::atomic::Ordering, time::Duration};

use axum::{
    Router,
    http::{
        HeaderMap, StatusCode, Uri,
        header::{ACCEPT_LANGUAGE, AUTHORIZATION, CACHE_CONTROL},
    },
    response::{IntoResponse, Response},
    routing::get,
};
use tokio::{net::TcpListener, time::sleep};
use tonic::transport::{Channel, Endpoint, Server, server::TcpIncoming};
use tower::BoxError;

use crate::{greeter::greeter_server::GreeterServer, http_client::UPSTREAM_REQUESTS, service::SlowGreeter};

/// Starts an HTTP server, and returns the URI of a quote.
pub async fn start_http(work: Duration) -> Result<Uri, BoxError> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let uri = format!("http://{}/quote/{}", listener.local_addr()?, std::process::id()).parse()?;
    let app = Router::new()
        .route("/quote/{id}", get(move |headers| quote(headers, work)))
        .route("/greeting", get(move |headers| greeting(headers, work)));
    tokio::spawn(async move { axum::serve(listener, app).await });
    Ok(uri)
}

async fn quote(headers: HeaderMap, work: Duration) -> Response {
    if !headers.contains_key(AUTHORIZATION) {
        return StatusCode::UNAUTHORIZED.into_response();
    }
    sleep(work).await;
    ([(CACHE_CONTROL, "max-age=60")], "buy low, sell high\n").into_response()
}

/// Like many APIs, this takes an argument from a header, and does not declare that in `Vary`.
async fn greeting(headers: HeaderMap, work: Duration) -> Response {
    // Counted here, because `SharedClient` has no middleware between the layer and reqwest.
    UPSTREAM_REQUESTS.fetch_add(1, Ordering::Relaxed);
    sleep(work).await;
    let is_french = headers.get(ACCEPT_LANGUAGE).is_some_and(|language| language == "fr");
    ([(CACHE_CONTROL, "max-age=60")], if is_french { "bonjour" } else { "hello" }).into_response()
}

/// Starts a gRPC server, and returns a channel to it.
pub async fn start_grpc(work: Duration) -> Result<Channel, BoxError> {
    let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into())?.with_nodelay(Some(true));
    let endpoint = Endpoint::try_from(format!("http://{}", incoming.local_addr()?))?;
    let server = Server::builder().add_service(GreeterServer::new(SlowGreeter::new(work)));
    tokio::spawn(server.serve_with_incoming(incoming));
    Ok(endpoint.connect().await?)
}
