//! The configurations. Each is explored completely.

use core::time::Duration;

use super::{
    event::Event,
    world::{Fault, Past, Setup, World},
};
use crate::{
    explore::{configurations, verify},
    protocol::{flight::WorkOutcome, lease::Lifetimes},
};

const VALUE: &[WorkOutcome] = &[WorkOutcome::Value];

const NEVER: Lifetimes = Lifetimes { fresh: Duration::ZERO, stale: Duration::ZERO, keep: Duration::ZERO };

/// Two callers on one replica and one on another, without faults.
pub(super) const CALM: Setup = Setup {
    callers: &[(0, false), (0, false), (1, false)],
    refreshers: 0,
    outcomes: VALUE,
    lifetimes: NEVER,
    horizon: 8,
    beat: 2,
    prompt: true,
    punctual: false,
    timed: false,
    inline: true,
    deaf: false,
    streams: false,
    limited: false,
    parks: false,
    hedges: false,
    retries: false,
    borrows: false,
    jobs: false,
    max_work: None,
    faults: &[],
    past: Past::Nothing,
    mutation: None,
};

const FAILURE: WorkOutcome = WorkOutcome::Failed { shareable: true };

const ERROR: WorkOutcome = WorkOutcome::Failed { shareable: false };

const UNCACHEABLE: WorkOutcome = WorkOutcome::Uncacheable { ttl: Duration::from_secs(3), evicts: false };

pub(super) const CACHED: Lifetimes =
    Lifetimes { fresh: Duration::from_secs(2), stale: Duration::from_secs(4), keep: Duration::ZERO };

const PAIR: &[(usize, bool)] = &[(0, false), (1, false)];

const LOSSES: &[Fault] = &[Fault::Refuse, Fault::Lose, Fault::GiveUp];

const EVICTIONS: &[Fault] = &[Fault::EvictState, Fault::EvictRecord, Fault::Flush];

const ANYTHING: &[Fault] = &[
    Fault::Lose,
    Fault::GiveUp,
    Fault::LoseNotice,
    Fault::CopyNotice,
    Fault::Crash,
    Fault::Oversleep,
    Fault::EvictState,
    Fault::Flush,
    Fault::Invalidate,
    Fault::Leave,
];

const ALL: &[WorkOutcome] =
    &[WorkOutcome::Value, WorkOutcome::ForWaiters, FAILURE, ERROR, UNCACHEABLE, WorkOutcome::Declined];

/// Requests and replies have any delay.
pub(super) const SLOW: Setup = Setup { prompt: false, callers: PAIR, horizon: 4, ..CALM };

pub(super) const OUTCOMES: Setup = Setup { outcomes: ALL, horizon: 3, ..CALM };

/// The last caller can outlast two failures.
const FAILED: Setup = Setup { callers: &[(0, false); 5], outcomes: &[WorkOutcome::Value, FAILURE], horizon: 2, ..CALM };

/// Enough callers that some wait through a third round on the replica that has not led.
pub(super) const TIMED_ERRORS: Setup = Setup {
    callers: &[(0, false), (0, false), (1, false), (1, false), (1, false)],
    outcomes: &[WorkOutcome::Value, ERROR],
    punctual: true,
    timed: true,
    horizon: 2,
    ..CALM
};

pub(super) const REFRESHED: Setup = Setup {
    lifetimes: CACHED,
    past: Past::Stale,
    outcomes: &[WorkOutcome::Value, WorkOutcome::ForWaiters, FAILURE],
    horizon: 6,
    ..CALM
};

/// One caller, and an early refresh on each replica.
pub(super) const REFRESHED_EARLY: Setup = Setup {
    callers: &[(0, false), (0, true), (1, true)],
    refreshers: 2,
    lifetimes: Lifetimes { fresh: Duration::from_secs(3), ..NEVER },
    past: Past::Fresh,
    outcomes: &[WorkOutcome::Value, FAILURE],
    horizon: 4,
    ..CALM
};

pub(super) const DEAF: Setup = Setup { deaf: true, ..CALM };

pub(super) const CRASH: Setup = Setup { callers: PAIR, faults: &[(&[Fault::Crash], 2)], ..CALM };

pub(super) const LOSING: Setup = Setup { callers: PAIR, faults: &[(LOSSES, 2)], horizon: 6, ..CALM };

pub(super) const EVICTED: Setup = Setup { callers: PAIR, faults: &[(EVICTIONS, 2)], horizon: 6, ..CALM };

pub(super) const INVALIDATED: Setup =
    Setup { lifetimes: CACHED, faults: &[(&[Fault::Invalidate], 1)], horizon: 3, ..CALM };

pub(super) const INVALIDATED_HIT: Setup = Setup { past: Past::Fresh, ..INVALIDATED };

pub(super) const INVALIDATED_STALE: Setup = Setup { past: Past::Stale, ..INVALIDATED };

pub(super) const INVALIDATED_UNCACHED: Setup = Setup { lifetimes: NEVER, horizon: 1, ..INVALIDATED };

/// A follower with two callers, and a write whose notices are not late.
pub(super) const SUPERSEDED: Setup =
    Setup { callers: &[(0, false), (1, false), (1, false)], punctual: true, horizon: 2, ..INVALIDATED };

/// Two writes, and between them a second flight whose result is too large for a notice.
const SUPERSEDED_TWICE: Setup =
    Setup { callers: CALM.callers, inline: false, faults: &[(&[Fault::Invalidate], 2)], horizon: 1, ..SUPERSEDED };

/// A stream, a follower with two callers, and a write.
pub(super) const STREAMED: Setup =
    Setup { callers: &[(0, false), (1, false), (1, false)], streams: true, ..INVALIDATED_UNCACHED };

const INVALIDATED_LATE: Setup = Setup { faults: &[(&[Fault::Invalidate], 1)], lifetimes: CACHED, horizon: 2, ..SLOW };

pub(super) const LEAVING: Setup = Setup {
    faults: &[(&[Fault::Leave], 1), (&[Fault::NoRoom], 1)],
    outcomes: &[WorkOutcome::Value, ERROR],
    ..OUTCOMES
};

/// A caller leaves, and each replica has one that could start the hedge.
pub(super) const HEDGED: Setup = Setup { hedges: true, faults: &[(&[Fault::Leave], 1)], horizon: 2, beat: 1, ..CALM };

const HEDGED_PAIR: Setup = Setup { callers: PAIR, lifetimes: CACHED, ..HEDGED };

/// A job loses its caller, and another replica retries it.
pub(super) const JOB_RETRIED: Setup =
    Setup { callers: &[(0, true), (1, true)], jobs: true, faults: &[(&[Fault::Leave], 1)], horizon: 6, ..CALM };

/// A plain caller joins such a job, and may leave again.
pub(super) const JOB_JOINED: Setup = Setup {
    callers: &[(0, true), (0, false)],
    faults: &[(&[Fault::Leave], 2), (&[Fault::LosePatience], 1)],
    horizon: 7,
    ..JOB_RETRIED
};

configurations! {
    calm: CALM => [Followed CameWithMessage HitFollowed HitTooOld Renewed Joined];
    uncacheable_without_the_store: Setup {
        callers: &[(0, false); 4],
        outcomes: &[WorkOutcome::Value, UNCACHEABLE],
        faults: &[(&[Fault::Refuse], 2)],
        horizon: 1,
        ..CALM
    } => [Released];
    big_records: Setup { inline: false, ..CALM } => [Followed HitFollowed HitTooOld Joined];
    cached: Setup { lifetimes: CACHED, ..CALM } => [HitFresh Stale Joined];
    outcomes: OUTCOMES => [TakenOver];
    suspect: Setup { past: Past::Suspect, ..OUTCOMES } => [Released TakenOver];
    errors_shared: FAILED => [FailureShared];
    errors_elsewhere: Setup {
        callers: &[(0, false), (1, false), (1, false), (1, false), (1, false)],
        horizon: 1,
        ..FAILED
    } => [FailureShared Followed];
    timed_errors: TIMED_ERRORS => [Released Followed];
    timed_impatient: Setup {
        callers: &[(0, false), (0, false), (1, false), (1, false)],
        faults: &[(&[Fault::FollowerLosesPatience], 1)],
        ..TIMED_ERRORS
    } => [Released Uncoordinated];
    timed_failures: Setup { outcomes: &[WorkOutcome::Value, FAILURE], ..TIMED_ERRORS } => [FailureShared Uncoordinated];
    // No work is queued, so followers are wrong whenever they suspect that their leader was parked.
    timed_failures_mistaken_for_parking: Setup {
        callers: &[(0, false), (0, false), (0, false), (1, false)],
        outcomes: &[WorkOutcome::Value, FAILURE],
        parks: true,
        ..TIMED_ERRORS
    } => [Followed Uncoordinated];
    refreshed: REFRESHED => [HitFresh Stale Renewed];
    refreshed_early: REFRESHED_EARLY => [RefreshedEarly HitFresh Followed LeaseGivenBack];
    deaf: DEAF => [Followed HitFollowed HitTooOld];
    messages: Setup { faults: &[(&[Fault::LoseNotice, Fault::CopyNotice], 2)], horizon: 6, ..CALM } => [CameWithMessage HitFollowed];
    crash: Setup { faults: &[(&[Fault::Crash], 1)], horizon: 6, ..CALM } => [LedAfterDead Superseded];
    crashes: CRASH => [LedAfterDead Superseded];
    losses: Setup { faults: &[(LOSSES, 1)], horizon: 4, ..CALM } => [Uncoordinated CompletedAgain LeaseGivenBack];
    many_losses: LOSING => [LedAfterDead Superseded CompletedAgain];
    late_timers: Setup { faults: &[(&[Fault::Oversleep], 2)], horizon: 6, ..CALM } => [LedAfterDead RenewLost Superseded];
    slow: SLOW => [Uncoordinated LeaseGivenBack];
    slow_trio: Setup { prompt: false, horizon: 2, ..CALM } => [Joined];
    evictions: EVICTED => [Superseded RenewLost];
    evictions_cached: Setup { lifetimes: CACHED, faults: &[(EVICTIONS, 1)], horizon: 6, ..CALM } => [Superseded Stale];
    invalidated: INVALIDATED => [LeftTable Superseded Rejoined HandedOver];
    invalidated_late: INVALIDATED_LATE => [LeftTable Uncoordinated];
    invalidated_hit: INVALIDATED_HIT => [HitFresh Rejoined];
    invalidated_stale: INVALIDATED_STALE => [Stale Rejoined];
    invalidated_uncached: INVALIDATED_UNCACHED => [Rejoined HandedOver];
    invalidated_failing: Setup { outcomes: &[WorkOutcome::Value, ERROR], past: Past::Failures(3), ..INVALIDATED_UNCACHED } => [Poisoned];
    superseded: SUPERSEDED => [Rejoined HandedOver];
    superseded_big_records: Setup { inline: false, ..SUPERSEDED } => [Rejoined HandedOver];
    superseded_twice: SUPERSEDED_TWICE => [Rejoined HandedOver];
    streamed: STREAMED => [TookAnnouncement TookOffer Rejoined];
    streamed_without_result: Setup { callers: PAIR, outcomes: &[WorkOutcome::Declined], ..STREAMED } => [TookOffer LeftTable];
    leaving: LEAVING => [Evicted Outlived TakenOver];
    hedged: HEDGED => [HedgedHere HedgedElsewhere HedgeWon HedgeLost];
    hedged_big_records: Setup { inline: false, callers: &[(0, false), (1, false), (1, false)], ..HEDGED } => [HedgeWon HedgeLost];
    hedged_failing: Setup { outcomes: ALL, ..HEDGED_PAIR } => [HedgedElsewhere LeftTable];
    hedged_and_dropped: Setup { outcomes: &[WorkOutcome::Value, WorkOutcome::Declined], faults: &[(&[Fault::Leave], 2)], ..HEDGED_PAIR }
        => [HedgeLeft HedgeWon HedgeLost];
    hedged_poisoned: Setup { past: Past::Failures(3), callers: &[(0, false), (1, false), (1, false)], ..HEDGED } => [Poisoned HedgedHere];
    hedged_anything: Setup { faults: &[(&[Fault::Leave], 1), (ANYTHING, 1)], ..HEDGED_PAIR } => [HedgeWon Superseded];
    hedged_invalidated: Setup {
        callers: &[(0, false), (0, false)],
        faults: &[(&[Fault::Leave], 1), (&[Fault::Invalidate], 1)],
        ..HEDGED
    } => [HedgedHere Rejoined];
    invalidated_in_a_full_store: Setup {
        faults: &[(&[Fault::Full], 2), (&[Fault::Invalidate], 1)],
        horizon: 1,
        ..CALM
    } => [Joined Uncoordinated];
    hedged_without_store: Setup {
        callers: &[(0, false); 3],
        faults: &[(&[Fault::Leave], 1), (&[Fault::Refuse], 1)],
        ..HEDGED
    } => [HedgedHere Uncoordinated Rejoined];
    hedged_strict: Setup { callers: &[(0, false), (0, true), (0, false)], ..HEDGED } => [HedgedHere Landed];
    hedged_by_retry: Setup { callers: PAIR, retries: true, faults: &[(&[Fault::Invalidate], 1)], ..HEDGED } => [HedgedElsewhere HedgeWon];
    borrowed: Setup { borrows: true, faults: &[(&[Fault::Leave], 2)], horizon: 2, beat: 1, ..CALM } => [TakenOver Followed];
    borrowed_and_hedged: Setup { callers: &[(0, false); 3], borrows: true, retries: true, ..HEDGED } => [HedgedHere TakenOver];
    borrowed_and_retried: Setup { callers: PAIR, hedges: false, borrows: true, retries: true, ..HEDGED }
        => [HedgedElsewhere HedgeWon];
    queued: Setup { limited: true, horizon: 1, ..LEAVING } => [Permitted TakenOver LeaseGivenBack];
    queued_invalidated: Setup { limited: true, ..INVALIDATED_STALE } => [Permitted Rejoined Stale];
    parked: Setup { callers: PAIR, limited: true, parks: true, ..CALM } => [Parked Permitted LeaseGivenBack];
    parked_invalidated: Setup { limited: true, parks: true, ..INVALIDATED_STALE } => [Parked Permitted Rejoined];
    parked_without_store: Setup {
        callers: &[(0, false), (0, false)],
        limited: true,
        parks: true,
        faults: &[(&[Fault::Refuse], 1), (&[Fault::Leave], 1)],
        horizon: 2,
        ..CALM
    } => [Parked Permitted Uncoordinated];
    queued_without_store: Setup {
        callers: &[(0, true), (0, false), (1, false)],
        limited: true,
        faults: &[(&[Fault::Refuse], 1)],
        horizon: 2,
        ..CALM
    } => [Permitted Recalled Refused];
    queued_beyond_an_outage: Setup {
        callers: &[(0, false), (0, false)],
        limited: true,
        faults: &[(&[Fault::Refuse, Fault::GiveUp], 2)],
        horizon: 9,
        beat: 8,
        ..CALM
    } => [Permitted Uncoordinated Joined];
    queued_while_store_hangs: Setup { callers: &[(0, false)], limited: true, horizon: 13, beat: 10, ..SLOW }
        => [Permitted Uncoordinated LeaseGivenBack];
    strict: Setup {
        callers: &[(0, true), (0, false), (1, true)],
        faults: &[(&[Fault::Refuse, Fault::GiveUp], 1)],
        horizon: 4,
        ..CALM
    } => [Landed Refused];
    job_retried: JOB_RETRIED => [Followed Renewed Evicted];
    job_joined: JOB_JOINED => [Outlived Evicted];
    job_refreshing: Setup { lifetimes: CACHED, past: Past::Stale, horizon: 10, ..JOB_RETRIED } => [Stale Followed Evicted];
    endless: Setup {
        max_work: Some(Duration::from_secs(4)),
        faults: &[(&[Fault::LosePatience], 1)],
        horizon: 8,
        ..CALM
    } => [Late Joined];
    overdue_refresh: Setup {
        callers: &[(0, false), (0, false)],
        lifetimes: Lifetimes { stale: Duration::from_secs(2), ..CACHED },
        past: Past::Stale,
        max_work: Some(Duration::from_secs(1)),
        faults: &[(&[Fault::LosePatience], 1)],
        horizon: 6,
        beat: 1,
        ..SLOW
    } => [Stale Late Evicted];
    failing: Setup { past: Past::Failures(1), ..OUTCOMES } => [TakenOver];
    failed: Setup { past: Past::Failures(3), ..OUTCOMES } => [Poisoned Uncoordinated];
    poisoned: Setup { callers: PAIR, past: Past::Dead(2), faults: &[(&[Fault::Crash], 1)], horizon: 10, ..CALM } => [Poisoned];
    anything: Setup { callers: PAIR, faults: &[(ANYTHING, 2)], horizon: 3, beat: 4, ..CALM } => [LedAfterDead LeftTable Superseded];
    anything_trio: Setup { faults: &[(ANYTHING, 1)], horizon: 3, ..CALM } => [LedAfterDead LeftTable Joined];
    anything_strict: Setup {
        callers: &[(0, false), (1, true)],
        outcomes: &[WorkOutcome::Value, ERROR],
        lifetimes: CACHED,
        past: Past::Stale,
        faults: &[(ANYTHING, 2)],
        horizon: 3,
        beat: 4,
        ..CALM
    } => [Stale Refused];
}
