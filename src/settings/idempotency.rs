//! The settings of a layer for idempotency keys.

use super::{
    fields::{With, section},
    values::{ErrorStatus, Lease, Limit, Size, Time, TypeName},
};
use crate::middleware::idempotency::IdempotencyLayer;

section! {
    /// The configuration of an [`IdempotencyLayer`], applied with [`settings`](IdempotencyLayer::settings).
    ///
    /// All fields are optional: `require_key`, `retention`, `wait_timeout`, `lease_ttl`, `max_request_body`, `max_response_body`,
    /// `rerun_unknown`, `ignore_extensions` and `exempt`. `exempt` is a list of error statuses such as `[400, 401, 429]`, and replaces the default
    /// or the closure that the code has set.
    #[derive(Clone, Debug, Default)]
    pub struct IdempotencySettings {
        require_key: Option<bool>,
        retention: Option<Limit>,
        wait_timeout: Option<Time>,
        lease_ttl: Option<Lease>,
        max_request_body: Option<Size>,
        max_response_body: Option<Size>,
        rerun_unknown: Option<bool>,
        ignore_extensions: Option<Vec<TypeName>>,
        exempt: Option<Vec<ErrorStatus>>,
    }
}

impl IdempotencyLayer {
    /// Applies [settings from a file](crate::settings). Settings that the file omits are left unchanged.
    pub fn settings(self, settings: &IdempotencySettings) -> Self {
        self.with(&settings.require_key, |layer, is_on| layer.require_key(*is_on))
            .with(&settings.retention, |layer, time| layer.retention(time.0))
            .with(&settings.wait_timeout, |layer, time| layer.wait_timeout(time.0))
            .with(&settings.lease_ttl, |layer, time| layer.lease_ttl(time.0))
            .with(&settings.max_request_body, |layer, bytes| layer.max_request_body(bytes.0))
            .with(&settings.max_response_body, |layer, bytes| layer.max_response_body(bytes.0))
            .with(&settings.rerun_unknown, |layer, is_on| layer.rerun_unknown(*is_on))
            .with(&settings.ignore_extensions, |layer, names| {
                layer.ignore_extensions(names.iter().map(|name| &*name.0))
            })
            .with(&settings.exempt, |layer, statuses| {
                let statuses = statuses.clone();
                layer.exempt(move |head| statuses.iter().any(|status| status.0 == u32::from(head.status.as_u16())))
            })
    }
}
