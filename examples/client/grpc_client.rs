//! The same for gRPC: a `Channel` of tonic that shares responses.

use std::sync::atomic::Ordering;

use http::{Request, Response};
use tonic::{
    body::Body,
    transport::{self, Channel},
};
use tower::{BoxError, ServiceBuilder, util::BoxCloneSyncService};
use tower_singleflight::{
    GrpcSingleflightLayer, Outcome,
    middleware::{RequestBody, ResponseBody},
};

use crate::{
    greeter::{HelloRequest, greeter_client::GreeterClient},
    http_client::UPSTREAM_REQUESTS,
};

/// A generated client accepts this in place of a `Channel`.
type Transport = BoxCloneSyncService<Request<Body>, Response<ResponseBody<Body>>, transport::Error>;

pub fn new(singleflight: GrpcSingleflightLayer, channel: Channel) -> GreeterClient<Transport> {
    // The layer cannot see the address of a channel. This part says that all channels lead to the same service.
    let singleflight = singleflight.outgoing().key(|key| key.part("greeter"));
    let transport = ServiceBuilder::new()
        .layer(singleflight.methods(["/greeter.Greeter/SayHello"]))
        .map_request(|request: Request<RequestBody<Body>>| {
            UPSTREAM_REQUESTS.fetch_add(1, Ordering::Relaxed);
            request.map(Body::new)
        })
        .service(channel);
    GreeterClient::new(BoxCloneSyncService::new(transport))
}

/// Calls `SayHello`, and returns the outcome.
pub async fn say_hello(mut client: GreeterClient<Transport>) -> Result<String, BoxError> {
    let response = client.say_hello(HelloRequest { name: "Ada".to_owned() }).await?;
    Ok(response.extensions().get().map(Outcome::to_string).unwrap_or_default())
}
