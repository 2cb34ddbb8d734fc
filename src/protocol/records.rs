//! The one verdict on a stored record, and how a replica begins a flight with a store that compares only fences.

use super::{
    lease::{Begin, Fence, RecordInfo},
    time::{Instant, Store},
    validity::Validity,
    writes::{Expiry, expire},
};

/// What a caller may do with a stored record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Verdict {
    /// Nothing, because a write has removed it.
    Removed,
    /// Revalidate it, or serve it in place of an error.
    Kept,
    /// Serve it while a flight refreshes it.
    Usable,
    /// Serve it.
    Hit,
}

/// What the writes to its key, or those to its tags, have done to a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// None concerns it.
    Untouched,
    /// It expires early. The time is that of the store.
    Expired(Expiry, Instant<Store>),
    /// It must not be used.
    Removed,
}

impl From<Validity> for Effect {
    fn from(validity: Validity) -> Self {
        match validity.expiry() {
            Some((expiry, now)) => Self::Expired(expiry, now),
            // The engine holds back a record whose purge is pending.
            None if validity.is_kept() => Self::Untouched,
            None => Self::Removed,
        }
    }
}

/// Returns the verdict on a record, and shortens its lifetimes if it has expired early.
///
/// A plain read has no `begin`.
#[inline]
pub fn judge_record(record: &mut RecordInfo, writes: &[Effect], begin: Option<&Begin>) -> Verdict {
    for effect in writes {
        match *effect {
            Effect::Untouched => {}
            Effect::Expired(expiry, now) => *record = expire(*record, expiry, now),
            Effect::Removed => return Verdict::Removed,
        }
    }

    let was_awaited = begin.is_some_and(|begin| begin.followed > Fence::NONE && record.fence >= begin.followed);
    let is_refreshed = begin.is_some_and(|begin| begin.refreshes == record.fence);
    if was_awaited || record.is_fresh() && !is_refreshed {
        Verdict::Hit
    } else if record.is_usable() {
        Verdict::Usable
    } else {
        Verdict::Kept
    }
}

/// What a replica expects of the stored record. A wrong guess costs a round trip, and never changes the result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Guess {
    /// No record up to this fence is a hit. If there is a later one, the store only replies [`Reply::Record`].
    pub floor: Fence,
    /// The caller can serve the record with this fence, so it does not wait for another leader.
    pub usable: Fence,
    /// The record with this fence is purged. The store deletes it, which spares the transfer of its body.
    pub removed: Fence,
}

/// The kinds of replies to a begin with a [`Guess`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Reply {
    /// There is a record above the floor.
    Record,
    /// The caller has the lease.
    Lead,
    /// Another caller has the lease, and the record is the usable one.
    Busy,
    /// The caller follows, or runs its work without coordination.
    NoLease,
}

/// What a replica does after a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    /// It serves the record, and gives back any lease.
    Hit,
    /// It serves the record while another replica refreshes it.
    Stale,
    /// It does as the reply says.
    Accept,
    /// It begins again.
    Again(Guess),
}

impl Guess {
    /// The number of guesses after which a begin has ended.
    pub const MAX: u32 = 3;

    /// The last guess, to which no store replies [`Reply::Record`] or [`Reply::Busy`]. It also follows a record that cannot be read.
    const LAST: Self = Self { floor: Fence(1 << 52), usable: Fence::NONE, removed: Fence::NONE };

    /// Returns the guess that the record with this fence is still there.
    pub fn of(fence: Fence, verdict: Option<Verdict>) -> Self {
        let fence_if = |expected| if verdict == Some(expected) { fence } else { Fence::NONE };
        let floor = if verdict == Some(Verdict::Hit) { Fence::NONE } else { fence };
        Self { floor, usable: fence_if(Verdict::Usable), removed: fence_if(Verdict::Removed) }
    }
}

impl Reply {
    /// Returns the step after this reply to a caller's `guesses`-th guess, given the fence in the reply and the verdict on that record.
    pub fn step(self, fence: Fence, verdict: Option<Verdict>, guesses: u32) -> Step {
        match (self, verdict) {
            (_, Some(Verdict::Hit)) => Step::Hit,
            (Self::Busy | Self::NoLease, Some(Verdict::Usable)) => Step::Stale,
            (Self::Lead | Self::NoLease, _) => Step::Accept,
            (Self::Record | Self::Busy, Some(_)) if guesses + 1 < Guess::MAX => Step::Again(Guess::of(fence, verdict)),
            (Self::Record | Self::Busy, _) => Step::Again(Guess::LAST),
        }
    }
}
