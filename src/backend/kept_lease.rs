//! What a flight and its backend tell each other about leases, beyond the protocol.

#![cfg_attr(not(feature = "redis"), allow(dead_code, reason = "only a remote store keeps leases"))]

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::time::Instant;

use super::Owner;
use crate::{key::Key, sync::lock};

/// A lease that the backend renews if its flight is too late for that. Dropping it ends this.
#[derive(Debug)]
pub struct KeptLease(pub(super) Arc<WatchedLease>);

#[derive(Debug)]
pub(super) struct WatchedLease {
    pub(super) key: Key,
    pub(super) owner: Owner,
    schedule: Mutex<Schedule>,
}

#[derive(Debug)]
struct Schedule {
    length: Duration,
    due: Instant,
    /// The flight's last sign of life.
    seen: Instant,
    /// The time after which a flight without a sign of life counts as frozen.
    limit: Duration,
}

impl KeptLease {
    /// Keeps a lease that is requested now, for at most `limit` after the flight's last renewal.
    pub(super) fn new(key: &Key, owner: Owner, length: Duration, limit: Duration) -> Self {
        let now = Instant::now();
        let schedule = Mutex::new(Schedule { length, due: overdue_at(now, length), seen: now, limit });
        Self(Arc::new(WatchedLease { key: key.clone(), owner, schedule }))
    }

    /// Sets the length of renewals, now that the flight leads.
    pub(crate) fn lengthen(&self, length: Duration) {
        let mut schedule = lock(&self.0.schedule);
        schedule.length = schedule.length.max(length);
    }

    /// Notes a renewal of the flight itself.
    pub(crate) fn renewed(&self, sent: Instant, length: Duration) {
        let mut schedule = lock(&self.0.schedule);
        *schedule = Schedule { length, due: overdue_at(sent, length), seen: sent, ..*schedule };
    }
}

impl WatchedLease {
    pub(super) fn length(&self) -> Duration {
        lock(&self.schedule).length
    }

    /// Returns whether the flight should have renewed the lease by now, and may still come back to it.
    pub(super) fn is_overdue(&self, now: Instant) -> bool {
        let schedule = lock(&self.schedule);
        now >= schedule.due && now.saturating_duration_since(schedule.seen) < schedule.limit
    }

    pub(super) fn renewed(&self, sent: Instant, length: Duration) {
        lock(&self.schedule).due = overdue_at(sent, length);
    }
}

/// The flight renews after a third of the lease, and may wait for a batch.
fn overdue_at(sent: Instant, length: Duration) -> Instant {
    sent.checked_add(length / 5 * 3).unwrap_or(sent)
}

/// What a follower has last learned about its leader.
#[derive(Clone, Debug)]
pub struct LeaderSign {
    /// Identifies the leader's replica.
    pub(super) replica: Arc<str>,
    /// The earliest end of the lease.
    pub(crate) until: Instant,
}
