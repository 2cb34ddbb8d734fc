//! The bounds of the window, for every lag and execution time on a grid.

use proptest::prelude::*;

use core::time::Duration;

use super::{effects::Instant, *};
use crate::protocol::lease::{Fence, Lifetimes, RecordInfo};

const MS: Duration = Duration::from_millis(1);
const HOUR: Duration = Duration::from_secs(3600);
const LONG: Lifetimes = Lifetimes { fresh: HOUR, stale: HOUR, keep: Duration::ZERO };
const WRITTEN: Instant = Instant::from_micros(100_000_000);

fn written(kind: WriteKind) -> Writes {
    let mut writes = Writes::default();
    writes.note(kind, WRITTEN);
    writes
}

/// Returns, for a page that is refilled without a pause, when each execution begins and until when its result is returned.
fn refills(writes: &Writes, settle: Duration, work: Duration, first: Duration) -> Vec<(Duration, Duration)> {
    let mut refills = Vec::new();
    let mut began = first;
    while began < HOUR {
        let ends = began + work + writes.limit(WRITTEN.after(began), settle, LONG).usable();
        refills.push((began, ends));
        began = ends;
    }
    refills
}

#[test]
fn page_is_old_for_twice_the_lag_and_costs_few_executions() {
    let settle = Duration::from_secs(10);
    for work in [0, 1, 20, 500, 3000].map(|work| work * MS) {
        for first in (0..10_000).step_by(7).map(|first| first * MS) {
            let refills = refills(&written(WriteKind::Removed), settle, work, first);
            assert!(refills.len() <= 1 + 8, "{refills:?}");
            // The shortest lag with which an execution reads the old page is the time at which it begins.
            for (lag, old_until) in refills.into_iter().filter(|(lag, _)| *lag < settle) {
                assert!(old_until <= 2 * lag + work + 300 * MS, "lag {lag:?}, work {work:?}: {old_until:?}");
            }
        }
    }
}

#[test]
fn only_accepted_and_unknown_writes_have_a_window_by_default() {
    let is_open = |kind, age| written(kind).recent(WRITTEN.after(age), Duration::ZERO).is_some();
    assert!(!is_open(WriteKind::Removed, Duration::ZERO) && !is_open(WriteKind::Expired, Duration::ZERO));
    for kind in [WriteKind::Accepted, WriteKind::Unknown] {
        assert!(is_open(kind, 4999 * MS) && !is_open(kind, 5000 * MS));
    }
    assert_eq!(Writes::default().limit(Instant::from_micros(1), HOUR, LONG), LONG);
}

/// Returns the times of writes whose pauses range from a millisecond to minutes, in any order.
fn shuffled_times() -> impl Strategy<Value = Vec<Instant>> {
    let add = |at: &mut Instant, exponent: u32| {
        *at = at.after(MS * (1 << exponent));
        Some(*at)
    };
    let exponents = prop::collection::vec(0..18_u32, 1..60);
    exponents.prop_map(move |exponents| exponents.into_iter().scan(WRITTEN, add).collect::<Vec<_>>()).prop_shuffle()
}

proptest! {
    /// Fails if a forgotten or late expiry postpones the end of a result, or expires one that began after the last write.
    #[test]
    fn result_expires_no_later_than_its_first_expiry(times in shuffled_times()) {
        let now = WRITTEN.after(100 * HOUR);
        let mut history = History::default();
        for &at in &times {
            history.note(WriteKind::Expired, at, at);
        }

        for began in times.iter().flat_map(|at| [at.before(MS / 2), *at]) {
            let first = times.iter().copied().filter(|at| began < *at).min();
            let expiry = history.expiry(began, now).map(|expiry| expiry.at);
            prop_assert!((first.map(|_| began)..=first).contains(&expiry), "{began:?}: {expiry:?}, not {first:?}");
        }
    }
}

#[test]
fn expired_record_keeps_its_stale_window_and_its_total_lifetime() {
    let soft = |at| Expiry { at, keeps_stale: true };
    let record = RecordInfo { fence: Fence(1), age: 5000 * MS, lifetimes: LONG };
    let expired = expire(record, soft(WRITTEN), WRITTEN.after(2000 * MS));
    assert_eq!(expired.lifetimes, Lifetimes { fresh: 3000 * MS, stale: HOUR, keep: 2 * HOUR });

    assert!(expire(record, soft(WRITTEN.after(MS)), WRITTEN).is_fresh());
    assert!(!expire(RecordInfo { age: Duration::ZERO, ..record }, soft(WRITTEN), WRITTEN).is_fresh());
}

/// Fails if an earlier result may be served stale, or if a later one may not.
#[test]
fn unknown_outcome_ends_the_stale_window_of_earlier_results() {
    let at = |millis| WRITTEN.after(millis * MS);
    let mut history = History::default();
    for (kind, millis) in [(WriteKind::Unknown, 0), (WriteKind::Unknown, 500), (WriteKind::Expired, 900)] {
        history.note(kind, at(millis), at(millis));
    }

    assert_eq!(history.expiry(at(600), at(900)), Some(Expiry { at: at(900), keeps_stale: true }));
    let expiry = history.expiry(at(100), at(900)).unwrap();
    let record = expire(RecordInfo { fence: Fence(1), age: 800 * MS, lifetimes: LONG }, expiry, at(900));
    assert!(!record.is_usable());
    assert_eq!(record.lifetimes.total(), 2 * HOUR);
}
