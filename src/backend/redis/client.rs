//! The state behind a [`Redis`](super::Redis) handle, and the operations on flights that also concern the purges.

use std::{sync::Arc, time::Duration};

use tokio_util::task::AbortOnDropHandle;

use super::{
    data::known_records::KnownRecord,
    error::Failure,
    head_reads::Arrived,
    leases::MANY_FLIGHTS,
    local::Local,
    purges::PurgeStore,
    retention::Retention,
    server::{BeginKind, Verdict},
    topology::{
        Route, Servers, on_server,
        slot::{Slot, slot_of},
    },
};
use crate::{
    backend::{
        BackendError, Begin, Begun, ErrorKind, Fence, Found, Lifetimes, Owner, ProcessState, PurgeNumber, Reason,
        Record, Renewed, Tag, Write, WriteKind, WriteNumber, write_log::AcknowledgedWrite,
    },
    key::Key,
};

/// The state that all clones of a handle share.
pub(super) struct Client {
    pub(super) process_state: ProcessState,
    pub(super) local: Local,
    pub(super) servers: Arc<Servers>,
    pub(super) purges: Arc<PurgeStore>,
    pub(super) retention: Arc<Retention>,
    /// The tasks that report recoveries, trim the list of purges, remove expired lasting keys, and purge for lost writers.
    pub(super) _tasks: [AbortOnDropHandle<()>; 4],
}

impl Client {
    pub(super) fn slot(&self, key: &Key) -> Slot {
        slot_of(&self.local.names.state(key))
    }

    pub(super) fn route(&self, key: &Key) -> Route<'_> {
        self.servers.route(|| self.slot(key))
    }

    pub(super) async fn begin(&self, key: &Key, begin: Begin, kind: BeginKind) -> Result<Begun, BackendError> {
        let mut verdict = self.known_verdict(key);
        let mut has_led = false;
        loop {
            let arrived = self.purges.head_reads.arrive();
            let begun = on_server!(self.route(key), |server| server.begin(key, begin, verdict, kind));
            // The caller must give back a lease after an error.
            let mut begun = begun.map_err(|failure| if has_led { failure.after_possible_effect() } else { failure })?;
            has_led |= matches!(begun, Begun::Lead { .. });
            let mut found = match &mut begun {
                Begun::Hit(found) | Begun::Stale(found) | Begun::Lead { previous: Some(found), .. } => Some(found),
                _ => None,
            };
            // The reply may show another purge. The work must know all purges from before its start.
            let checked = match &mut found {
                Some(found) => self.judge(key, found, arrived).await.map(|is_kept| (!is_kept).then_some(found.fence)),
                // On a cluster, the head is on another server. A follower needs it to know which purges came before its callers, and
                // so does the successor of a dead leader.
                None if self.local.is_cluster() && begin.expects_record != has_led => {
                    Box::pin(self.purges.sync_purges()).await;
                    Ok(None)
                }
                None if begin.expects_record => self.purges.copy_purges_for_any_key().await.map(|()| None),
                // A check of a dead leader reads no record, and no head of the list with it.
                None if has_led => Box::pin(self.purges.compare_purges()).await.map(|()| None),
                None => Ok(None),
            };

            match checked {
                Ok(Some(fence)) => verdict.purged = fence,
                Ok(None) => match Self::misfit(&begun, &begin) {
                    // The script has not known the lifetimes, unless this is the record that it was told about.
                    Some(expired) if expired.0 != verdict.expired.0 => verdict.expired = expired,
                    _ => return Ok(begun),
                },
                // With an old number, the result is purged too early, and never too late.
                Err(failure) if found.is_none() && failure.kind != ErrorKind::Config => return Ok(begun),
                Err(failure) if has_led => {
                    let _ = Box::pin(self.abort(key, begin.owner, Reason::Abandon)).await;
                    return Err(failure.after_possible_effect().into());
                }
                Err(failure) => return Err(failure.into()),
            }

            self.local.known.remove(key.digest());
        }
    }

    /// Returns what the known purges say about the record of a key, which spares reading that record and beginning again.
    fn known_verdict(&self, key: &Key) -> Verdict {
        let purged = self.local.known.get(key.digest()).filter(|known| self.is_purged(known));
        if purged.is_some() {
            self.local.known.remove(key.digest());
        }
        let purged = purged.map_or(Fence::NONE, |known| known.fence);
        Verdict {
            purged,
            purged_before: self.local.ledger.last_removal(key.tags().iter().copied().map(Tag)),
            ..Verdict::default()
        }
    }

    pub(super) fn is_purged(&self, known: &KnownRecord) -> bool {
        known.tags.as_ref().is_some_and(|tags| {
            tags.last_purge < self.local.purges.last()
                && tags.last_purge < self.local.ledger.last_removal(tags.tags.iter().copied())
        })
    }

    /// Applies the verdict to a record that was just read. Returns `false` if it was removed.
    async fn judge(&self, key: &Key, found: &mut Found, arrived: Arrived) -> Result<bool, Failure> {
        let validity = self.purges.judge(key, found, arrived).await?;
        if let Some((expiry, now)) = validity.expiry() {
            found.expire(expiry, now);
        }
        Ok(validity.is_kept())
    }

    /// Returns the fence and the lifetimes of the record in a reply, if the reply no longer fits it after an expiry.
    fn misfit(begun: &Begun, begin: &Begin) -> Option<(Fence, Lifetimes)> {
        let is_hit = matches!(begun, Begun::Hit(_));
        let is_lead = matches!(begun, Begun::Lead { .. });
        let (Begun::Hit(found) | Begun::Stale(found) | Begun::Lead { previous: Some(found), .. }) = begun else {
            return None;
        };

        let is_followed = begin.followed > Fence::NONE && found.fence >= begin.followed;
        let fits = if is_hit {
            is_followed || found.is_fresh() && found.fence != begin.refreshes
        } else {
            is_lead || found.is_usable()
        };
        (!fits).then_some((found.fence, found.lifetimes))
    }

    /// Writes the keys with one script. They must be on one server.
    pub(super) async fn write(&self, keys: &[Key], write: Write) -> Result<(), Failure> {
        // An expiry that fails must not end the copies for outages.
        let removed = if write.kind.removes() { keys } else { &[] };
        let _changes: Vec<_> = removed.iter().filter_map(|key| self.local.invalidate_near_copies(key)).collect();
        let sent = self.local.ledger.log.last();
        let fences = on_server!(self.route(&keys[0]), |server| server.write(keys, write))?;

        for (key, fence) in keys.iter().zip(fences).filter(|(_, fence)| *fence > Fence::NONE) {
            self.local.ledger.log.acknowledged(sent, [AcknowledgedWrite::Key(key.clone(), fence, write.kind)]);
            drop(self.local.invalidate_near_copies(key));
        }
        Ok(())
    }

    /// Keeps a write that has removed everything below `fence`, for a replay.
    pub(super) fn acknowledged(&self, sent: WriteNumber, key: &Key, fence: Fence) {
        self.local.ledger.log.acknowledged(sent, [AcknowledgedWrite::Key(key.clone(), fence, WriteKind::Removed)]);
    }

    pub(super) async fn purge(&self, tags: &[Tag], kind: WriteKind) -> Result<(), BackendError> {
        Ok(self.purges.purge(tags, kind).await?)
    }

    pub(super) async fn renew(
        &self,
        key: &Key,
        owner: Owner,
        lease: Duration,
        may_wait: bool,
    ) -> Result<Renewed, BackendError> {
        let renewed = on_server!(self.route(key), |server| {
            server.leases.renew(&server.commands, server.leases.renewal(key, owner, lease), may_wait)
        })?;
        // Callers join the running work without a read that would show a purge.
        let _ = self.purges.copy_purges_for_any_key().await;
        Ok(renewed)
    }

    pub(super) fn has_many_flights(&self) -> bool {
        self.local.watches.count() >= MANY_FLIGHTS
    }

    pub(super) async fn abort(&self, key: &Key, owner: Owner, reason: Reason) -> Result<(), BackendError> {
        Ok(on_server!(self.route(key), |server| server.abort(key, owner, reason))?)
    }

    pub(super) async fn unless_purged(
        &self,
        key: &Key,
        found: Option<Found>,
        arrived: Arrived,
    ) -> Result<Option<Found>, BackendError> {
        if let Some(mut found) = found
            && self.judge(key, &mut found, arrived).await?
        {
            return Ok(Some(found));
        }
        self.local.known.remove(key.digest());
        Ok(None)
    }

    /// Sets the last purge before a record, if its caller does not know it.
    pub(super) fn tie_to_purges(&self, record: &mut Record) {
        if record.tags.last_purge == PurgeNumber::default() {
            record.tags.last_purge = self.local.purges.last();
        }
        // Also without tags, because a rule that is added later gives the record tags when it is read.
        self.retention.hold(record.cost.saturating_add(record.lifetimes.total()));
    }
}
