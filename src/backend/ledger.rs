//! All that this process knows about writes, and the only way to a [verdict](crate::protocol::validity) from it.

use std::{sync::Arc, time::Duration};

use xxhash_rust::xxh3::xxh3_64;

use super::{
    FreshTime, Purge, PurgeNumber, Record, Tag, WriteKind,
    purges::{KnownPurges, report_overflow},
    write_log::WriteLog,
};
use crate::{
    key::Key,
    protocol::{
        lease::RecordInfo,
        purges::{ImpliedTags, PurgeList},
        validity::{
            self, Implying, Knowledge, OwnPurges, Provenance, Stamp, Subject, Use, Validity, Windows, WriteNumber,
        },
        writes::{OpenTags, expire},
    },
};

/// The first two parts of a key are its kind, and the name of its group or layer. Replicas compare the hashes, so they must never change.
impl Implying for Key {
    fn implied_tags(&self) -> ImpliedTags {
        let [key, family] = [self.primary().canonical(), self.first_parts(2)].map(|name| Tag::implied(xxh3_64(name)));
        ImpliedTags { key, family }
    }
}

/// The purges that the store has reported, and the writes of this process.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    pub(super) purges: Arc<KnownPurges>,
    pub(crate) log: Arc<WriteLog>,
}

impl Ledger {
    /// Returns the present moment. Work that starts now sees the data of all writes up to it.
    pub(crate) fn stamp(&self) -> Stamp {
        Stamp { own: self.log.last(), purge: self.purges.last(), running: None }
    }

    /// Returns the moment at which work starts, and the tags of the writes that are open then.
    pub(crate) fn start_work(&self) -> (Stamp, OpenTags) {
        // In this order, a write that opens in between counts as a later purge.
        let mut stamp = self.stamp();
        let open = |list: &PurgeList| (!list.open.is_empty()).then(|| list.open.tags(self.purges.now()));
        let open = self.purges.read(open).unwrap_or_default();
        if !open.is_empty() {
            // Its own number tells the callers that were there before the work from those that come later.
            stamp.own = self.log.next();
        }
        (stamp, open)
    }

    /// Shortens the lifetimes of a record that is stored without work, if a stamp concerns it.
    pub(crate) fn limit_by_doubt(&self, key: &Key, record: &mut Record) {
        let doubt = self.purges.read(|list| list.doubt(&record.tags, Some(key.implied_tags())));
        if let Some(limited) = doubt.limit(self.purges.now(), Duration::ZERO, record.lifetimes) {
            record.lifetimes = limited;
            record.tags.set_provisional();
        }
    }

    /// Returns whether a result may be used in this way.
    ///
    /// While no write is pending, a hit takes no lock, except that it shares the list with other readers if it has tags and is older
    /// than the last purge.
    #[inline]
    pub(crate) fn judge(&self, subject: Subject<'_, Key>, usage: Use<'_>) -> Validity {
        let since = match (&subject, usage) {
            (_, Use::Join(arrival, ..)) => Some(arrival.own),
            (Subject::Result(_, Provenance::Read(sent), _), _) => Some(*sent),
            _ => None,
        };
        // The log is read before the list, because a purge enters the list before it leaves the log.
        let is_quiet = self.log.is_quiet(since);
        if is_quiet && validity::is_plainly_current(&subject, usage, || [self.purges.last(), self.purges.untagged()]) {
            return Validity::Current;
        }
        self.look_up(&subject, usage, is_quiet)
    }

    fn look_up(&self, subject: &Subject<'_, Key>, usage: Use<'_>, is_quiet: bool) -> Validity {
        let judge = |own: Option<&OwnPurges>, is_key_pending| {
            self.purges.read(|list| {
                let known = Knowledge { list, own, is_key_pending, now: || self.purges.now() };
                let validity = validity::judge(subject, usage, &known);
                if let (Subject::Result(tags, ..), false) = (subject, validity.is_kept()) {
                    report_overflow(list, tags);
                }
                validity
            })
        };
        if is_quiet {
            return judge(None, false);
        }

        let key = if let Subject::Unread(key) = subject { Some(*key) } else { None };
        self.log.read(key, |own, is_key_pending| judge(Some(own), is_key_pending))
    }

    /// Returns the fresh time that writes have left a result with this record.
    pub(crate) fn fresh_time(&self, result: Subject<'_, Key>, record: RecordInfo) -> FreshTime {
        let is_provisional = matches!(result, Subject::Result(tags, ..) if tags.is_provisional());
        match self.judge(result, Use::Hit).expiry() {
            Some((expiry, now)) => FreshTime::provisional(expire(record, expiry, now).lifetimes.fresh),
            None => FreshTime { length: record.lifetimes.fresh, is_provisional },
        }
    }

    /// Returns the last known removal of any of these tags. A result with them is certainly removed if its work began earlier, whereas
    /// only [`judge`](Self::judge) can permit its use.
    pub(crate) fn last_removal(&self, tags: impl Iterator<Item = Tag>) -> PurgeNumber {
        self.purges.read(|list| tags.map(|tag| list.last_removal(tag)).max()).unwrap_or_default()
    }

    /// Waits until a condition on a verdict holds. It is checked after each purge.
    pub(crate) async fn until(&self, holds: impl Fn() -> bool) {
        loop {
            let changed = self.purges.changed.notified();
            if holds() {
                return;
            }
            changed.await;
        }
    }

    /// Returns the age of the last write to a key, or to a tag of its rules, in whose window its work begins.
    pub(crate) fn recent_write(&self, key: &Key, windows: &Windows) -> Option<Duration> {
        if key.tags().is_empty() && windows.of_key.is_none() {
            return None;
        }
        self.purges.read(|list| validity::recent_write(key.tags(), windows, list, self.purges.now()))
    }

    /// Notes that the purge with this number has failed, or that its writer waits no longer.
    pub(crate) fn purge_pending(&self, purge: &Purge, kind: WriteKind, number: WriteNumber) {
        self.log.purge_pending(purge, kind, number);
        self.purges.changed.notify_waiters();
    }

    /// Notes that the store has acknowledged the removal with this number, which covers all earlier ones.
    pub(crate) fn purge_delivered(&self, purge: &Purge, number: WriteNumber) {
        self.log.purge_delivered(purge, number, self.purges.last());
    }
}

#[cfg(test)]
mod tests;
