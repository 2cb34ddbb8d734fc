//! Each injected bug must violate the expected invariant.

use super::{
    mutation::Mutation,
    runs::{
        CACHED, CALM, CRASH, DEAF, EVICTED, HEDGED, INVALIDATED, INVALIDATED_HIT, INVALIDATED_STALE,
        INVALIDATED_UNCACHED, JOB_RETRIED, LEAVING, LOSING, OUTCOMES, REFRESHED_EARLY, STREAMED, SUPERSEDED,
        TIMED_ERRORS,
    },
    world::{Fault, Setup, World},
};
use crate::explore::{explore, mutants};

mutants! {
    complete_ignores_fence: CompleteUnfenced in CRASH_OR_SLEEP_CACHED => "I1";
    renew_ignores_owner: RenewByAnyone in CRASH_OR_SLEEP => "I2";
    abort_ignores_owner: AbortByAnyone in LOSING => "I2";
    begin_ignores_deadline: BeginIgnoresDeadline in CALM => "I3";
    living_leader_seems_absent: LeaderSeemsAbsent in CALM => "I3";
    fence_restarts_with_state: FenceRestarts in EVICTED => "I9";
    complete_sends_no_notice: CompleteIsSilent in CALM => "notices";
    abort_sends_no_notice: AbortIsSilent in OUTCOMES => "notices";
    invalidate_keeps_leader: InvalidateKeepsLeader in INVALIDATED => "I11";
    complete_rejects_its_retry: CompleteForgetsItself in LOSING => "I2";
    follower_has_no_timer: FollowsForever in DEAF => "I4";
    follower_of_dead_leader_has_no_timer: FollowsForever in CRASH => "I4";
    leader_never_renews: NeverRenews in CALM => "I4";
    hit_ignores_age: ServesAnyHit in DEAF => "I5";
    retry_drops_caller: DropsCallerOnRetry in OUTCOMES => "I4";
    invalidated_flight_stays_in_table: StaysInTable in INVALIDATED => "I11";
    caller_is_answered_twice: AnswersTwice in CALM => "once";
    failure_reaches_follower: BlamesFollower in OUTCOMES => "I7";
    lease_is_never_returned: KeepsLease in OUTCOMES_LONG => "I4";
    lease_is_kept_after_old_invalidation: KeepsLease in INVALIDATED_LONG => "I4";
    caller_joins_a_read_that_was_sent: ConfirmsEveryone in INVALIDATED_HIT => "I11";
    caller_joins_a_flight_before_its_notice: ConfirmsEveryone in INVALIDATED_UNCACHED => "I11";
    caller_joins_a_refresh_before_its_notice: ConfirmsEveryone in INVALIDATED_STALE => "I11";
    caller_takes_an_offer_before_its_notice: ConfirmsEveryone in STREAMED => "I11";
    caller_takes_the_offer_of_an_older_flight: TakesAnyOffer in STREAMED => "I11";
    superseded_flight_forgets_its_followers: ForgetsFollowers in SUPERSEDED => "I12";
    leaving_caller_cancels_work: LeaveCancelsWork in LEAVING => "I4";
    first_failure_is_shared: SharesFirstFailure in OUTCOMES => "I10";
    followers_expect_errors_to_be_shared: HidesErrors in TIMED_ERRORS => "I13";
    one_result_makes_key_uncacheable: BelievesOneResult in OUTCOMES => "I7";
    result_for_waiting_replica_is_not_stored: DropsResultOfWaiting in CALM => "stored";
    early_refresh_is_repeated: RefreshesAnyRecord in REFRESHED_EARLY => "early";
    abandoned_job_loses_its_lease: JobNeedsCaller in JOB_RETRIED => "I4";
    abandoned_job_is_cancelled_early: CancelsJobEarly in JOB_RETRIED => "I14";
    each_replica_hedges: ForgetsHedge in HEDGED => "hedge";
    patient_callers_hedge: HedgesAnyFlight in HEDGED => "hedge";
}

const CRASH_OR_SLEEP: Setup = Setup { faults: &[(&[Fault::Crash, Fault::Oversleep], 2)], ..CRASH };

const CRASH_OR_SLEEP_CACHED: Setup = Setup { lifetimes: CACHED, ..CRASH_OR_SLEEP };

/// A caller can arrive after an unused lease has ended.
const OUTCOMES_LONG: Setup = Setup { horizon: 4, ..OUTCOMES };

const INVALIDATED_LONG: Setup = Setup { horizon: 5, ..INVALIDATED };
