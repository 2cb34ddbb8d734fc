//! The settings of a layer for idempotency keys.

use serde::Deserialize;

use super::{
    list::List,
    read::{Setting, With},
    values::{ErrorStatus, Lease, Limit, Size, Time},
};
use crate::middleware::idempotency::IdempotencyLayer;

/// The configuration of an [`IdempotencyLayer`], applied with [`settings`](IdempotencyLayer::settings).
///
/// All fields are optional: `require_key`, `retention`, `wait_timeout`, `lease_ttl`, `max_request_body`, `max_response_body`,
/// `rerun_unknown` and `exempt`. `exempt` is a list of error statuses such as `[401, 429]`, and replaces the closure that the code has set.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct IdempotencySettings {
    require_key: Setting<bool>,
    retention: Setting<Limit>,
    wait_timeout: Setting<Time>,
    lease_ttl: Setting<Lease>,
    max_request_body: Setting<Size>,
    max_response_body: Setting<Size>,
    rerun_unknown: Setting<bool>,
    exempt: Setting<List<ErrorStatus>>,
}

impl IdempotencyLayer {
    /// Applies [settings from a file](crate::settings). Settings that the file omits are left unchanged.
    pub fn settings(self, settings: &IdempotencySettings) -> Self {
        self.with("require_key", &settings.require_key, |layer, is_on| layer.require_key(*is_on))
            .with("retention", &settings.retention, |layer, time| layer.retention(time.0))
            .with("wait_timeout", &settings.wait_timeout, |layer, time| layer.wait_timeout(time.0))
            .with("lease_ttl", &settings.lease_ttl, |layer, time| layer.lease_ttl(time.0))
            .with("max_request_body", &settings.max_request_body, |layer, bytes| layer.max_request_body(bytes.0))
            .with("max_response_body", &settings.max_response_body, |layer, bytes| layer.max_response_body(bytes.0))
            .with("rerun_unknown", &settings.rerun_unknown, |layer, is_on| layer.rerun_unknown(*is_on))
            .with_some(settings.exempt.list("exempt"), |layer, statuses| {
                let statuses = statuses.to_vec();
                layer.exempt(move |head| statuses.iter().any(|status| status.0 == u32::from(head.status.as_u16())))
            })
    }
}
