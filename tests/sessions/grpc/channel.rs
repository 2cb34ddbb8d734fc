//! The code of the guide.

use http::{Request, Response};
use tonic::{
    body::Body,
    transport::{self, Endpoint},
};
use tower::{ServiceBuilder, util::BoxCloneSyncService};
use tower_singleflight::{
    GrpcSingleflightLayer,
    middleware::{RequestBody, ResponseBody},
};

type Transport = BoxCloneSyncService<Request<Body>, Response<ResponseBody<Body>>, transport::Error>;

/// `PricesClient::new(transport(&endpoint, GrpcSingleflightLayer::new(redis, "prices-api")))`
pub(super) fn transport(endpoint: &Endpoint, layer: GrpcSingleflightLayer) -> Transport {
    // The channel adds its address only after the layer has seen the call.
    let address = endpoint.uri().to_string();
    let transport = ServiceBuilder::new()
        .layer(layer.outgoing().key(move |key| key.part(&address)).methods(["/shop.Prices/GetPrice"]))
        .map_request(|request: Request<RequestBody<Body>>| request.map(Body::new))
        .service(endpoint.connect_lazy());
    BoxCloneSyncService::new(transport)
}
