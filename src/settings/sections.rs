//! The sections that the layers for HTTP and gRPC have in common.

use std::{path::PathBuf, time::Duration};

use serde::{
    Deserialize, Deserializer,
    de::{Error, IgnoredAny, VariantAccess},
};

use super::{
    list::List,
    read::{OneWaySwitch, Section, Setting, Value, With, fields, unexpected},
    values::{Capacity, Cookie, Count, Header, IdentityHeader, Lease, Limit, MaxCount, MaxSize, Time},
};
use crate::{
    middleware::{Identity, Limits, Overload},
    monitor::warn_of_setting,
};

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct IdentitySettings {
    headers: Setting<List<IdentityHeader>>,
    ignore_headers: Setting<List<Header>>,
    ignore_cookies: Setting<List<Cookie>>,
    rfc9111_authorization: Setting<bool>,
}

impl Section for IdentitySettings {}

impl IdentitySettings {
    pub(super) fn apply(&self, identity: Identity) -> Identity {
        // A header in both lists identifies a user, which is the safe choice.
        let identity = self
            .ignore_headers
            .items("identity.ignore_headers")
            .iter()
            .fold(identity, |identity, name| identity.ignore_header(&name.0));
        let identity =
            self.headers.items("identity.headers").iter().fold(identity, |identity, name| identity.header(&name.0.0));
        let identity =
            identity.ignore_cookies(self.ignore_cookies.items("identity.ignore_cookies").iter().map(|name| &name.0));
        let switch = OneWaySwitch::new("identity.rfc9111_authorization", &self.rfc9111_authorization);
        switch.apply(identity.rfc9111_authorization, identity, Identity::rfc9111_authorization)
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct LimitSettings {
    wait_timeout: Setting<Limit>,
    max_work: Setting<Limit>,
    lease_ttl: Setting<Lease>,
    uncacheable_ttl: Setting<Time>,
    body_timeout: Setting<Limit>,
    max_body: Setting<MaxSize>,
    max_buffered: Setting<MaxSize>,
    max_spooled: Setting<Capacity>,
    spool_dir: Option<PathBuf>,
    join_window: Setting<Time>,
    max_waiters: Setting<MaxCount>,
    max_detached: Setting<Count>,
    overload: Setting<OverloadSetting>,
}

#[derive(Clone, Debug)]
enum OverloadSetting {
    Bypass,
    Refuse(Setting<Refusal>),
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Refusal {
    retry_after: Setting<Time>,
}

impl Section for Refusal {
    const EXPECTED: &str = "a section with the field `retry_after`";
}

impl Value for OverloadSetting {
    const EXPECTED: &str = "`bypass`, `refuse` or `{ refuse = { retry_after = \"1s\" } }`";
    const IS_ENUM: bool = true;

    fn parse(text: &str) -> Result<Self, String> {
        match text.to_ascii_lowercase().as_str() {
            "bypass" => Ok(Self::Bypass),
            "refuse" => Ok(Self::Refuse(Setting::default())),
            _ => Err(unexpected::<Self>(text)),
        }
    }

    fn from_variant<'de, D: Deserializer<'de>>(name: &str, content: D) -> Result<Self, D::Error> {
        match Self::parse(name).map_err(Error::custom)? {
            Self::Bypass => IgnoredAny::deserialize(content).map(|_| Self::Bypass),
            Self::Refuse(_) => Setting::deserialize(content).map(Self::Refuse),
        }
    }

    fn from_ron<'de, A: VariantAccess<'de>>(name: &str, content: A) -> Result<Self, A::Error> {
        match Self::parse(name).map_err(Error::custom)? {
            Self::Bypass => content.unit_variant().map(|()| Self::Bypass),
            Self::Refuse(_) => fields(content).map(Self::Refuse),
        }
    }
}

impl Section for LimitSettings {}

impl LimitSettings {
    pub(super) fn apply(&self, limits: Limits) -> Limits {
        let limits = self.spool_dir.iter().fold(limits, |limits, directory| {
            if directory.as_os_str().is_empty() {
                warn_of_setting(
                    "`spool_dir` is empty, which means the working directory: name a directory, or leave the field out",
                );
            }
            limits.spool_dir(directory)
        });

        limits
            .with("limits.wait_timeout", &self.wait_timeout, |limits, time| limits.wait_timeout(time.0))
            .with("limits.max_work", &self.max_work, |limits, time| limits.max_work(time.0))
            .with("limits.lease_ttl", &self.lease_ttl, |limits, time| limits.lease_ttl(time.0))
            .with("limits.uncacheable_ttl", &self.uncacheable_ttl, |limits, time| limits.uncacheable_ttl(time.0))
            .with("limits.body_timeout", &self.body_timeout, |limits, time| limits.body_timeout(time.0))
            .with("limits.max_body", &self.max_body, |limits, bytes| limits.max_body(bytes.0))
            .with("limits.max_buffered", &self.max_buffered, |limits, bytes| limits.max_buffered(bytes.0))
            .with("limits.max_spooled", &self.max_spooled, |limits, bytes| limits.max_spooled(bytes.0))
            .with("limits.join_window", &self.join_window, |limits, time| limits.join_window(time.0))
            .with("limits.max_waiters", &self.max_waiters, |limits, requests| limits.max_waiters(requests.0))
            .with("limits.max_detached", &self.max_detached, |limits, calls| limits.max_detached(calls.0))
            .with("limits.overload", &self.overload, |limits, overload| {
                limits.overload(match overload {
                    OverloadSetting::Bypass => Overload::Bypass,
                    OverloadSetting::Refuse(refusal) => {
                        let time =
                            refusal.get("limits.overload").and_then(|refusal| refusal.retry_after.get("retry_after"));
                        Overload::Refuse { retry_after: time.map_or(Duration::from_secs(1), |time| time.0) }
                    }
                })
            })
    }
}
