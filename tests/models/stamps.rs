//! A hot page after a write of unknown outcome whose writer dies, for each delay of the commit and each execution time on a grid.

use core::time::Duration;

use crate::{
    protocol::{
        lease::Lifetimes,
        purges::{ImpliedTags, Purge, PurgeList, Tag, Tags},
        time::{self, Store},
        validity::{Implying, Knowledge, Provenance, Subject, Use, Validity, Windows, judge},
        writes::{OPEN_LEASE, WriteKind},
    },
    stamps::{Left::*, Mutation::*},
};

type Instant = time::Instant<Store>;

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3600);
const FULL: Lifetimes = Lifetimes { fresh: HOUR, stale: HOUR, keep: Duration::ZERO };
const FAILED: Instant = Instant::from_micros(1_000_000_000);
const TAG: Tag = Tag(7);

/// The key of the page in both models of writes.
pub struct Page;

impl Implying for Page {
    fn implied_tags(&self) -> ImpliedTags {
        ImpliedTags { key: Tag::implied(1 << 20), family: Tag::implied(2 << 20) }
    }
}

pub fn verdict(list: &PurgeList, tags: &Tags, provenance: Provenance, usage: Use<'_>, now: Instant) -> Validity {
    let known = Knowledge { list, own: None, is_key_pending: false, now: || now };
    judge(&Subject::Result(tags, provenance, Some(&Page)), usage, &known)
}

/// The last thing that the writer has left in the list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Left {
    StampOfTag,
    StampOfKey,
    /// The store has lost the stamp, and the writer has replayed it.
    ReplayedStamp,
    /// The mark of an open write, which has just become a stamp.
    SilentMark,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mutation {
    /// The write leaves only its window of 5 s.
    NoStamp,
    /// The fresh time ignores how long the work took.
    IgnoresWork,
    /// The write only leaves its stamp.
    NoExpiry,
}

/// Returns the list after the failure, and the tags of the page that was cached before it.
fn after_failure(left: Left, mutation: Option<Mutation>) -> (PurgeList, Tags) {
    let mut list = PurgeList::of_store();
    let cached = Tags { tags: if left == StampOfKey { Vec::new() } else { vec![TAG] }, last_purge: list.last() };
    let unknown = |tags: &[Tag]| tags.iter().flat_map(|tag| tag.entries(WriteKind::Unknown)).collect();
    let (at, entries) = match (left, mutation) {
        (_, Some(NoStamp)) => (FAILED, unknown(&[TAG])),
        (_, Some(NoExpiry)) => (FAILED, unknown(&[TAG.stamp()])),
        (StampOfTag, _) => (FAILED, unknown(&[TAG.stamp(), TAG])),
        (StampOfKey, _) => (FAILED, unknown(&[Page.implied_tags().key])),
        (ReplayedStamp, _) => (FAILED, vec![TAG.stamp(), TAG]),
        (SilentMark, _) => (FAILED.before(OPEN_LEASE), TAG.opening(1).into()),
    };
    list.purge(at.as_micros(), &Purge::Tags(entries));
    (list, cached)
}

/// Refills the page without a pause from `first` after the failure. Returns the number of executions, or the promise that is broken.
fn refill(left: Left, work: Duration, first: Duration, mutation: Option<Mutation>) -> Result<u32, String> {
    let (list, cached) = after_failure(left, mutation);
    if verdict(&list, &cached, Provenance::Store, Use::Hit, FAILED).is_current() {
        return Err("the page from before the failure is still fresh".into());
    }

    let tags = Tags { last_purge: list.last(), ..cached };
    let mut began = first;
    for executions in 1.. {
        let ended = began + work;
        let elapsed = if mutation == Some(IgnoresWork) { Duration::ZERO } else { work };
        let usage = Use::Store(&FULL, &Windows { elapsed, ..Windows::default() });
        let stored = verdict(&list, &tags, Provenance::Store, usage, FAILED.after(began + elapsed));
        let until = ended + stored.limit().unwrap_or(FULL).usable();

        // The execution misses a commit that is later than its start.
        if began <= 60 * SECOND && until > (2 * began).max(ended + SECOND) {
            return Err(format!("a commit after {began:?} is hidden until {until:?}"));
        }
        if stored.is_current() {
            return Ok(executions);
        }
        began = until;
    }
    unreachable!("a stamp ends")
}

fn grid(left: Left, mutation: Option<Mutation>) -> impl Iterator<Item = Result<u32, String>> {
    let works = [1, 20, 300, 1000, 3000, 20_000].map(Duration::from_millis).into_iter();
    works.flat_map(move |work| {
        (0..70_000).step_by(37).map(move |ms| refill(left, work, Duration::from_millis(ms), mutation))
    })
}

#[test]
fn late_commit_shows_after_twice_its_delay_and_costs_few_executions() {
    for left in [StampOfTag, StampOfKey, ReplayedStamp, SilentMark] {
        let most = grid(left, None).map(|executions| executions.unwrap()).max();
        assert_eq!(most, Some(8), "{left:?}");
    }
}

#[test]
fn each_mutation_breaks_a_promise() {
    for (mutation, promise) in [(NoStamp, "is hidden"), (IgnoresWork, "is hidden"), (NoExpiry, "still fresh")] {
        let broken = grid(StampOfTag, Some(mutation)).find_map(Result::err);
        assert!(broken.as_ref().is_some_and(|broken| broken.contains(promise)), "{mutation:?}: {broken:?}");
    }
}
