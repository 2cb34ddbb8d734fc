//! Bugs that the check must find.

/// A bug in the store, in a flight or in the driver, injected where the model calls it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Mutation {
    /// `complete` ignores the owner and the fence.
    CompleteUnfenced,
    /// `renew` ignores the owner.
    RenewByAnyone,
    /// `abort` ignores the owner.
    AbortByAnyone,
    /// `begin` replaces a leader before its deadline.
    BeginIgnoresDeadline,
    /// A living leader seems to receive no messages.
    LeaderSeemsAbsent,
    /// Fences restart with the state.
    FenceRestarts,
    /// `complete` sends no notices.
    CompleteIsSilent,
    /// `abort` sends no notices.
    AbortIsSilent,
    /// `invalidate` deletes the record, but the leader may still store its result.
    InvalidateKeepsLeader,
    /// A retried `complete` is answered with `Superseded`.
    CompleteForgetsItself,
    /// A follower has no timer.
    FollowsForever,
    /// A leader never renews.
    NeverRenews,
    /// A record for waiting callers is returned to all callers.
    ServesAnyHit,
    /// A caller is dropped when its flight is to begin again.
    DropsCallerOnRetry,
    /// An invalidated flight stays in the table.
    StaysInTable,
    /// A caller is answered twice.
    AnswersTwice,
    /// The failure of a leader is reported to its followers as their own.
    BlamesFollower,
    /// An abort is not sent.
    KeepsLease,
    /// A caller shares a read that was already sent, or a flight whose notice may be on its way.
    ConfirmsEveryone,
    /// The offer of an older flight counts as that of the followed one.
    TakesAnyOffer,
    /// The followers of a superseded flight begin again.
    ForgetsFollowers,
    /// A caller that leaves cancels its work.
    LeaveCancelsWork,
    /// The first failure of a flight is shared.
    SharesFirstFailure,
    /// Other replicas are not told that failures cannot be shared.
    HidesErrors,
    /// One result that cannot be shared makes the key uncacheable.
    BelievesOneResult,
    /// A result is not stored although a replica waits for it.
    DropsResultOfWaiting,
    /// An early refresh is repeated after the record was replaced.
    RefreshesAnyRecord,
    /// The store grants a hedge to each replica.
    ForgetsHedge,
    /// Each followed flight counts as given up.
    HedgesAnyFlight,
    /// A job is only protected while its caller waits.
    JobNeedsCaller,
    /// A job without a caller has the time limit of other work.
    CancelsJobEarly,
}
