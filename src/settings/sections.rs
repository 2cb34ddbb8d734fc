//! The sections that the layers for HTTP and gRPC have in common.

use std::{num::NonZeroUsize, path::PathBuf};

use serde::Deserialize;

use super::values::{Cookie, Header, Lease, Limit, Time, With};
use crate::middleware::{Identity, Limits, Overload};

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct IdentitySettings {
    headers: Vec<Header>,
    ignore_headers: Vec<Header>,
    ignore_cookies: Vec<Cookie>,
    rfc9111_authorization: bool,
}

impl IdentitySettings {
    pub(super) fn apply(&self, identity: Identity) -> Identity {
        // A header in both lists identifies a user, which is the safe choice.
        let identity = self.ignore_headers.iter().fold(identity, |identity, name| identity.ignore_header(&name.0));
        let identity = self.headers.iter().fold(identity, |identity, name| identity.header(&name.0));
        let identity = identity.ignore_cookies(self.ignore_cookies.iter().map(|name| &name.0));
        if self.rfc9111_authorization { identity.rfc9111_authorization() } else { identity }
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct LimitSettings {
    wait_timeout: Option<Limit>,
    max_work: Option<Limit>,
    lease_ttl: Option<Lease>,
    uncacheable_ttl: Option<Time>,
    body_timeout: Option<Limit>,
    max_body: Option<NonZeroUsize>,
    max_buffered: Option<NonZeroUsize>,
    max_spooled: Option<usize>,
    spool_dir: Option<PathBuf>,
    join_window: Option<Time>,
    max_waiting: Option<NonZeroUsize>,
    max_detached: Option<usize>,
    overload: Option<OverloadSetting>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "lowercase")]
enum OverloadSetting {
    Bypass,
    Refuse { retry_after: Time },
}

impl LimitSettings {
    pub(super) fn apply(&self, limits: Limits) -> Limits {
        limits
            .with(&self.wait_timeout, |limits, time| limits.wait_timeout(time.0))
            .with(&self.max_work, |limits, time| limits.max_work(time.0))
            .with(&self.lease_ttl, |limits, time| limits.lease_ttl(time.0))
            .with(&self.uncacheable_ttl, |limits, time| limits.uncacheable_ttl(time.0))
            .with(&self.body_timeout, |limits, time| limits.body_timeout(time.0))
            .with(&self.max_body, |limits, bytes| limits.max_body(bytes.get()))
            .with(&self.max_buffered, |limits, bytes| limits.max_buffered(bytes.get()))
            .with(&self.max_spooled, |limits, bytes| limits.max_spooled(*bytes))
            .with(&self.spool_dir, |limits, directory| limits.spool_dir(directory))
            .with(&self.join_window, |limits, time| limits.join_window(time.0))
            .with(&self.max_waiting, |limits, requests| limits.max_waiting(requests.get()))
            .with(&self.max_detached, |limits, calls| limits.max_detached(*calls))
            .with(&self.overload, |limits, overload| {
                limits.overload(match overload {
                    OverloadSetting::Bypass => Overload::Bypass,
                    OverloadSetting::Refuse { retry_after } => Overload::Refuse { retry_after: retry_after.0 },
                })
            })
    }
}
