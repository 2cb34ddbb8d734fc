//! The recipes for tonic and prost.

use std::{
    convert::Infallible,
    future::ready,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use http::{Request, Response};
use prost::Message;
use tokio::net::TcpListener;
use tonic::{
    Status,
    body::Body,
    client::{self, GrpcService},
    codegen::{self, BoxFuture, Bytes, StdError},
    server::{self, NamedService},
    transport::{
        Endpoint, Server,
        server::{Router, TcpIncoming},
    },
};
use tonic_0_12::body::{BoxBody, boxed};
use tonic_prost::ProstCodec;
use tower::{Layer, Service, service_fn};
use tower_singleflight::{GrpcSingleflightLayer, backend::Memory};

use self::map::Search;

mod channel;
mod map;
mod old_tonic;
mod one_service;

/// A service with the bounds of a generated one. Each reply is the number of its execution.
#[derive(Clone, Default)]
struct Prices(Arc<AtomicU64>);

impl NamedService for Prices {
    const NAME: &'static str = "shop.Prices";
}

impl<B: codegen::Body<Error: Into<StdError> + Send> + Send + 'static> Service<Request<B>> for Prices {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Response<Body>, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let execution = self.0.fetch_add(1, Ordering::Relaxed) + 1;
        let method = service_fn(move |_: tonic::Request<()>| ready(Ok::<_, Status>(tonic::Response::new(execution))));
        Box::pin(async move { Ok(server::Grpc::new(ProstCodec::<u64, ()>::default()).unary(method, request).await) })
    }
}

/// The same for tonic 0.12.
#[derive(Clone, Default)]
struct OldPrices(Prices);

impl tonic_0_12::server::NamedService for OldPrices {
    const NAME: &'static str = Prices::NAME;
}

impl Service<Request<BoxBody>> for OldPrices {
    type Response = Response<BoxBody>;
    type Error = Infallible;
    type Future = BoxFuture<Response<BoxBody>, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<BoxBody>) -> Self::Future {
        let reply = Service::call(&mut self.0, request);
        Box::pin(async { Ok(reply.await?.map(boxed)) })
    }
}

fn layer() -> GrpcSingleflightLayer {
    GrpcSingleflightLayer::new(Memory::new(), "shop").ttl(Duration::from_secs(3600))
}

async fn serve(router: Router) -> Endpoint {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(router.serve_with_incoming(TcpIncoming::from(listener)));
    url.parse().unwrap()
}

async fn call<T, M: Message + 'static>(transport: &T, method: &str, message: M) -> u64
where
    T: GrpcService<Body, ResponseBody: codegen::Body<Data = Bytes, Error: Into<StdError>> + Send + 'static> + Clone,
{
    call_path(transport, &format!("/shop.Prices/{method}"), message).await
}

async fn call_path<T, M: Message + 'static>(transport: &T, path: &str, message: M) -> u64
where
    T: GrpcService<Body, ResponseBody: codegen::Body<Data = Bytes, Error: Into<StdError>> + Send + 'static> + Clone,
{
    let mut client = client::Grpc::new(transport.clone());
    assert!(client.ready().await.is_ok());
    let path = path.parse().unwrap();
    client.unary(tonic::Request::new(message), path, ProstCodec::<M, u64>::default()).await.unwrap().into_inner()
}

/// Fails if the order of a map's entries splits the key, or if a value, another field or an unknown field does not.
#[tokio::test]
async fn equal_maps_share_a_reply() {
    #[derive(Message)]
    struct NewerSearch {
        #[prost(uint32, tag = "3")]
        page: u32,
    }

    let server = map::with_search(layer()).layer(Prices::default());
    let search = |text: &str, value: &str| Search {
        text: text.into(),
        labels: ('a'..='z').map(|name| (name.into(), value.into())).collect(),
    };

    for _ in 0..20 {
        assert_eq!(call(&server, "Search", search("tea", "1")).await, 1);
    }
    assert_eq!(call(&server, "Search", search("tea", "2")).await, 2);
    assert_eq!(call(&server, "Search", search("jam", "1")).await, 3);
    assert_eq!(call(&server, "Search", NewerSearch { page: 1 }).await, 4);
    assert_eq!(call(&server, "Search", NewerSearch { page: 2 }).await, 5);
}

#[tokio::test]
async fn named_layer_caches_the_listed_method_of_its_service() {
    let router = Server::builder().add_service(one_service::cached(Prices::default(), layer()));
    let channel = serve(router).await.connect_lazy();
    for (method, expected) in [("GetPrice", 1), ("GetPrice", 1), ("SetPrice", 2), ("SetPrice", 3)] {
        assert_eq!(call(&channel, method, ()).await, expected);
    }
}

/// Fails if the write of a service that caches nothing misses the replies of another service.
#[tokio::test]
async fn named_layer_invalidates_the_replies_of_another_service() {
    let layer = layer();
    let prices = one_service::cached(Prices::default(), layer.clone());
    let stock = one_service::writing(Prices::default(), layer);
    for expected in [1, 2] {
        assert_eq!([call(&prices, "GetPrice", ()).await, call(&prices, "GetPrice", ()).await], [expected; 2]);
        call_path(&stock, "/shop.Stock/Restock", ()).await;
    }
}

/// Fails if one server's reply is served for another, or if neither is cached.
#[tokio::test]
async fn channels_to_two_servers_keep_their_replies() {
    let layer = layer();
    let prices = Prices::default();
    for expected in [1, 2] {
        let endpoint = serve(Server::builder().add_service(prices.clone())).await;
        for _ in 0..2 {
            assert_eq!(call(&channel::transport(&endpoint, layer.clone()), "GetPrice", ()).await, expected);
        }
    }
}

#[tokio::test]
async fn tonic_0_12_caches_with_a_mapped_body() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint: Endpoint = format!("http://{}", listener.local_addr().unwrap()).parse().unwrap();
    old_tonic::serve(
        layer().methods(["/shop.Prices/GetPrice"]).writes(["/shop.Prices/SetPrice"]),
        OldPrices::default(),
        listener,
    );

    let channel = endpoint.connect_lazy();
    for (method, expected) in [("GetPrice", 1), ("GetPrice", 1), ("SetPrice", 2), ("GetPrice", 3)] {
        assert_eq!(call(&channel, method, ()).await, expected);
    }
}

/// Fails if a client misses its own write.
#[tokio::test]
async fn channel_reads_its_own_writes() {
    let endpoint = serve(Server::builder().add_service(Prices::default())).await;
    let transport = channel::transport(&endpoint, layer().writes(["/shop.Prices/SetPrice"]));
    for (method, expected) in [("GetPrice", 1), ("GetPrice", 1), ("SetPrice", 2), ("GetPrice", 3)] {
        assert_eq!(call(&transport, method, ()).await, expected);
    }
}

/// Fails if the guide shows other code than is tested here.
#[test]
fn guide_has_the_recipes() {
    let code = |text: &str| text.replace("pub(super) ", "").replace([' ', '\n'], "");
    let guide = code(include_str!("../../docs/grpc-and-clients.md"));
    let files = [include_str!("grpc/channel.rs"), include_str!("grpc/map.rs"), include_str!("grpc/one_service.rs")];
    let recipes = files.map(|file| file.split_once("\n\n").unwrap().1);

    let old_tonic =
        include_str!("grpc/old_tonic.rs").split("\n\n").find_map(|part| Some(&part[part.find("let layer")?..]));
    for recipe in recipes.into_iter().chain([old_tonic.unwrap()]) {
        assert!(guide.contains(&code(recipe)), "{recipe}");
    }
}
