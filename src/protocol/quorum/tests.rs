//! Quorum decisions for all votes in all orders, waiting times against brute force, and the rules of the validity time.

use std::collections::BTreeSet;

use proptest::{collection::vec, prelude::*};

use super::*;

const MS: Duration = Duration::from_millis(1);

const LEASE: RequestedLease = RequestedLease { ttl: Duration::from_millis(100), drift: Duration::from_millis(10) };

const SHORT: RequestedLease = RequestedLease { ttl: Duration::from_millis(30), ..LEASE };

const VOTES: [Vote; 3] = [Vote::Yes, Vote::No, Vote::Unknown];

fn at(ms: u64) -> Instant {
    Instant::from_micros(ms * 1000)
}

/// Returns all sequences of votes for this number of nodes. The count ignores which node has voted, so these are all
/// cases.
fn rounds(nodes: usize) -> impl Iterator<Item = Vec<Vote>> {
    (0..3_usize.pow(nodes as u32))
        .map(move |number| (0..nodes as u32).map(|node| VOTES[number / 3_usize.pow(node) % 3]).collect())
}

fn count(votes: &[Vote], vote: Vote) -> usize {
    votes.iter().filter(|cast| **cast == vote).count()
}

/// Returns whether the quorum is reached, if all possible remaining votes agree on it.
fn agreed(nodes: usize, votes: &[Vote]) -> Option<bool> {
    let rest = nodes - votes.len();
    let reached = |more| 2 * (count(votes, Vote::Yes) + more) > nodes;
    (0..=rest).all(|more| reached(more) == reached(0)).then(|| reached(0))
}

/// Fails if a quorum is half or all but one, if the result comes a vote early or late, or if `No` and `Unknown` are
/// confused.
#[test]
fn result_is_known_once_no_vote_can_change_it() {
    for nodes in 1..=7 {
        for votes in rounds(nodes) {
            let mut tally = QuorumVotes::new(nodes);
            for seen in 0..=nodes {
                let (seen, next) = (&votes[..seen], votes.get(seen));
                let reached = tally.result().map(|verdict| verdict == QuorumResult::Reached);
                assert_eq!(reached, agreed(nodes, seen), "{seen:?} of {nodes}");
                // The cause is the kind of vote that prevents a quorum without the other kind.
                let hopeless = |vote| 2 * (nodes - count(seen, vote)) <= nodes;
                let why = match (hopeless(Vote::No), hopeless(Vote::Unknown)) {
                    (true, _) => QuorumResult::Refused,
                    (false, true) => QuorumResult::Failed,
                    (false, false) => QuorumResult::Mixed,
                };
                assert!(reached != Some(false) || tally.result() == Some(why), "{seen:?} of {nodes}");
                if let Some(vote) = next {
                    tally.count(*vote);
                }
            }
        }
    }
}

/// Fails if a reached quorum or a refusal changes with later votes. Other results may become clearer: a mixed one turns
/// into a refusal or a failure, and where half of an even number of nodes failed, the other half may refuse.
#[test]
fn later_votes_only_clarify_cause() {
    let mut changes = BTreeSet::new();
    for nodes in 1..=7 {
        for votes in rounds(nodes) {
            let mut tally = QuorumVotes::new(nodes);
            let mut before = None;
            for vote in votes {
                tally.count(vote);
                let now = tally.result();
                if let (Some(before), Some(now)) = (before, now)
                    && before != now
                {
                    changes.insert(format!("{before:?} to {now:?}, even: {}", nodes % 2 == 0));
                }
                assert!(before.is_none() || now.is_some(), "a result does not become open again");
                before = now;
            }
            assert!(before.is_some(), "{nodes} votes give a result");
        }
    }
    let expected = [
        "Failed to Refused, even: true",
        "Mixed to Failed, even: false",
        "Mixed to Failed, even: true",
        "Mixed to Refused, even: false",
        "Mixed to Refused, even: true",
    ];
    assert_eq!(changes.iter().map(String::as_str).collect::<Vec<_>>(), expected);
}

/// Fails if an even number of nodes needs more than half of them to refuse or fail.
#[test]
fn half_of_even_number_prevents_quorum() {
    for half in 1..=3 {
        for (vote, verdict) in [(Vote::No, QuorumResult::Refused), (Vote::Unknown, QuorumResult::Failed)] {
            let mut tally = QuorumVotes::new(2 * half);
            (1..half).for_each(|_| tally.count(vote));
            assert_eq!(tally.result(), None);
            tally.count(vote);
            assert_eq!(tally.result(), Some(verdict), "{half} of {}", 2 * half);
        }
    }
}

/// Fails if two quorums may have no node in common. This is the reason why a lock has one holder.
#[test]
fn two_quorums_share_a_node() {
    for nodes in 1..=7 {
        let quorum = QuorumVotes::new(nodes).quorum();
        assert!(2 * quorum > nodes && 2 * (quorum - 1) <= nodes, "{quorum} of {nodes}");
    }
}

/// Fails if the lease is not shortened by the drift factor and 2 ms.
#[test]
fn lease_is_shortened_by_drift() {
    let lease = RequestedLease::new(1000 * MS, 0.01);
    assert_eq!((lease.ttl, lease.drift), (1000 * MS, 12 * MS));
    assert_eq!(lease.valid_until(at(500)), at(1488));
    assert_eq!(RequestedLease::new(MS, 0.01).valid_until(at(500)), at(500), "shorter than its own drift: never valid");
    assert_eq!(RequestedLease::new(Duration::MAX, 0.0).drift, 2 * MS);
}

/// Fails if the validity is counted from the answer, or may begin at its end.
#[test]
fn validity_counts_from_request() {
    let validity = LockValidity::of_attempt(at(89), at(0), LEASE).expect("one millisecond is left");
    assert_eq!(validity.until(), at(90));
    assert!(validity.is_valid(at(89)) && !validity.is_valid(at(90)));
    assert_eq!(LockValidity::of_attempt(at(90), at(0), LEASE), None, "too late");
}

fn held() -> LockValidity {
    LockValidity::of_attempt(at(5), at(0), LEASE).unwrap()
}

fn extended(now: u64, sent: u64, lease: RequestedLease, verdict: QuorumResult) -> LockValidity {
    let mut validity = held();
    validity.start_extension(at(sent), lease);
    validity.finish_extension(at(now), at(sent), lease, verdict);
    validity
}

/// Fails if an extension is counted from its answer, or if a failed one counts or ends the validity.
#[test]
fn extension_counts_from_request() {
    assert_eq!(extended(60, 50, LEASE, QuorumResult::Reached).until(), at(140));
    for unknown in [QuorumResult::Failed, QuorumResult::Mixed] {
        assert_eq!(extended(60, 50, LEASE, unknown).until(), at(90), "the earlier lease still counts");
    }
    assert_eq!(extended(60, 50, LEASE, QuorumResult::Refused).until(), at(60), "a refusal is the end");
}

/// Fails if a shorter lease counts only when it is confirmed, or not at all after a failure.
#[test]
fn shorter_lease_counts_from_request_even_if_it_fails() {
    let mut validity = held();
    validity.start_extension(at(20), SHORT);
    assert_eq!(validity.until(), at(40));
    for verdict in [QuorumResult::Reached, QuorumResult::Failed, QuorumResult::Mixed] {
        assert_eq!(extended(30, 20, SHORT, verdict).until(), at(40), "{verdict:?}");
    }
    assert_eq!(extended(30, 20, SHORT, QuorumResult::Refused).until(), at(30));
    assert_eq!(extended(60, 80, SHORT, QuorumResult::Failed).until(), at(90), "it ends before anyway");
}

/// Fails if a late confirmation revives a validity that has ended.
#[test]
fn late_confirmation_does_not_revive() {
    assert_eq!(extended(90, 50, LEASE, QuorumResult::Reached).until(), at(90));
    let mut validity = held();
    validity.end(at(30));
    validity.finish_extension(at(31), at(20), LEASE, QuorumResult::Reached);
    assert_eq!((validity.until(), validity.is_valid(at(31))), (at(30), false));
    validity.end(at(35));
    assert_eq!(validity.until(), at(30), "the end does not move");
}

/// Fails if a waiting contender accepts a grant with too little time left, or counts the lease from the message.
#[test]
fn grant_is_valid_only_if_most_of_its_time_is_left() {
    let lease = RequestedLease { ttl: 90 * MS, ..LEASE };
    let validity = LockValidity::of_grants(at(110), at(100), lease).expect("seven eighths are left");
    assert_eq!(validity.until(), at(180), "counted from the request");
    let late = Instant::from_micros(110_001);
    assert_eq!(LockValidity::of_grants(late, at(100), lease), None, "another attempt is better");
    assert_eq!(LockValidity::of_grants(at(180), at(100), lease), None, "over");
    let empty = RequestedLease { drift: 90 * MS, ..lease };
    assert_eq!(LockValidity::of_grants(at(100), at(100), empty), None, "shorter than its own drift: never valid");
}

/// Fails if less than a quorum of grants is enough, a node counts twice, or a grant postpones the next attempt.
#[test]
fn wait_ends_with_quorum_of_grants() {
    let mut wait = GrantWait::new(3, at(1000));
    assert!(!wait.add_grant(at(110), 0));
    assert_eq!(wait.retry_at(), at(130), "a moment for the other nodes");
    assert!(!wait.add_grant(at(115), 0), "the same node again");
    assert_eq!(wait.retry_at(), at(130), "the time is not extended");
    assert!(wait.add_grant(at(120), 2));
    assert!(GrantWait::new(1, at(1000)).add_grant(at(7), 0), "one node is a quorum of one");
    let mut even = GrantWait::new(4, at(1000));
    assert_eq!([0, 1, 2].map(|node| even.add_grant(at(5), node)), [false, false, true], "half is not enough");
    let mut soon = GrantWait::new(3, at(50));
    assert!(!soon.add_grant(at(45), 1));
    assert_eq!(soon.retry_at(), at(50), "a grant does not postpone the next attempt");
}

/// Fails if the next attempt is not made at once, or postponed.
#[test]
fn retry_now_makes_next_attempt_due() {
    let mut wait = GrantWait::new(3, at(1000));
    wait.retry_now(at(40));
    assert_eq!(wait.retry_at(), at(40));
    wait.retry_now(at(50));
    wait.add_grant(at(60), 1);
    assert_eq!(wait.retry_at(), at(40));
}

proptest! {
    /// Fails if the result differs from the definition: the first time at which more than half of the nodes are free or
    /// have not reported a lease.
    #[test]
    fn time_until_free_is_when_a_quorum_could_be_free(nodes in 1..8_usize, left in vec(0..6_u32, 0..8)) {
        let left = &left[..left.len().min(nodes)];
        let free = |then| 2 * (nodes - left.iter().filter(|left| **left > then).count()) > nodes;
        let is_known = 2 * (nodes - left.len()) <= nodes;
        let first = (0..6).find(|then| free(*then)).map(|then| then * MS);
        let expected = if is_known { first } else { None };
        prop_assert_eq!(GrantWait::time_until_free(nodes, left.iter().map(|left| *left * MS)), expected);
    }
}
