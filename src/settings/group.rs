//! The settings of a group.

use serde::Deserialize;

use super::{
    read::{Setting, With},
    values::{Count, Executions, Lease, Limit, MaxCount, Share, ShareOfTtl, Time},
};
use crate::group::{Group, Mode};

/// The configuration of a [`Group`], applied with [`Group::settings`].
///
/// All fields are optional: `mode`, `shadow_sample`, `max_executions`, `ttl`, `ttl_jitter`, `stale_while_revalidate`, `stale_if_error`,
/// `settle`, `hedge`, `lease_ttl`, `wait_timeout`, `max_work`, `max_waiters` and `max_detached`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct GroupSettings {
    mode: Setting<Mode>,
    shadow_sample: Setting<Share>,
    max_executions: Setting<Executions>,
    ttl: Setting<Time>,
    ttl_jitter: Setting<ShareOfTtl>,
    stale_while_revalidate: Setting<Time>,
    stale_if_error: Setting<Time>,
    settle: Setting<Time>,
    hedge: Setting<bool>,
    lease_ttl: Setting<Lease>,
    wait_timeout: Setting<Limit>,
    max_work: Setting<Limit>,
    max_waiters: Setting<MaxCount>,
    max_detached: Setting<Count>,
}

impl<T: Clone + Send + Sync + 'static> Group<T> {
    /// Applies [settings from a file](crate::settings). Settings that the file omits are left unchanged.
    #[must_use]
    pub fn settings(self, settings: &GroupSettings) -> Self {
        self.with("mode", &settings.mode, |group, mode| group.mode(*mode))
            .with("shadow_sample", &settings.shadow_sample, |group, share| group.shadow_sample(share.0))
            .with("max_executions", &settings.max_executions, |group, limit| group.max_executions(limit))
            .with("ttl", &settings.ttl, |group, time| group.ttl(time.0))
            .with("ttl_jitter", &settings.ttl_jitter, |group, share| group.ttl_jitter(share.0))
            .with("stale_while_revalidate", &settings.stale_while_revalidate, |group, time| {
                group.stale_while_revalidate(time.0)
            })
            .with("stale_if_error", &settings.stale_if_error, |group, time| group.stale_if_error(time.0))
            .with("settle", &settings.settle, |group, time| group.settle(time.0))
            .with("hedge", &settings.hedge, |group, is_on| group.hedge(*is_on))
            .with("lease_ttl", &settings.lease_ttl, |group, time| group.lease_ttl(time.0))
            .with("wait_timeout", &settings.wait_timeout, |group, time| group.wait_timeout(time.0))
            .with("max_work", &settings.max_work, |group, time| group.max_work(time.0))
            .with("max_waiters", &settings.max_waiters, |group, callers| group.max_waiters(callers.0))
            .with("max_detached", &settings.max_detached, |group, flights| group.max_detached(flights.0))
    }
}
