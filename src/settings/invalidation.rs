//! The section `invalidation` of the layers for HTTP and gRPC.

use serde::{Deserialize, Deserializer, de::Error};

use super::{
    list::{Item, List, is_plain_name, is_plain_path},
    read::{Section, Setting},
};
use crate::middleware::{GrpcSingleflightLayer, Invalidation, Rule};

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct InvalidationSettings {
    everything: Setting<bool>,
    expiring: Setting<bool>,
    /// A rule contains commas.
    rules: Setting<List<RouteRule, ';'>>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct GrpcInvalidationSettings {
    expiring: Setting<bool>,
    rules: Setting<List<MethodRule, ';'>>,
}

#[derive(Clone, Debug)]
struct RouteRule(Rule);

#[derive(Clone, Debug)]
struct MethodRule(Rule);

impl Item for RouteRule {
    fn is_plain(text: &str) -> bool {
        text.split(['=', ',']).flat_map(str::split_whitespace).all(is_plain_path)
    }
}

impl Item for MethodRule {
    fn is_plain(text: &str) -> bool {
        text.split(['=', ',']).map(str::trim).all(is_plain_name)
    }
}

impl Section for InvalidationSettings {}

impl Section for GrpcInvalidationSettings {}

impl InvalidationSettings {
    pub(super) fn apply(&self, mut invalidation: Invalidation) -> Invalidation {
        invalidation.expires = self.expiring.get("invalidation.expiring").copied().unwrap_or(invalidation.expires);
        invalidation.with_settings(
            self.everything.get("invalidation.everything").copied(),
            self.rules.items("invalidation.rules").iter().map(|rule| rule.0.clone()),
        )
    }
}

impl GrpcInvalidationSettings {
    pub(super) fn apply(&self, layer: GrpcSingleflightLayer) -> GrpcSingleflightLayer {
        let layer = self
            .expiring
            .get("invalidation.expiring")
            .into_iter()
            .fold(layer, |layer, expire| layer.set_expiring(*expire));
        self.rules.items("invalidation.rules").iter().fold(layer, |layer, rule| layer.parsed_rule(rule.0.clone()))
    }
}

impl<'de> Deserialize<'de> for RouteRule {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map(Self).map_err(D::Error::custom)
    }
}

impl<'de> Deserialize<'de> for MethodRule {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Rule::parse_methods(&String::deserialize(deserializer)?).map(Self).map_err(D::Error::custom)
    }
}
