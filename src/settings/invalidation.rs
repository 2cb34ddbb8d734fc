//! The section `invalidation` of the layers for HTTP and gRPC.

use super::{
    fields::{With, section},
    list::{Item, is_plain_name, is_plain_path},
    read::{Value, ValueKind},
    values::verbatim,
};
use crate::middleware::{GrpcSingleflightLayer, Invalidation, Rule};

section! {
    #[derive(Clone, Debug, Default)]
    pub(super) struct InvalidationSettings {
        everything: Option<bool>,
        expiring: Option<bool>,
        rules: Option<Vec<RouteRule>>,
    }
}

section! {
    #[derive(Clone, Debug, Default)]
    pub(super) struct GrpcInvalidationSettings {
        expiring: Option<bool>,
        rules: Option<Vec<MethodRule>>,
    }
}

#[derive(Clone, Debug)]
struct RouteRule(Rule);

#[derive(Clone, Debug)]
struct MethodRule(Rule);

impl Value for RouteRule {
    const EXPECTED: &str = "a rule";
    const KIND: ValueKind = ValueKind::Verbatim;

    fn parse(text: &str) -> Result<Self, String> {
        check_patterns(text)?;
        text.parse::<Rule>().map(Self).map_err(|error| error.to_string())
    }
}

impl Item for RouteRule {
    /// A rule contains commas.
    const SEPARATOR: char = ';';

    fn is_plain(text: &str) -> bool {
        text.split(['=', ',']).flat_map(str::split_whitespace).all(is_plain_path)
    }
}

impl Value for MethodRule {
    const EXPECTED: &str = RouteRule::EXPECTED;
    const KIND: ValueKind = ValueKind::Verbatim;

    fn parse(text: &str) -> Result<Self, String> {
        check_patterns(text)?;
        Rule::parse_methods(text).map(Self).map_err(|error| error.to_string())
    }
}

impl Item for MethodRule {
    const SEPARATOR: char = RouteRule::SEPARATOR;

    fn is_plain(text: &str) -> bool {
        text.split(['=', ',']).map(str::trim).all(is_plain_name)
    }
}

fn check_patterns(rule: &str) -> Result<(), String> {
    rule.split(['=', ',']).flat_map(str::split_whitespace).try_for_each(|pattern| verbatim(pattern).map(drop))
}

impl InvalidationSettings {
    pub(super) fn apply(&self, mut invalidation: Invalidation) -> Invalidation {
        invalidation.expires = self.expiring.unwrap_or(invalidation.expires);
        invalidation.with_settings(self.everything, self.rules.iter().flatten().map(|rule| rule.0.clone()))
    }
}

impl GrpcInvalidationSettings {
    pub(super) fn apply(&self, layer: GrpcSingleflightLayer) -> GrpcSingleflightLayer {
        let layer = layer.with(&self.expiring, |layer, is_on| layer.set_expiring(*is_on));
        self.rules.iter().flatten().fold(layer, |layer, rule| layer.parsed_rule(rule.0.clone()))
    }
}
