//! Two writes that commit while they are open, and three readers of their page, each on its own replica.
//!
//! The list of purges and the verdicts are those of the crate. A flight is reduced to its fence, its start and its result.

use crate::{
    explore::{Broken, Model, Trail, explore, verify},
    protocol::{
        lease::{Fence, Lifetimes},
        purges::{Purge, PurgeList, PurgeNumber, Tag, Tags},
        time::Instant,
        validity::{Implying, Provenance, Stamp, Use, Windows},
    },
    stamps::{Page, verdict},
};

const RIGHT: &str = "a reader sees each commit from before its arrival";
const BRIEF: &str = "a reader waits for two flights at most";
const FULL: Lifetimes = Lifetimes { fresh: core::time::Duration::MAX, ..NONE };
const NONE: Lifetimes = {
    let zero = core::time::Duration::ZERO;
    Lifetimes { fresh: zero, stale: zero, keep: zero }
};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mutation {
    /// A result does not say that its work began during a write.
    NoOverlap,
    /// A reader accepts the flight that was running when it arrived.
    AcceptsRunningFlight,
    /// Both writes have one id.
    SharedId,
    /// A write closes when its head is returned.
    ClosesEarly,
}

struct Setup {
    /// The writes name the page by the implied tag of its key.
    is_by_key: bool,
    mutation: Option<Mutation>,
}

impl Setup {
    fn tag(&self) -> Tag {
        if self.is_by_key { Page.implied_tags().key } else { Tag(7) }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Entry {
    Open(u32),
    Close(u32),
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Writer {
    Idle,
    Open(u32),
    Committed(u32),
    Closed(u32),
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Rendered {
    fence: u64,
    version: u8,
    last_purge: u64,
    overlaps: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Stage {
    Absent,
    Asking,
    /// It has the lease with this fence, and knows this many entries.
    Leads(u64, usize),
    Works(Rendered),
    Follows(u64),
    Received(Rendered),
    Done,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Reader {
    stage: Stage,
    /// The version of the database at its arrival.
    needs: u8,
    /// The last purge and the running flight, from the store's first reply.
    learned: Option<(u64, u64)>,
    rejections: usize,
}

#[derive(Clone, Hash)]
struct World {
    entries: Vec<Entry>,
    version: u8,
    fence: u64,
    is_led: bool,
    record: Option<Rendered>,
    writers: [Writer; 2],
    readers: [Reader; 3],
}

#[derive(Clone, Copy, Debug)]
enum Action {
    Write(usize),
    Read(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    HitAfterWrites,
    SharedDuringWrite,
    Rejected,
    ReusedId,
}

impl World {
    fn new() -> Self {
        let reader = Reader { stage: Stage::Absent, needs: 0, learned: None, rejections: 0 };
        let writers = [Writer::Idle; 2];
        Self { entries: Vec::new(), version: 0, fence: 0, is_led: false, record: None, writers, readers: [reader; 3] }
    }

    /// Returns the copy of a replica that knows this many entries.
    fn list(&self, setup: &Setup, known: usize) -> PurgeList {
        let mut list = PurgeList::of_store();
        for entry in &self.entries[..known] {
            let entries = match *entry {
                Entry::Open(id) => setup.tag().opening(id),
                Entry::Close(id) => Tag::closing(id),
            };
            list.purge(0, &Purge::Tags([&[setup.tag()][..], &entries].concat()));
        }
        list
    }

    fn write(&mut self, setup: &Setup, trail: &mut Trail<Event>, index: usize) {
        let closes_early = setup.mutation == Some(Mutation::ClosesEarly);
        self.writers[index] = match self.writers[index] {
            Writer::Idle => {
                let id = match self.writers[1 - index] {
                    Writer::Closed(id) => {
                        trail.saw(Event::ReusedId);
                        id
                    }
                    _ if setup.mutation == Some(Mutation::SharedId) => 1,
                    _ => 1 + index as u32,
                };
                self.entries.push(Entry::Open(id));
                self.entries.extend(closes_early.then_some(Entry::Close(id)));
                Writer::Open(id)
            }
            Writer::Open(id) => {
                self.version += 1;
                Writer::Committed(id)
            }
            Writer::Committed(id) | Writer::Closed(id) => {
                self.entries.push(Entry::Close(id));
                Writer::Closed(id)
            }
        };
    }

    fn read(&mut self, setup: &Setup, trail: &mut Trail<Event>, index: usize) -> Result<(), Broken> {
        let list = self.list(setup, self.entries.len());
        let judge = |page: Rendered, usage| {
            verdict(&list, &page.tags(setup), Provenance::Flight(Fence(page.fence)), usage, Instant::ZERO)
        };
        let mut reader = self.readers[index];
        let mut answer = None;
        reader.stage = match reader.stage {
            Stage::Absent => {
                reader.needs = self.version;
                Stage::Asking
            }
            Stage::Asking if self.record.is_some_and(|page| judge(page, Use::Hit).is_current()) => {
                if self.version == 2 {
                    trail.saw(Event::HitAfterWrites);
                }
                answer = self.record;
                Stage::Done
            }
            Stage::Asking => {
                let leads = !core::mem::replace(&mut self.is_led, true);
                self.fence += u64::from(leads);
                reader.learned.get_or_insert((list.last().0, self.fence));
                if leads { Stage::Leads(self.fence, self.entries.len()) } else { Stage::Follows(self.fence) }
            }
            Stage::Leads(fence, known) => {
                let copy = self.list(setup, known);
                let is_open = copy.open.tags(Instant::ZERO).contains(setup.tag().0);
                let overlaps = is_open && setup.mutation != Some(Mutation::NoOverlap);
                Stage::Works(Rendered { fence, version: self.version, last_purge: copy.last().0, overlaps })
            }
            Stage::Works(page) => {
                let windows = Windows::default();
                let stored =
                    verdict(&list, &page.tags(setup), Provenance::Store, Use::Store(&FULL, &windows), Instant::ZERO);
                self.record = (stored.is_usable() && stored.limit() != Some(NONE)).then_some(page);
                self.is_led = false;
                for follower in self.readers.iter_mut().filter(|other| other.stage == Stage::Follows(page.fence)) {
                    follower.stage = Stage::Received(page);
                }
                answer = Some(page);
                Stage::Done
            }
            Stage::Received(page) => {
                let (purge, running) = reader.learned.expect("a follower has had a reply");
                let running = running - u64::from(setup.mutation == Some(Mutation::AcceptsRunningFlight));
                let arrival = Stamp { purge: PurgeNumber(purge), running: Some(Fence(running)), ..Stamp::default() };
                if judge(page, Use::Join(arrival, None)).is_usable() {
                    if page.overlaps {
                        trail.saw(Event::SharedDuringWrite);
                    }
                    answer = Some(page);
                    Stage::Done
                } else {
                    trail.saw(Event::Rejected);
                    reader.rejections += 1;
                    Stage::Asking
                }
            }
            Stage::Follows(_) | Stage::Done => unreachable!("it has no action"),
        };
        self.readers[index] = reader;

        Broken::unless(reader.rejections <= 1, BRIEF, "it was rejected twice")?;
        Broken::unless(answer.is_none_or(|page| page.version >= reader.needs), RIGHT, "its page is older")
    }
}

impl Rendered {
    fn tags(self, setup: &Setup) -> Tags {
        let tags = (!setup.is_by_key).then(|| setup.tag()).into_iter().chain(self.overlaps.then_some(Tag::OVERLAPS));
        Tags { tags: tags.collect(), last_purge: PurgeNumber(self.last_purge) }
    }
}

impl Model for World {
    type Setup = Setup;
    type Action = Action;
    type Event = Event;
    const END: &'static str = "each reader is answered";

    fn actions(&self, _: &Setup) -> Vec<Action> {
        // Writers and readers are alike, so they begin in the order of their numbers.
        let may_write = |at: &usize| match self.writers[*at] {
            Writer::Idle => *at == 0 || self.writers[0] != Writer::Idle,
            writer => !matches!(writer, Writer::Closed(_)),
        };
        let may_read = |at: &usize| match self.readers[*at].stage {
            Stage::Absent => *at == 0 || self.readers[at - 1].stage != Stage::Absent,
            stage => !matches!(stage, Stage::Follows(_) | Stage::Done),
        };
        (0..2).filter(may_write).map(Action::Write).chain((0..3).filter(may_read).map(Action::Read)).collect()
    }

    fn step(&mut self, setup: &Setup, trail: &mut Trail<Event>, action: Action) -> Result<(), Broken> {
        match action {
            Action::Write(index) => self.write(setup, trail, index),
            Action::Read(index) => self.read(setup, trail, index)?,
        }
        Ok(())
    }

    fn rests(&self, _: &Setup, next: &[Action]) -> Result<(), Broken> {
        let is_answered = self.readers.iter().all(|reader| reader.stage == Stage::Done);
        Broken::unless(is_answered || !next.is_empty(), Self::END, "a reader waits for nothing")
    }
}

#[test]
fn reader_sees_each_commit_of_an_open_write() {
    let events = [Event::HitAfterWrites, Event::SharedDuringWrite, Event::Rejected, Event::ReusedId];
    for is_by_key in [false, true] {
        verify(World::new(), &Setup { is_by_key, mutation: None }).keeps_all("open writes", &events);
    }
}

#[test]
fn each_mutation_serves_an_old_page() {
    for mutation in [Mutation::NoOverlap, Mutation::AcceptsRunningFlight, Mutation::SharedId, Mutation::ClosesEarly] {
        explore(World::new(), &Setup { is_by_key: false, mutation: Some(mutation) }).breaks(RIGHT);
    }
}
