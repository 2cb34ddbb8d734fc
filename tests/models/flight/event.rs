//! The events that an exploration must reach, as proof that its configuration is useful.

use crate::explore;

/// The events that were reached.
pub(super) type Trail = explore::Trail<Event>;

/// An event of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Event {
    Followed,
    /// A record arrived within a notice.
    CameWithMessage,
    /// A hit for all callers.
    HitFresh,
    /// A hit for followers only.
    HitFollowed,
    /// A record was not returned to a caller that joined after it was stored.
    HitTooOld,
    LedAfterDead,
    Renewed,
    RenewLost,
    Superseded,
    CompletedAgain,
    /// The value of another caller of the same replica.
    Joined,
    /// The announcement of another caller of the same replica.
    TookAnnouncement,
    /// The offer of another replica.
    TookOffer,
    Stale,
    Released,
    Poisoned,
    /// Work ran because other work took too long, or because a caller lost patience.
    Late,
    Uncoordinated,
    /// A caller left a superseded flight for another one.
    Rejoined,
    /// A caller received the result of a superseded flight on another replica.
    HandedOver,
    /// A strict caller received its value when it was stored.
    Landed,
    Refused,
    /// A failure was shared with waiting callers.
    FailureShared,
    /// The work of another caller ran after one that failed.
    TakenOver,
    LeftTable,
    Evicted,
    /// The work of a caller that had left answered another one.
    Outlived,
    LeaseGivenBack,
    /// A flight leads although the record is fresh.
    RefreshedEarly,
    /// Queued work has received a permit.
    Permitted,
    /// Queued work has given up its lease.
    Parked,
    /// Callers have received a copy for outages.
    Recalled,
    /// A hedge runs on the replica of the leader.
    HedgedHere,
    /// A hedge runs on another replica.
    HedgedElsewhere,
    /// The hedge of another replica has stored its result.
    HedgeWon,
    /// The leader has stored its result beside such a hedge.
    HedgeLost,
    /// Such a hedge was dropped, and the leader goes on.
    HedgeLeft,
}
