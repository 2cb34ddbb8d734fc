//! Random histories of two replicas, whose results are compared with the order of events. A mutant breaks each rule once.

use std::collections::HashMap;

use proptest::{
    prelude::*,
    test_runner::{TestRng, TestRunner},
};

use crate::protocol::purges::*;

/// A broken rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mutation {
    /// A replica relies on messages alone.
    ReadsNoHead,
    /// The last purge is taken at the end of the work.
    NumbersEndOfWork,
    /// A copy accepts an update although it has missed an earlier one.
    IgnoresGaps,
    /// A purge of everything concerns only results with tags.
    ForgetsFloor,
    /// After a loss, the numbers start again.
    RestartsNumbers,
    /// After a loss, older results are valid.
    KeepsResultsAfterLoss,
    /// After a loss, a copy forgets when its tags were written.
    LossClosesWindows,
    /// A purge also concerns work that started after it.
    PurgesLaterWork,
    /// The watermark purges results without tags.
    WatermarkPurgesEverything,
    /// A purge of everything concerns strict jobs.
    PurgesJobs,
    /// A purge of everything forgets the purged tags, although a job can have them.
    EverythingForgetsTags,
    /// A copy that has skipped purges takes itself for complete.
    TrustsSkippedPart,
    /// A copy takes itself for complete after it has fetched the purges for one result.
    CompleteAfterOneFetch,
    /// A copy never fetches what it has skipped.
    NeverFetches,
}

#[derive(Clone, Debug)]
enum Event {
    Start {
        replica: usize,
        key: u8,
        tag: Option<u8>,
        is_job: bool,
    },
    Finish {
        key: u8,
    },
    Read {
        replica: usize,
        key: u8,
    },
    Purge {
        replica: usize,
        tag: Option<u8>,
    },
    Deliver {
        replica: usize,
    },
    Reconnect {
        replica: usize,
    },
    /// The copy has missed more than a page of purges, and continues at the end.
    Skip {
        replica: usize,
    },
    Lose,
    /// The list is full, and keeps only its newest tag.
    Overflow,
}

fn event() -> impl Strategy<Value = Event> {
    let replica = 0..2_usize;
    let key = 0..2_u8;
    let tag = 0..2_u8;
    prop_oneof![
        (replica.clone(), key.clone(), prop::option::of(tag.clone()), any::<bool>())
            .prop_map(|(replica, key, tag, is_job)| Event::Start { replica, key, tag, is_job }),
        key.clone().prop_map(|key| Event::Finish { key }),
        (replica.clone(), key).prop_map(|(replica, key)| Event::Read { replica, key }),
        (replica.clone(), prop::option::weighted(0.7, tag)).prop_map(|(replica, tag)| Event::Purge { replica, tag }),
        replica.clone().prop_map(|replica| Event::Deliver { replica }),
        replica.clone().prop_map(|replica| Event::Reconnect { replica }),
        replica.prop_map(|replica| Event::Skip { replica }),
        Just(Event::Lose),
        Just(Event::Overflow),
    ]
}

/// Random events. Half of the histories begin with two results of different ages, each purged on one replica only: chance rarely gets there.
fn history() -> impl Strategy<Value = Vec<Event>> {
    let purged_result = |key| {
        let start = Event::Start { replica: 0, key, tag: Some(key), is_job: false };
        [start, Event::Finish { key }, Event::Purge { replica: 0, tag: Some(key) }]
    };
    (prop::sample::select(vec![0, 2]), prop::collection::vec(event(), 1..30))
        .prop_map(move |(results, events)| (0..results).flat_map(purged_result).chain(events).collect())
}

/// A result with its tags, and whether it was purged.
#[derive(Clone, Debug)]
struct Entry {
    tags: Tags,
    is_purged: bool,
    /// It has tags, and the list has forgotten a later purge. Counting it as purged is a needless miss, but not wrong.
    is_uncertain: bool,
}

struct World {
    mutation: Option<Mutation>,
    now: u64,
    store: PurgeList,
    /// The updates since the start of the store, for copies that have missed some.
    log: Vec<PurgeUpdate>,
    copies: [PurgeList; 2],
    messages: [Vec<PurgeUpdate>; 2],
    running: HashMap<u8, Entry>,
    stored: HashMap<u8, Entry>,
    /// The last purge of each tag that each replica has made, and added to its copy.
    written: HashMap<(usize, Option<u8>), PurgeNumber>,
}

impl World {
    fn new(mutation: Option<Mutation>) -> Self {
        let store = PurgeList::of_store();
        let copies = Default::default();
        let (log, messages, running, stored, written) = Default::default();
        let mut world = Self { mutation, now: 100, store, log, copies, messages, running, stored, written };
        world.restart();
        world
    }

    fn is(&self, mutation: Mutation) -> bool {
        self.mutation == Some(mutation)
    }

    /// Starts an empty list, before which everything is purged.
    fn restart(&mut self) {
        let now = if self.is(Mutation::RestartsNumbers) { 0 } else { self.now };
        self.store = PurgeList::of_store();
        self.log.clear();
        if self.is(Mutation::KeepsResultsAfterLoss) {
            self.store.last = PurgeNumber(now);
        } else {
            self.log.push(PurgeUpdate::restart(PurgeNumber(now + 1)));
            self.store.apply(&self.log[0]);
        }
    }

    fn apply(&mut self, replica: usize, update: &PurgeUpdate) {
        let mut update = update.clone();
        if self.is(Mutation::IgnoresGaps) {
            update.previous = PurgeNumber(0);
        }
        self.copies[replica].apply(&update);
        if self.is(Mutation::LossClosesWindows) && update == PurgeUpdate::restart(self.copies[replica].last()) {
            self.copies[replica].tags.clear();
        }
    }

    /// Compares the copy of a replica with the store, as each read does.
    fn compare(&mut self, replica: usize) {
        if self.store.last() > self.copies[replica].last() && !self.is(Mutation::ReadsNoHead) {
            for update in self.log.clone() {
                self.apply(replica, &update);
            }
        }
    }

    /// Fetches the skipped purges that a copy needs for a result.
    fn fetch(&mut self, replica: usize, tags: &Tags) {
        if !self.copies[replica].lacks(tags) || self.is(Mutation::NeverFetches) {
            return;
        }

        let previous = tags.last_purge;
        let until = self.copies[replica].skipped();
        let later = self.store.tags.iter().filter(|(_, number)| **number > previous);
        self.apply(replica, &self.page(previous, later.map(|(tag, number)| (*tag, *number)).collect()));
        let previous = if self.is(Mutation::CompleteAfterOneFetch) { PurgeNumber(0) } else { previous };
        self.copies[replica].has_fetched(previous, until);
    }

    fn page(&self, previous: PurgeNumber, tags: Vec<(Tag, PurgeNumber)>) -> PurgeUpdate {
        PurgeUpdate { previous, everything: self.store.everything, watermark: self.store.watermark, tags }
    }

    /// Returns false if a read returns a purged result or misses one that was not purged, or if work begins outside a known window.
    fn step(&mut self, event: &Event) -> bool {
        self.now += 1;
        match *event {
            Event::Start { replica, key, tag, is_job } => {
                self.compare(replica);
                let tags = tag.map(|tag| Tag(tag.into())).into_iter().chain(is_job.then_some(Tag::JOB)).collect();
                let tags = Tags { tags, last_purge: self.copies[replica].last() };
                let known = self.copies[replica].newest_write(&tags);
                self.running.insert(key, Entry { tags, is_purged: false, is_uncertain: false });
                return self.written.get(&(replica, tag)).is_none_or(|number| known >= number.time());
            }
            Event::Finish { key } => {
                if let Some(mut entry) = self.running.remove(&key) {
                    if self.is(Mutation::NumbersEndOfWork) {
                        entry.tags.last_purge = self.store.last();
                    }
                    self.stored.insert(key, entry);
                }
            }
            Event::Read { replica, key } => {
                self.compare(replica);
                if let Some(Entry { mut tags, is_purged, is_uncertain }) = self.stored.get(&key).cloned() {
                    self.fetch(replica, &tags);
                    if self.is(Mutation::PurgesLaterWork) {
                        tags.last_purge.0 -= 1;
                    }
                    if self.is(Mutation::PurgesJobs) {
                        tags.tags.retain(|tag| *tag != Tag::JOB);
                    }
                    let seems_purged = self.copies[replica].seems_purged(&tags);
                    return seems_purged == is_purged || seems_purged && is_uncertain;
                }
            }
            Event::Purge { replica, tag } => {
                let purge = tag.map_or(Purge::All, |tag| Purge::Tags(vec![Tag(tag.into())]));
                let mut update = self.store.purge(self.now, &purge);
                if self.is(Mutation::ForgetsFloor) && tag.is_none() {
                    update.tags = vec![(Tag(9), self.store.last())];
                }
                self.log.push(update.clone());
                self.messages.iter_mut().for_each(|messages| messages.push(update.clone()));
                self.apply(replica, &update);
                if tag.is_some() && self.copies[replica].last() == update.last() {
                    self.written.insert((replica, tag), update.last());
                }
                if self.is(Mutation::EverythingForgetsTags) && tag.is_none() {
                    self.copies[replica].tags.clear();
                }
                for entry in self.running.values_mut().chain(self.stored.values_mut()) {
                    entry.is_purged |=
                        tag.map_or(!entry.tags.is_job(), |tag| entry.tags.tags.contains(&Tag(tag.into())));
                }
            }
            Event::Deliver { replica } => {
                if !self.messages[replica].is_empty() {
                    let update = self.messages[replica].remove(0);
                    self.apply(replica, &update);
                }
            }
            Event::Reconnect { replica } => self.messages[replica].clear(),
            Event::Skip { replica } => {
                self.apply(replica, &self.page(self.copies[replica].last(), Vec::new()));
                self.copies[replica].skip_to(self.store.last());
                if self.is(Mutation::TrustsSkippedPart) {
                    self.copies[replica].skipped = PurgeNumber(0);
                }
            }
            Event::Lose => {
                self.restart();
                for entry in self.running.values_mut().chain(self.stored.values_mut()) {
                    entry.is_purged |= !entry.tags.is_job() || entry.tags.is_tagged();
                }
            }
            Event::Overflow => {
                self.store.keep_newest(1);
                let PurgeList { watermark, mut everything, .. } = self.store;
                if self.is(Mutation::WatermarkPurgesEverything) {
                    everything = everything.max(watermark);
                }
                let mut tags: Vec<_> = self.store.tags.iter().map(|(tag, number)| (*tag, *number)).collect();
                tags.push((Tag::EVERYTHING, self.store.everything));
                self.log = vec![PurgeUpdate { previous: watermark, everything, watermark, tags }];
                for entry in self.running.values_mut().chain(self.stored.values_mut()) {
                    entry.is_uncertain |= entry.tags.is_tagged() && entry.tags.last_purge < watermark;
                }
            }
        }
        true
    }
}

/// Returns whether all results are right.
fn holds(mutation: Option<Mutation>) -> bool {
    // A mutant ends the search as soon as it is found, which a few random histories do not guarantee.
    let cases = if mutation.is_some() { 500_000 } else { 5_000 };
    let config = ProptestConfig { failure_persistence: None, max_shrink_iters: 0, ..ProptestConfig::with_cases(cases) };
    let run = |history: Vec<Event>| {
        let mut world = World::new(mutation);
        prop_assert!(history.iter().all(|event| world.step(event)));
        Ok(())
    };
    let rng = TestRng::deterministic_rng(config.rng_algorithm);
    TestRunner::new_with_rng(config, rng).run(&history(), run).is_ok()
}

#[test]
fn no_purged_result_is_returned() {
    assert!(holds(None));
}

#[test]
fn model_finds_each_mutant() {
    use Mutation::*;
    let all = [
        ReadsNoHead,
        NumbersEndOfWork,
        IgnoresGaps,
        ForgetsFloor,
        RestartsNumbers,
        KeepsResultsAfterLoss,
        LossClosesWindows,
        PurgesLaterWork,
        WatermarkPurgesEverything,
        PurgesJobs,
        EverythingForgetsTags,
        TrustsSkippedPart,
        CompleteAfterOneFetch,
        NeverFetches,
    ];
    for mutation in all {
        assert!(!holds(Some(mutation)), "{mutation:?} is not found");
    }
}
