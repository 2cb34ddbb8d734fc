//! Each kind of write, in each state of its delivery, against each use of a result. `docs/internals/engine.md` summarises the tables.

use tokio::time::advance;

use super::*;
use crate::{
    backend::{Fence, Lifetimes, Tag, Tags, Write, write_log},
    protocol::{lease::RecordInfo, purges::PurgeUpdate, time::Instant},
};

const TAG: Tag = Tag(7);
const SECOND: Duration = Duration::from_secs(1);
const FULL: Lifetimes =
    Lifetimes { fresh: Duration::from_secs(60), stale: Duration::from_secs(60), keep: Duration::ZERO };

#[derive(Clone, Copy, Debug, PartialEq)]
enum Delivery {
    OnItsWay,
    Pending,
    Acknowledged,
    /// It was pending when the late caller arrived, and has been acknowledged since.
    Retried,
}

use Delivery::*;

const DELIVERIES: [Delivery; 4] = [OnItsWay, Pending, Acknowledged, Retried];

fn ledger() -> Ledger {
    let ledger = Ledger::default();
    ledger.purges.set_clock(Instant::ZERO.after(100 * SECOND), Duration::ZERO);
    ledger.purges.apply(&PurgeUpdate::restart(PurgeNumber(1)));
    ledger
}

/// Makes a write, and returns the arrival of a caller after it.
fn write(ledger: &Ledger, purge: &Purge, kind: WriteKind, delivery: Delivery) -> Stamp {
    let number = ledger.log.next();
    if matches!(delivery, Pending | Retried) {
        ledger.purge_pending(purge, kind, number);
    }
    let before = ledger.stamp();
    assert_eq!(before.purge.0, 1, "only the store numbers purges");

    if matches!(delivery, Acknowledged | Retried) {
        let entries = Purge::Tags(purge.tags().iter().flat_map(|tag| tag.entries(kind)).collect());
        let now = ledger.purges.now().as_micros();
        ledger.purges.change(|list| list.purge(now, &entries));
        ledger.purge_delivered(purge, number);
    }
    if delivery == Retried { before } else { ledger.stamp() }
}

fn name(validity: Validity) -> &'static str {
    match validity {
        Validity::Current => ".",
        Validity::Provisional(_) => "short",
        Validity::Expired { .. } => "stale",
        Validity::Removed => "no",
        Validity::AskStore => "ask",
    }
}

/// Returns the verdicts on a result from before a write, two seconds after that write.
async fn row(purge: &Purge, kind: WriteKind, delivery: Delivery, tags: &[Tag]) -> Vec<&'static str> {
    let ledger = ledger();
    let early = ledger.stamp();
    let late = write(&ledger, purge, kind, delivery);
    advance(2 * SECOND).await;

    let tags = Tags { tags: tags.to_vec(), last_purge: early.purge };
    let record = RecordInfo { fence: Fence::NONE, age: 3 * SECOND, lifetimes: FULL };
    let windows = Windows { elapsed: 3 * SECOND, ..Windows::default() };
    let own = Provenance::Work(early.own);
    let uses = [
        (Provenance::Read(early.own), Use::Hit),
        (Provenance::Store, Use::NearHit),
        (own, Use::Join(early, None)),
        (own, Use::Join(late, None)),
        (Provenance::Store, Use::Join(late, Some(&record))),
        (own, Use::Store(&FULL, &windows)),
        (Provenance::Store, Use::InsteadOfError),
        (Provenance::Store, Use::InsteadOfQueue),
        (Provenance::Store, Use::Outage),
    ];
    uses.map(|(provenance, usage)| name(ledger.judge(Subject::Result(&tags, provenance, None), usage))).into()
}

#[tokio::test(start_paused = true)]
async fn older_result_is_judged_by_kind_delivery_and_use() {
    let by_tag = WriteKind::ALL.map(|kind| (Purge::Tags(vec![TAG]), kind));
    for (purge, kind) in by_tag.into_iter().chain([(Purge::All, WriteKind::Removed)]) {
        for delivery in DELIVERIES {
            #[rustfmt::skip]
            let expected = match (kind.removes(), delivery) {
                //                                               join:
                //                                   hit    near early late record store error  queue outage
                (_, OnItsWay) | (false, Pending) => ".      .    .     .    .      .     .      .     .",
                (true, Pending) =>                  "ask    ask  .     no   no     no    no     no    no",
                (true, Acknowledged | Retried) =>   "no     no   .     no   no     no    no     no    no",
                (false, Acknowledged) if kind == WriteKind::Unknown =>
                                                    "stale  ask  .     no   no     short stale  stale stale",
                (false, Acknowledged) =>            "stale  ask  .     no   stale  short stale  stale stale",
                (false, Retried) =>                 "stale  ask  .     .    .      short stale  stale stale",
            };
            let case = format!("{purge:?}, {kind:?}, {delivery:?}");
            let row = async |tags| row(&purge, kind, delivery, tags).await;
            assert_eq!(row(&[TAG]).await, Vec::from_iter(expected.split_whitespace()), "{case}");

            let unrelated = if purge == Purge::All { row(&[TAG]).await } else { vec!["."; 9] };
            assert_eq!(row(&[Tag(8)]).await, unrelated, "{case}");
            assert_eq!(row(&[]).await, unrelated, "{case}");
            assert_eq!(row(&[Tag::JOB]).await, ["."; 9], "{case}");
        }
    }
}

/// Fails if a pending purge ends coalescing and the outage cache.
#[tokio::test(start_paused = true)]
async fn later_work_is_at_most_provisional() {
    for (kind, delivery) in WriteKind::ALL.into_iter().flat_map(|kind| DELIVERIES.map(|delivery| (kind, delivery))) {
        let ledger = ledger();
        write(&ledger, &Purge::Tags(vec![TAG]), kind, delivery);
        let began = ledger.stamp();
        let tags = Tags { tags: vec![TAG, Tag::PROVISIONAL], last_purge: began.purge };
        let judge = |usage| name(ledger.judge(Subject::Result(&tags, Provenance::Work(began.own), None), usage));

        let windows = Windows { settle: 10 * SECOND, ..Windows::default() };
        let uses = [
            Use::Store(&FULL, &windows),
            Use::Join(began, None),
            Use::Outage,
            Use::InsteadOfQueue,
            Use::InsteadOfError,
        ];
        let stored = if matches!(delivery, Acknowledged | Retried) { "short" } else { "." };
        assert_eq!(uses.map(judge), [stored, ".", ".", ".", "."], "{kind:?}, {delivery:?}");
    }
}

/// The store applies any write to a key that has reached it.
#[test]
fn key_is_read_unless_its_removal_is_pending() {
    let [key, other] = ["key", "other"].map(|name| Key::builder(name).finish());
    for (kind, delivery) in WriteKind::ALL.into_iter().flat_map(|kind| DELIVERIES.map(|delivery| (kind, delivery))) {
        let ledger = ledger();
        let earlier = ledger.log.next();
        let number = ledger.log.next();
        if matches!(delivery, Pending | Retried) {
            ledger.log.key_pending(&key, Write { kind, settle: SECOND }, number);
        }
        let delivered = if matches!(delivery, Acknowledged | Retried) { number } else { earlier };
        ledger.log.delivered(&write_log::Pending::Key(key.clone()), delivered);

        let expected = if kind.removes() && delivery == Pending { "ask" } else { "." };
        for usage in [Use::Hit, Use::NearHit] {
            let verdicts =
                [&key, &key.variant("de"), &other].map(|key| name(ledger.judge(Subject::Unread(key), usage)));
            assert_eq!(verdicts, [expected, expected, "."], "{kind:?}, {delivery:?}");
        }
    }
}
