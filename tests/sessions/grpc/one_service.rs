//! The code of the guide.

use std::time::Duration;

use tonic::{
    server::NamedService,
    service::{LayerExt, Layered},
};
use tower_singleflight::{
    GrpcSingleflightLayer,
    middleware::{Grpc, Singleflight},
};

/// `Server::builder().add_service(cached(prices, layer.clone())).add_service(writing(stock, layer))`
pub(super) fn cached<S: NamedService>(prices: S, layer: GrpcSingleflightLayer) -> Layered<Singleflight<S, Grpc>, S> {
    layer.methods(["/shop.Prices/GetPrice"]).ttl(Duration::from_secs(300)).named_layer(prices)
}

pub(super) fn writing<S: NamedService>(stock: S, layer: GrpcSingleflightLayer) -> Layered<Singleflight<S, Grpc>, S> {
    layer.writes(["/shop.Stock/Restock"]).named_layer(stock)
}
