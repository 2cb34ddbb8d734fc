//! Layers that have taken the changelog's steps for the key and for extensions.

use std::any::type_name;

use tower_singleflight::{GrpcSingleflightLayer, RequestKey, SingleflightLayer};

use crate::{Replica, commands::Page};

/// Stands in for the settings that the release lacks.
#[allow(dead_code, reason = "in the checkout, the methods of the types take precedence")]
trait Lacking: Sized {
    fn trust_vary(self) -> Self {
        self
    }

    fn ignore_extensions(self, _names: [&str; 1]) -> Self {
        self
    }
}

impl Lacking for RequestKey<'_> {}
impl Lacking for SingleflightLayer {}
impl Lacking for GrpcSingleflightLayer {}

#[allow(clippy::redundant_closure_for_method_calls, reason = "a path to the method is not generic over its lifetime")]
impl Replica {
    pub fn new_layer(&self, name: &str) -> SingleflightLayer {
        let layer = SingleflightLayer::new(self.redis.clone(), name).ignore_extensions([type_name::<Page>()]);
        if self.has_default_key { layer } else { layer.key(|key| key.trust_vary()) }
    }

    pub fn new_grpc_layer(&self, name: &str) -> GrpcSingleflightLayer {
        let layer = GrpcSingleflightLayer::new(self.redis.clone(), name).ignore_extensions([type_name::<Page>()]);
        if self.has_default_key { layer } else { layer.key(|key| key.trust_vary()) }
    }
}
