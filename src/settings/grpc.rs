//! The settings of a layer for gRPC.

use std::num::NonZeroUsize;

use serde::Deserialize;

use super::{
    sections::{IdentitySettings, LimitSettings},
    values::{Code, Executions, Header, Method, Share, Time, With},
};
use crate::{group::Mode, middleware::GrpcSingleflightLayer};

/// The configuration of a [`GrpcSingleflightLayer`], applied with [`settings`](GrpcSingleflightLayer::settings). All fields are
/// optional.
///
/// | section | fields |
/// |---|---|
/// | | `mode`, `shadow_sample`, `max_executions`, `ttl`, `stale_while_revalidate`, `stale_if_error`, `cache_status`, `max_message`; the lists `methods`, `share_streams`, `metadata` and `share_codes` |
/// | [`key`](GrpcSingleflightLayer::key) | the boolean `ignore_host` |
/// | `identity`, `limits` | as in [`LayerSettings`](super::LayerSettings) |
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct GrpcSettings {
    mode: Option<Mode>,
    shadow_sample: Option<Share>,
    methods: Vec<Method>,
    share_streams: Vec<Method>,
    metadata: Vec<Header>,
    share_codes: Option<Vec<Code>>,
    max_message: Option<NonZeroUsize>,
    max_executions: Option<Executions>,
    ttl: Option<Time>,
    stale_while_revalidate: Option<Time>,
    stale_if_error: Option<Time>,
    cache_status: Option<bool>,
    key: KeySettings,
    identity: IdentitySettings,
    limits: LimitSettings,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct KeySettings {
    ignore_host: bool,
}

impl GrpcSingleflightLayer {
    /// Applies [settings from a file](crate::settings). Settings that the file omits are left unchanged.
    pub fn settings(self, settings: &GrpcSettings) -> Self {
        #[expect(
            clippy::redundant_closure_for_method_calls,
            reason = "the method alone is not generic over the lifetime of the key"
        )]
        let layer = if settings.key.ignore_host { self.key(|key| key.ignore_host()) } else { self };
        layer
            .methods(settings.methods.iter().map(|path| path.0.as_str()))
            .share_streams(settings.share_streams.iter().map(|path| path.0.as_str()))
            .metadata(settings.metadata.iter().map(|name| name.0.as_str()))
            .with(&settings.mode, |layer, mode| layer.mode(*mode))
            .with(&settings.shadow_sample, |layer, share| layer.shadow_sample(share.0))
            .with(&settings.share_codes, |layer, codes| layer.share_codes(codes.iter().map(|code| code.0)))
            .with(&settings.max_message, |layer, bytes| layer.max_message(bytes.get()))
            .with(&settings.max_executions, |layer, limit| layer.max_executions(limit))
            .with(&settings.ttl, |layer, time| layer.ttl(time.0))
            .with(&settings.stale_while_revalidate, |layer, time| layer.stale_while_revalidate(time.0))
            .with(&settings.stale_if_error, |layer, time| layer.stale_if_error(time.0))
            .with(&settings.cache_status, |layer, is_on| layer.cache_status(*is_on))
            .map_identity(|identity| settings.identity.apply(identity))
            .map_limits(|limits| settings.limits.apply(limits))
    }
}
