//! The settings of a layer for gRPC.

use serde::Deserialize;

use super::{
    invalidation::GrpcInvalidationSettings,
    list::List,
    read::{OneWaySwitch, Section, Setting, With, clearable},
    sections::{IdentitySettings, LimitSettings},
    values::{Code, Executions, Header, LimitSwitch, MaxSize, Method, Share, ShareOfHits, ShareOfTtl, Time},
};
use crate::{
    engine::Mode,
    middleware::{GrpcSingleflightLayer, RequestKey},
};

/// The configuration of a [`GrpcSingleflightLayer`], applied with [`settings`](GrpcSingleflightLayer::settings). All fields are
/// optional.
///
/// | section | fields |
/// |---|---|
/// | | `mode`, `shadow_sample`, `verify`, `max_executions`, `limit_bypassed`, `ttl`, `ttl_jitter`, `stale_while_revalidate`, `settle`, `stale_if_error`, `cache_status`, `max_message`; the lists `methods`, `share_streams`, `writes`, `metadata` and `share_codes` |
/// | [`key`](GrpcSingleflightLayer::key) | the boolean `ignore_host` |
/// | [`invalidation`](GrpcSingleflightLayer::rule) | the boolean `expiring`; the list `rules`, each like `/shop.Prices/Set*=/shop.Prices/Get*,/shop.Cart/Total` |
/// | `identity`, `limits` | as in [`LayerSettings`](super::LayerSettings) |
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct GrpcSettings {
    mode: Setting<Mode>,
    shadow_sample: Setting<Share>,
    verify: Setting<ShareOfHits>,
    methods: Setting<List<Method>>,
    share_streams: Setting<List<Method>>,
    writes: Setting<List<Method>>,
    metadata: Setting<List<Header>>,
    #[serde(deserialize_with = "clearable")]
    share_codes: Setting<List<Code>>,
    max_message: Setting<MaxSize>,
    max_executions: Setting<Executions>,
    limit_bypassed: Setting<LimitSwitch>,
    ttl: Setting<Time>,
    ttl_jitter: Setting<ShareOfTtl>,
    stale_while_revalidate: Setting<Time>,
    settle: Setting<Time>,
    stale_if_error: Setting<Time>,
    cache_status: Setting<bool>,
    key: Setting<KeySettings>,
    identity: Setting<IdentitySettings>,
    invalidation: Setting<GrpcInvalidationSettings>,
    limits: Setting<LimitSettings>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct KeySettings {
    ignore_host: Setting<bool>,
}

impl Section for KeySettings {}

impl GrpcSingleflightLayer {
    /// Applies [settings from a file](crate::settings). Settings that the file omits are left unchanged.
    pub fn settings(self, settings: &GrpcSettings) -> Self {
        let ignore_host = settings.key.get("key").map(|key| OneWaySwitch::new("key.ignore_host", &key.ignore_host));
        let layer = self.with_some(ignore_host.filter(OneWaySwitch::is_set), |layer, switch| {
            layer.key(move |key| switch.apply(key.switches.ignore_host, key, RequestKey::ignore_host))
        });
        layer
            .methods(settings.methods.items("methods").iter().map(|path| path.0.as_str()))
            .share_streams(settings.share_streams.items("share_streams").iter().map(|path| path.0.as_str()))
            .writes(settings.writes.items("writes").iter().map(|path| path.0.as_str()))
            .metadata(settings.metadata.items("metadata").iter().map(|name| name.0.as_str()))
            .with("mode", &settings.mode, |layer, mode| layer.mode(*mode))
            .with("shadow_sample", &settings.shadow_sample, |layer, share| layer.shadow_sample(share.0))
            .with("verify", &settings.verify, |layer, share| layer.verify(share.0))
            .with_some(settings.share_codes.list("share_codes"), |layer, codes| {
                layer.share_codes(codes.iter().map(|code| code.0))
            })
            .with("max_message", &settings.max_message, |layer, bytes| layer.max_message(bytes.0))
            .with("max_executions", &settings.max_executions, |layer, limit| layer.max_executions(limit))
            .with("limit_bypassed", &settings.limit_bypassed, |layer, is_on| layer.limit_bypassed(is_on.0))
            .with("ttl", &settings.ttl, |layer, time| layer.ttl(time.0))
            .with("ttl_jitter", &settings.ttl_jitter, |layer, share| layer.ttl_jitter(share.0))
            .with("stale_while_revalidate", &settings.stale_while_revalidate, |layer, time| {
                layer.stale_while_revalidate(time.0)
            })
            .with("settle", &settings.settle, |layer, time| layer.settle(time.0))
            .with("stale_if_error", &settings.stale_if_error, |layer, time| layer.stale_if_error(time.0))
            .with("cache_status", &settings.cache_status, |layer, is_on| layer.cache_status(*is_on))
            .with("identity", &settings.identity, |layer, settings| {
                layer.map_identity(|identity| settings.apply(identity))
            })
            .with("invalidation", &settings.invalidation, |layer, settings| settings.apply(layer))
            .with("limits", &settings.limits, |layer, settings| layer.map_limits(|limits| settings.apply(limits)))
    }
}
