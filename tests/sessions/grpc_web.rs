//! tonic-web outside and inside the layer.

use std::{
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use http::Request;
use tokio::net::TcpListener;
use tonic::{
    Status,
    body::Body,
    server::Grpc,
    service::Routes,
    transport::{Server, server::TcpIncoming},
};
use tonic_prost::ProstCodec;
use tonic_web::GrpcWebLayer;
use tower::service_fn;
use tower_singleflight::{GrpcSingleflightLayer, backend::Memory};

fn layer() -> GrpcSingleflightLayer {
    GrpcSingleflightLayer::new(Memory::new(), "shop").methods(["/shop.Prices/GetPrice"]).ttl(Duration::from_secs(3600))
}

/// Returns a method whose reply is the number of its execution.
fn routes() -> Routes {
    let executions = Arc::new(AtomicU64::new(0));
    let method = service_fn(move |_: tonic::Request<()>| {
        std::future::ready(Ok::<_, Status>(tonic::Response::new(executions.fetch_add(1, Ordering::Relaxed) + 1)))
    });
    let service = service_fn(move |request: Request<axum::body::Body>| {
        let method = method.clone();
        async move {
            Ok::<_, Infallible>(Grpc::new(ProstCodec::<u64, ()>::default()).unary(method, request.map(Body::new)).await)
        }
    });
    axum::Router::new().route_service("/shop.Prices/GetPrice", service).into()
}

/// Calls the method twice as a browser does, and returns the replies.
async fn call_twice(address: std::net::SocketAddr) -> Vec<u8> {
    let mut replies = Vec::new();
    for _ in 0..2 {
        let call = reqwest::Client::new().post(format!("http://{address}/shop.Prices/GetPrice"));
        let response = call.header("content-type", "application/grpc-web+proto").body(vec![0; 5]).send().await.unwrap();
        let body = response.bytes().await.unwrap();
        assert!(body.ends_with(b"grpc-status:0\r\n"), "{body:?}");
        replies.push(body[6]);
    }
    replies
}

async fn listen() -> (std::net::SocketAddr, TcpIncoming) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    (listener.local_addr().unwrap(), listener.into())
}

#[tokio::test]
async fn browsers_share_replies_with_tonic_web_outside() {
    let (address, incoming) = listen().await;
    let mut server = Server::builder().accept_http1(true).layer(GrpcWebLayer::new()).layer(layer());
    tokio::spawn(server.add_routes(routes()).serve_with_incoming(incoming));
    assert_eq!(call_twice(address).await, [1, 1]);
}

/// Fails if the wrong order breaks calls, or is silent.
#[tokio::test]
async fn tonic_web_inside_is_named_in_the_log() {
    let log = support::log::Log::install();
    let (address, incoming) = listen().await;
    let mut server = Server::builder().accept_http1(true).layer(layer()).layer(GrpcWebLayer::new());
    tokio::spawn(server.add_routes(routes()).serve_with_incoming(incoming));
    assert_eq!(call_twice(address).await, [1, 2]);
    log.assert(&[&["WARN", "put `GrpcWebLayer` outside"]]);
}
