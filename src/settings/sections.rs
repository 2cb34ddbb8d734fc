//! The sections that the layers for HTTP and gRPC have in common.

use std::{sync::Once, time::Duration};

use serde::{Deserializer, de::VariantAccess};

use super::{
    fields::{With, section},
    read::{FieldType, NoContent, Value, ValueKind, parse, unexpected, variant_fields},
    values::{Capacity, Cookie, Count, Header, Lease, Limit, MaxCount, MaxSize, SpoolDir, Time},
};
use crate::{
    middleware::{Identity, Limits, Overload},
    monitor::warn_of_setting,
};

/// A switch for a method that cannot be undone.
pub(super) struct OneWaySwitch {
    field: &'static str,
    value: Option<bool>,
    warning: Once,
}

impl OneWaySwitch {
    pub(super) fn new(field: &'static str, value: Option<bool>) -> Self {
        Self { field, value, warning: Once::new() }
    }

    /// Calls the method if the file turns the switch on, and warns once if the file turns off what `was_on`.
    pub(super) fn apply<T>(&self, was_on: bool, target: T, turn_on: impl FnOnce(T) -> T) -> T {
        if was_on && self.value == Some(false) {
            self.warning.call_once(|| {
                warn_of_setting(&format!(
                    "`{} = false` has no effect, because the code or an earlier file turns it on: remove it there",
                    self.field
                ));
            });
        }
        if self.value == Some(true) { turn_on(target) } else { target }
    }
}

section! {
    #[derive(Clone, Debug, Default)]
    pub(super) struct IdentitySettings {
        headers: Option<Vec<Header>>,
        ignore_headers: Option<Vec<Header>>,
        ignore_cookies: Option<Vec<Cookie>>,
        rfc9111_authorization: Option<bool>,
    }
}

impl IdentitySettings {
    pub(super) fn apply(&self, identity: Identity) -> Identity {
        // A header in both lists identifies a user, which is the safe choice.
        let identity =
            self.ignore_headers.iter().flatten().fold(identity, |identity, name| identity.ignore_header(&name.0));
        let identity = self.headers.iter().flatten().fold(identity, |identity, name| identity.header(&name.0));
        let identity = identity.ignore_cookies(self.ignore_cookies.iter().flatten().map(|name| &name.0));
        let switch = OneWaySwitch::new("identity.rfc9111_authorization", self.rfc9111_authorization);
        switch.apply(identity.rfc9111_authorization, identity, Identity::rfc9111_authorization)
    }
}

section! {
    #[derive(Clone, Debug, Default)]
    pub(super) struct LimitSettings {
        wait_timeout: Option<Limit>,
        max_work: Option<Limit>,
        lease_ttl: Option<Lease>,
        uncacheable_ttl: Option<Time>,
        body_timeout: Option<Limit>,
        max_body: Option<MaxSize>,
        max_buffered: Option<MaxSize>,
        max_spooled: Option<Capacity>,
        spool_dir: Option<SpoolDir>,
        join_window: Option<Time>,
        max_waiters: Option<MaxCount>,
        max_detached: Option<Count>,
        overload: Option<OverloadSetting>,
    }
}

#[derive(Clone, Debug)]
enum OverloadSetting {
    Bypass,
    Refuse(Option<Refusal>),
}

section! {
    #[derive(Clone, Debug)]
    struct Refusal {
        retry_after: Option<Time>,
    }
}

impl Value for OverloadSetting {
    const EXPECTED: &str = "`bypass`, `refuse` or `{ refuse = { retry_after = \"1s\" } }`";
    const KIND: ValueKind = ValueKind::Enum;

    fn parse(text: &str) -> Result<Self, String> {
        match text.to_ascii_lowercase().as_str() {
            "bypass" => Ok(Self::Bypass),
            "refuse" => Ok(Self::Refuse(None)),
            _ => Err(unexpected::<Self>(text)),
        }
    }

    fn from_variant<'de, D: Deserializer<'de>>(path: &str, name: &str, content: D) -> Result<Self, D::Error> {
        let inner = format!("{path}.{name}");
        match parse::<_, D::Error>(path, name)? {
            Self::Bypass => Option::<NoContent>::read(&inner, content).map(|_| Self::Bypass),
            Self::Refuse(_) => Option::read(&inner, content).map(Self::Refuse),
        }
    }

    fn from_ron<'de, A: VariantAccess<'de>>(path: &str, name: &str, content: A) -> Result<Self, A::Error> {
        match parse::<_, A::Error>(path, name)? {
            Self::Bypass => content.unit_variant().map(|()| Self::Bypass),
            Self::Refuse(_) => variant_fields(&format!("{path}.{name}"), content).map(Self::Refuse),
        }
    }
}

impl LimitSettings {
    pub(super) fn apply(&self, limits: Limits) -> Limits {
        limits
            .with(&self.spool_dir, |limits, directory| limits.spool_dir(&directory.0))
            .with(&self.wait_timeout, |limits, time| limits.wait_timeout(time.0))
            .with(&self.max_work, |limits, time| limits.max_work(time.0))
            .with(&self.lease_ttl, |limits, time| limits.lease_ttl(time.0))
            .with(&self.uncacheable_ttl, |limits, time| limits.uncacheable_ttl(time.0))
            .with(&self.body_timeout, |limits, time| limits.body_timeout(time.0))
            .with(&self.max_body, |limits, bytes| limits.max_body(bytes.0))
            .with(&self.max_buffered, |limits, bytes| limits.max_buffered(bytes.0))
            .with(&self.max_spooled, |limits, bytes| limits.max_spooled(bytes.0))
            .with(&self.join_window, |limits, time| limits.join_window(time.0))
            .with(&self.max_waiters, |limits, requests| limits.max_waiters(requests.0))
            .with(&self.max_detached, |limits, calls| limits.max_detached(calls.0))
            .with(&self.overload, |limits, overload| {
                limits.overload(match overload {
                    OverloadSetting::Bypass => Overload::Bypass,
                    OverloadSetting::Refuse(refusal) => {
                        let time = refusal.as_ref().and_then(|refusal| refusal.retry_after);
                        Overload::Refuse { retry_after: time.map_or(Duration::from_secs(1), |time| time.0) }
                    }
                })
            })
    }
}
