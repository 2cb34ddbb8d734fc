//! A begin with each guess, on each kind of record, lease and write, and with each change of the record in the middle of it.

use core::time::Duration;

use crate::{
    protocol::{
        lease::{Begin, Begun, Fence, Inbox, Lifetimes, Owner, Reason, RecordInfo},
        purges::{Purge, PurgeList, Tag, Tags},
        records::{Guess, Reply, Step, Verdict, judge_record},
        store::Slot,
        time::{self, Store},
        validity::{Provenance, Use, Validity},
        writes::WriteKind,
    },
    stamps::verdict,
};

type Instant = time::Instant<Store>;

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3600);
const STORED: Instant = Instant::from_micros(1_000_000_000);
const WRITTEN: Instant = Instant::from_micros(1_001_000_000);
const NOW: Instant = Instant::from_micros(1_002_000_000);
const FENCE: Fence = Fence(1_000_000_000);
const TAG: Tag = Tag(7);
const INBOX: Inbox = Inbox([1; 12]);

const FRESH: Lifetimes = Lifetimes { fresh: HOUR, stale: HOUR, keep: Duration::ZERO };
const STALE: Lifetimes = Lifetimes { fresh: SECOND, ..FRESH };
/// A result that is stored only for its followers, such as that of work under an open write.
const KEPT: Lifetimes = Lifetimes { fresh: Duration::ZERO, stale: Duration::ZERO, keep: HOUR };

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mutation {
    /// The replica takes a record up to its floor for a miss, without a verdict.
    TrustsFloor,
    /// The replica serves the record that it has guessed to be usable, without a verdict.
    TrustsUsable,
    /// A follower takes the result of its flight, although a write has opened since.
    AwaitedIsHit,
}

/// A write to the record's tag after it was stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Write {
    None,
    Removal,
    Expiry,
    Open,
}

/// What happens between the first call of the script and the read beside it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Race {
    None,
    Eviction,
    Put(Lifetimes),
}

#[derive(Clone, Copy, Debug)]
struct Case {
    record: Option<Lifetimes>,
    is_led: bool,
    write: Write,
    begin: Begin,
    guess: Guess,
    race: Race,
}

/// A record with the fence of the flight that has stored it, or the kind of any other result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Hit(RecordInfo),
    Stale(RecordInfo),
    Lead(Option<RecordInfo>),
    Follow,
}

impl Case {
    fn slot(&self) -> Slot {
        let mut slot = Slot::default();
        if let Some(lifetimes) = self.record {
            assert_eq!(slot.put(STORED, lifetimes, HOUR).0, FENCE);
        }
        if self.is_led {
            let other = Begin { owner: Owner(2), ..self.begin };
            slot.lead_or_follow(WRITTEN, Inbox([2; 12]), other, false, HOUR, |_| Some(true));
        }
        slot
    }

    /// Returns the effect of the write on the record with this fence.
    fn validity(&self, fence: Fence) -> Validity {
        let mut list = PurgeList::of_store();
        let before = list.last();
        let entries = match self.write {
            Write::None => Vec::new(),
            Write::Removal => vec![TAG],
            Write::Expiry => TAG.entries(WriteKind::Expired).collect(),
            Write::Open => TAG.opening(1).into(),
        };
        list.purge(WRITTEN.as_micros(), &Purge::Tags(entries));
        let tags = Tags { tags: vec![TAG], last_purge: if fence == FENCE { before } else { list.last() } };
        verdict(&list, &tags, Provenance::Store, Use::Hit, NOW)
    }

    /// Returns the outcome on a store that applies the write itself, and begins atomically.
    fn specified(&self, mut slot: Slot) -> Outcome {
        let validity = slot.get(NOW).map_or(Validity::Current, |record| self.validity(record.fence));
        match validity {
            Validity::Removed => slot.remove_record(),
            Validity::Expired { expiry, .. } => slot.shorten(NOW, expiry),
            _ => {}
        }
        match slot.begin(NOW, INBOX, self.begin, HOUR, |_| Some(true)) {
            Begun::Hit(record) => Outcome::Hit(record),
            Begun::Stale(record) => Outcome::Stale(record),
            Begun::Lead { previous, .. } => Outcome::Lead(previous),
            _ => Outcome::Follow,
        }
    }

    /// The script. Returns its reply, and the fence of the record.
    fn script(&self, slot: &mut Slot, guess: Guess) -> (Reply, Fence) {
        if slot.get(NOW).is_some_and(|record| record.fence == guess.removed) {
            slot.remove_record();
        }
        let fence = slot.get(NOW).map_or(Fence::NONE, |record| record.fence);
        if fence > guess.floor {
            return (Reply::Record, fence);
        }
        let reply = match slot.lead_or_follow(NOW, INBOX, self.begin, fence == guess.usable, HOUR, |_| Some(true)) {
            Begun::Lead { .. } => Reply::Lead,
            Begun::Stale(_) => Reply::Busy,
            _ => Reply::NoLease,
        };
        (reply, fence)
    }

    fn race(&self, slot: &mut Slot) {
        match self.race {
            Race::None => {}
            Race::Eviction => slot.remove_record(),
            Race::Put(lifetimes) => drop(slot.put(NOW, lifetimes, HOUR)),
        }
    }

    /// Returns the outcome of the replica's loop, and the number of its round trips.
    fn run(&self, mutation: Option<Mutation>) -> Result<(Outcome, u32), String> {
        let (mut slot, mut guess) = (self.slot(), self.guess);
        for guesses in 1..=Guess::MAX {
            let (reply, fence) = self.script(&mut slot, guess);
            if guesses == 1 {
                self.race(&mut slot);
            }

            let mut record = slot.get(NOW).filter(|record| record.fence == fence);
            let is_awaited = self.begin.followed == fence;
            let verdict = record.as_mut().map(|record| match mutation {
                Some(Mutation::TrustsFloor) if fence <= guess.floor => Verdict::Kept,
                Some(Mutation::TrustsUsable) if reply == Reply::Busy => Verdict::Usable,
                Some(Mutation::AwaitedIsHit) if is_awaited && self.write == Write::Open => Verdict::Hit,
                _ => judge_record(record, &[self.validity(fence).into()], Some(&self.begin)),
            });
            let record = record.filter(|_| verdict > Some(Verdict::Removed));

            let outcome = match (reply.step(fence, verdict, guesses), record) {
                (Step::Again(next), _) => {
                    guess = next;
                    continue;
                }
                (Step::Hit, Some(record)) => {
                    slot.abort(NOW, self.begin.owner, Reason::Abandon, HOUR);
                    Outcome::Hit(record)
                }
                (Step::Stale, Some(record)) => Outcome::Stale(record),
                (Step::Accept, previous) if reply == Reply::Lead => Outcome::Lead(previous),
                (Step::Accept, _) => Outcome::Follow,
                (step, None) => return Err(format!("{step:?} without a record")),
            };
            return Ok((outcome, guesses));
        }
        Err("the loop does not end".into())
    }

    /// A raced begin may have the outcome from before the race or from after it. If the store had answered, the record counts as missing.
    fn check(&self, mutation: Option<Mutation>) -> Result<u32, String> {
        let (outcome, round_trips) = self.run(mutation)?;
        let [mut raced, mut missing] = [self.slot(), self.slot()];
        self.race(&mut raced);
        missing.remove_record();
        let others = if self.race == Race::None { Vec::new() } else { vec![raced, missing] };
        let mut expected = others.into_iter().chain([self.slot()]).map(|slot| self.specified(slot));
        if expected.any(|expected| expected == outcome) {
            Ok(round_trips)
        } else {
            Err(format!("{outcome:?} for {self:?}"))
        }
    }
}

/// Returns each case. A replica guesses that a record is removed only if it is.
fn cases() -> Vec<Case> {
    let fences = [Fence::NONE, Fence(FENCE.0 - 1), FENCE, Fence(u64::MAX)];
    let begin =
        Begin { owner: Owner(1), lease: HOUR, followed: Fence::NONE, refreshes: Fence::NONE, expects_record: true };
    let first =
        Case { record: None, is_led: false, write: Write::None, begin, guess: Guess::default(), race: Race::None };

    let mut cases = vec![first];
    vary(&mut cases, [None, Some(FRESH), Some(STALE), Some(KEPT)], |case, record| case.record = record);
    vary(&mut cases, [false, true], |case, is_led| case.is_led = is_led);
    vary(&mut cases, [Write::None, Write::Removal, Write::Expiry, Write::Open], |case, write| case.write = write);
    vary(&mut cases, [Race::None, Race::Eviction, Race::Put(FRESH), Race::Put(KEPT)], |case, race| case.race = race);
    vary(&mut cases, fences, |case, fence| case.begin.followed = fence);
    vary(&mut cases, [Fence::NONE, FENCE], |case, fence| case.begin.refreshes = fence);
    vary(&mut cases, fences, |case, fence| case.guess.floor = fence);
    vary(&mut cases, fences, |case, fence| case.guess.usable = fence);
    vary(&mut cases, fences, |case, fence| case.guess.removed = fence);
    cases.retain(|case| case.guess.removed != FENCE || case.validity(FENCE) == Validity::Removed);
    cases
}

/// Replaces each case with one for each value.
fn vary<T: Copy, const N: usize>(cases: &mut Vec<Case>, values: [T; N], set: fn(&mut Case, T)) {
    let with = |mut case: Case, value| {
        set(&mut case, value);
        case
    };
    *cases = cases.iter().flat_map(|case| values.map(|value| with(*case, value))).collect();
}

#[test]
fn any_guess_ends_like_an_atomic_begin() {
    for case in cases() {
        let round_trips = case.check(None).unwrap();
        assert!(round_trips <= if case.race == Race::None { 2 } else { 3 }, "{round_trips} for {case:?}");
    }
}

#[test]
fn right_guess_takes_one_round_trip() {
    for case in cases().into_iter().filter(|case| case.race == Race::None) {
        let Some(mut record) = case.slot().get(NOW) else { continue };
        let verdict = judge_record(&mut record, &[case.validity(FENCE).into()], Some(&case.begin));
        assert_eq!(Case { guess: Guess::of(FENCE, Some(verdict)), ..case }.check(None), Ok(1), "{case:?}");
    }
}

#[test]
fn record_from_before_an_open_write_is_never_used() {
    for case in cases().into_iter().filter(|case| case.write == Write::Open) {
        if let (Outcome::Hit(record) | Outcome::Stale(record) | Outcome::Lead(Some(record)), _) =
            case.run(None).unwrap()
        {
            assert!(record.fence > FENCE, "{case:?}");
        }
    }
}

#[test]
fn each_mutation_changes_an_outcome() {
    for mutation in [Mutation::TrustsFloor, Mutation::TrustsUsable, Mutation::AwaitedIsHit] {
        assert!(cases().iter().any(|case| case.check(Some(mutation)).is_err()), "{mutation:?}");
    }
}
