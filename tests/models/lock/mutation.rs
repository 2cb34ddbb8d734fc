//! Mistakes that the model check must find.

/// A mistake in a node or a contender.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Mutation {
    /// A node lets any token release the lock.
    ReleaseByAnyone,
    /// A late release has an effect.
    ReleaseIgnoresSeq,
    /// A late extension has an effect.
    ExtendIgnoresSeq,
    /// A late acquisition overrides newer requests.
    AcquireIgnoresSeq,
    /// An extension acquires a lock that is free.
    ExtendRevives,
    /// A node grants the lock during the lease of another token.
    GrantsWhileLeased,
    /// A node does not remember fences.
    NoFloor,
    /// A node raises the fence for any token.
    RaiseByAnyone,
    /// A raised fence counts although the validity had ended.
    RaisesFenceTooLate,
    /// Half of the nodes is a quorum.
    HalfIsEnough,
    /// Leases are not shortened by the drift.
    IgnoresDrift,
    /// A lease is counted from the result of its request.
    CountsFromDecision,
    /// A failed extension counts as a successful one.
    FailureCounts,
    /// An extension revives a validity that had ended.
    Revives,
    /// A shorter lease counts only when it is confirmed.
    ShortensWhenConfirmed,
    /// An undo has a new `seq` instead of that of the attempt.
    UndoesWithFreshSeq,
    /// A failed attempt is not undone.
    UndoesNothing,
    /// A node keeps the ticket of a contender that no longer waits.
    ReleaseKeepsTicket,
    /// A node sends the next holder the fence of the previous one.
    GrantsUnderOldFence,
    /// A waiting contender accepts grants to older attempts.
    AcceptsOlderGrants,
    /// A waiting contender accepts grants of nodes that are undoing its attempt.
    AcceptsUndoneGrants,
    /// A grant to an earlier attempt counts for one that was not sent.
    CountsEarlierGrants,
    /// A granted lease is counted from the arrival of the message.
    CountsFromMessage,
    /// A granted lease is valid however old the request is.
    HoldsWhatIsOver,
    /// A contender that stops waiting does not leave the queues.
    LeavesSilently,
}
