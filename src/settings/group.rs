//! The settings of a group.

use std::num::NonZeroUsize;

use serde::Deserialize;

use super::values::{Executions, Lease, Limit, Share, Time, With};
use crate::group::{Group, Mode};

/// The configuration of a [`Group`], applied with [`Group::settings`].
///
/// All fields are optional: `mode`, `shadow_sample`, `max_executions`, `ttl`, `stale_while_revalidate`, `lease_ttl`, `wait_timeout`, `max_work`,
/// `max_waiters` and `max_detached`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct GroupSettings {
    mode: Option<Mode>,
    shadow_sample: Option<Share>,
    max_executions: Option<Executions>,
    ttl: Option<Time>,
    stale_while_revalidate: Option<Time>,
    lease_ttl: Option<Lease>,
    wait_timeout: Option<Limit>,
    max_work: Option<Limit>,
    max_waiters: Option<NonZeroUsize>,
    max_detached: Option<usize>,
}

impl<T: Clone + Send + Sync + 'static> Group<T> {
    /// Applies [settings from a file](crate::settings). Settings that the file omits are left unchanged.
    #[must_use]
    pub fn settings(self, settings: &GroupSettings) -> Self {
        self.with(&settings.mode, |group, mode| group.mode(*mode))
            .with(&settings.shadow_sample, |group, share| group.shadow_sample(share.0))
            .with(&settings.max_executions, |group, limit| group.max_executions(limit))
            .with(&settings.ttl, |group, time| group.ttl(time.0))
            .with(&settings.stale_while_revalidate, |group, time| group.stale_while_revalidate(time.0))
            .with(&settings.lease_ttl, |group, time| group.lease_ttl(time.0))
            .with(&settings.wait_timeout, |group, time| group.wait_timeout(time.0))
            .with(&settings.max_work, |group, time| group.max_work(time.0))
            .with(&settings.max_waiters, |group, callers| group.max_waiters(callers.get()))
            .with(&settings.max_detached, |group, flights| group.max_detached(*flights))
    }
}
