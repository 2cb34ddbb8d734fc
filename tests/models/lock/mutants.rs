//! Proof that the check can fail: every mutation breaks the expected promise.

use super::{
    mutation::Mutation,
    runs::{
        ALONE, ALONE_LATE, EARLY_GRANTS, FENCED, FENCED_LATE, FENCED_WAITING, PAIR, PAIR_UNSENT, REPEATED, STEPPING,
        TRIO, TRIO_FAST, TRIO_WAITING, UNSENT, WAITING, WAITING_FAULTY,
    },
    world::{Setup, World},
};
use crate::explore::{explore, mutants};

mutants! {
    release_by_any_token: ReleaseByAnyone in ALONE => "L3";
    release_without_seq: ReleaseIgnoresSeq in ALONE_LATE => "L3";
    extension_without_seq: ExtendIgnoresSeq in ALONE_LATE => "L3";
    acquisition_without_seq: AcquireIgnoresSeq in ALONE_LATE => "L3";
    extension_of_free_lock: ExtendRevives in ALONE => "L5";
    grant_during_lease: GrantsWhileLeased in ALONE => "L1";
    grant_during_lease_on_three_nodes: GrantsWhileLeased in TRIO => "L1";
    fence_without_floor: NoFloor in STEPPING => "L2";
    fence_without_floor_on_three_nodes: NoFloor in FENCED => "L2";
    fence_raised_by_any_token: RaiseByAnyone in FENCED => "L2";
    fence_raised_too_late: RaisesFenceTooLate in FENCED_LATE => "L2";
    quorum_of_half: HalfIsEnough in PAIR => "L1";
    validity_without_drift: IgnoresDrift in ALONE => "L1";
    validity_without_drift_on_three_nodes: IgnoresDrift in TRIO_FAST => "L1";
    validity_from_result: CountsFromDecision in ALONE => "L1";
    failed_extension_counts: FailureCounts in ALONE => "L1";
    late_confirmation_revives: Revives in ALONE => "L4";
    shorter_lease_counts_late: ShortensWhenConfirmed in ALONE => "L1";
    undo_with_new_seq: UndoesWithFreshSeq in PAIR => "L1";
    failed_attempt_without_undo: UndoesNothing in PAIR => "L6";
    ticket_stays_queued: ReleaseKeepsTicket in WAITING => "L6";
    grant_with_old_fence: GrantsUnderOldFence in WAITING => "L2";
    grant_to_older_attempt: AcceptsOlderGrants in WAITING_FAULTY => "L1";
    early_grant_to_older_attempt: AcceptsOlderGrants in EARLY_GRANTS => "L1";
    grant_of_undone_attempt: AcceptsUndoneGrants in WAITING_FAULTY => "L1";
    grant_to_older_attempt_counts_for_unsent_one: CountsEarlierGrants in UNSENT => "L1";
    grants_to_older_attempt_count_for_unsent_one: CountsEarlierGrants in PAIR_UNSENT => "L1";
    repeated_acquisition_without_seq: AcquireIgnoresSeq in REPEATED => "L3";
    repeated_release_without_seq: ReleaseIgnoresSeq in REPEATED => "L3";
    validity_from_grant: CountsFromMessage in WAITING => "L1";
    expired_grant: HoldsWhatIsOver in WAITING => "L4";
    leaving_without_undo: LeavesSilently in WAITING => "L6";
    ticket_stays_queued_on_three_nodes: ReleaseKeepsTicket in TRIO_WAITING => "L6";
    grant_with_old_fence_on_three_nodes: GrantsUnderOldFence in FENCED_WAITING => "L2";
}
