//! The layer on a server of tonic 0.12, whose router accepts only its own body type.

use http::Request;
use tonic_0_12 as tonic;
use tower::ServiceBuilder;
use tower_singleflight::{GrpcSingleflightLayer, middleware::RequestBody};

pub(super) fn serve(layer: GrpcSingleflightLayer, prices: super::OldPrices, listener: tokio::net::TcpListener) {
    let layer = ServiceBuilder::new()
        .layer(layer)
        .map_request(|call: Request<RequestBody<tonic::body::BoxBody>>| call.map(tonic::body::boxed));

    let incoming = tonic::transport::server::TcpIncoming::from_listener(listener, true, None).unwrap();
    tokio::spawn(tonic::transport::Server::builder().layer(layer).add_service(prices).serve_with_incoming(incoming));
}
