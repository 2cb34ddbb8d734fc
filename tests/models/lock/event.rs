//! The events that the explorations must reach.

use crate::explore;

/// The events that an exploration has reached.
pub(super) type Trail = explore::Trail<Event>;

/// An event that an exploration must reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Event {
    /// Both contenders held the lock, one after the other.
    ChangedHands,
    /// An attempt was granted by one node and refused by another, and did not reach a quorum.
    Split,
    /// An attempt reached a quorum when its lease may have been over.
    LateQuorum,
    /// A node granted the lock to its current holder again.
    GrantedAgain,
    /// A late request had no effect.
    LateRequest,
    /// An attempt that had been given up was granted.
    LateGrant,
    /// A waiting contender acquired the lock by messages alone.
    HeldByGrants,
    /// A contender acquired the lock by messages that arrived during its attempt.
    HeldByEarlyGrants,
    /// A message did not count: it belonged to an older attempt, its node was undoing the attempt, or it was so late
    /// that another attempt was better.
    OlderGrant,
    UndoneGrant,
    TooOldGrant,
    /// An attempt was not sent to a node that had granted the lock to an earlier one.
    Unsent,
    /// A request or a message arrived, and will arrive once more.
    Repeated,
    /// A contender that stopped waiting released a lock that it had been granted.
    ReleasedByLeaving,
    /// A message was lost, and the next attempt found the grant.
    FoundByNextAttempt,
    /// A waiting contender was skipped because its inbox was unreachable.
    Skipped,
    Extended,
    ExtensionRefused,
    ExtensionFailed,
    Shortened,
    FenceRaised,
    /// A validity ended without a release.
    Expired,
    /// An extension reached a quorum after the validity had ended.
    LateConfirmation,
}
