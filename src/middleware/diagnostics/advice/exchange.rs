//! Tells the other replicas the recent writes of this one, and the routes that it caches.
//!
//! Each replica replaces its own note, and an index lists the replicas. A write stays in several notes, so one may be missed. In a
//! large fleet, one replica collects all notes into a digest, which the others read instead. Released replicas ignore the digest.

use std::{
    collections::{BTreeSet, VecDeque},
    time::Duration,
};

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::timeline::{MAX_ROUTES, Span, Traits};
use crate::{
    bounded::Table,
    engine::{Notes, Unanswered},
};

/// The time between two notes of a replica.
pub(super) const TICK: Duration = Duration::from_secs(2);

/// The time for which a write is repeated, and for which a note is kept.
const REPEATED: Duration = Duration::from_secs(6);

/// The most writes of one route in a note. Older ones are merged.
const MAX_WRITES: usize = 512;

/// The time for which a note without writes is kept. Each note that is sent costs a message to every near cache.
const QUIET_TTL: Duration = Duration::from_secs(60);

const MAX_REPLICAS: usize = 1024;

/// Up to this size, a fleet needs no digest.
const SMALL_FLEET: usize = 4;

/// The number of notes that are read concurrently. More would queue in the store, and make their times less exact.
const CONCURRENT: usize = 16;

const DIGEST: &str = "digest";

/// After this time another replica takes over, early enough to find the writes that the last digest lacks.
const DIGEST_TTL: Duration = Duration::from_secs(3);

const INDEX: &str = "replicas";
const INDEX_TTL: Duration = Duration::from_secs(3600);

/// The recent writes of this replica, each with a serial number.
#[derive(Default)]
pub(super) struct Outbox {
    last: u64,
    routes: Table<String, (Traits, VecDeque<(u64, Span)>), { 2 * MAX_ROUTES }>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Note {
    /// The serial number of the last write.
    pub(super) last: u64,
    writes: Vec<(String, Traits, Vec<NotedWrite>)>,
    pub(super) cached_routes: Vec<String>,
}

#[derive(Clone, Serialize, Deserialize)]
struct NotedWrite {
    number: u64,
    /// The milliseconds from its start and its end to the note.
    ages: [u32; 2],
    id: Option<u32>,
}

impl Outbox {
    pub(super) fn add(&mut self, route: &str, traits: Traits, span: Span) {
        let Some((known, writes)) = self.routes.row(route) else { return };
        *known = traits;
        self.last += 1;
        writes.push_back((self.last, span));

        if writes.len() > MAX_WRITES
            && let (Some((_, oldest)), Some((_, next))) = (writes.pop_front(), writes.front_mut())
        {
            *next = Span { start: oldest.start, end: next.end, id: None };
        }
    }

    pub(super) fn note(&mut self, cached_routes: Vec<String>) -> Note {
        let now = Instant::now();
        let noted = |&(number, Span { start, end, id }): &(u64, Span)| NotedWrite {
            number,
            ages: [start, end].map(|at| (now - at).as_millis() as u32),
            id,
        };

        let mut all = Vec::new();
        self.routes.retain(|route, (traits, writes)| {
            all.push((route.clone(), *traits, writes.iter().map(noted).collect()));
            writes.retain(|(_, span)| now - span.end + TICK < REPEATED);
            !writes.is_empty()
        });
        Note { last: self.last, writes: all, cached_routes }
    }
}

impl Note {
    /// Returns the writes after a serial number, by their route.
    pub(super) fn writes_after(&self, known: u64, sent: Instant) -> impl Iterator<Item = (&str, Traits, Vec<Span>)> {
        let span = move |write: &NotedWrite| {
            let [start, end] = write.ages.map(|age| sent.checked_sub(Duration::from_millis(age.into())));
            (write.number > known).then_some(Span { start: start?, end: end?, id: write.id })
        };
        self.writes
            .iter()
            .map(move |(route, traits, writes)| (&**route, *traits, writes.iter().filter_map(span).collect()))
    }
}

/// A replica, its note, and the time at which that was sent.
pub(super) type Sent = (u64, Note, Instant);

/// The notes of all replicas, each with its age.
#[derive(Serialize, Deserialize)]
struct Digest {
    collector: u64,
    notes: Vec<(u64, Note, Duration)>,
}

impl Digest {
    fn new(own: &Sent, others: &[Sent]) -> Self {
        let mut routes = BTreeSet::new();
        let entry = |(replica, mut note, sent): Sent| {
            note.cached_routes.retain(|route| routes.insert(route.clone()));
            (replica, note, sent.elapsed())
        };
        Self { collector: own.0, notes: others.iter().chain([own]).cloned().map(entry).collect() }
    }
}

/// One replica's part in the exchange.
#[derive(Default)]
pub(super) struct Exchange {
    /// The number of routes in its last note and the time of that note, if it had no writes.
    quiet: Option<(usize, Instant)>,
    /// The time by which a digest may have delayed the notes of the last exchange.
    pub(super) delay: Duration,
}

impl Exchange {
    /// Sends the note of this replica, and returns the notes of the others.
    pub(super) async fn run(&mut self, notes: &Notes, own: &Sent) -> Result<Vec<Sent>, Unanswered> {
        self.send(notes, own).await?;

        // A replica that loses the race for the index adds itself at its next tick. Its note may be lost too.
        let mut index = read_index(notes).await?;
        if !index.contains(&own.0) {
            self.quiet = None;
            index.insert(0, own.0);
            notes.put(INDEX, &index, INDEX_TTL).await?;
        }

        // If several replicas find no digest, the last one to write it remains the collector.
        let needs_digest = index.len() > SMALL_FLEET;
        self.delay = if needs_digest { DIGEST_TTL } else { Duration::ZERO };
        if needs_digest
            && let Some((digest, sent)) = notes.get::<Digest>(DIGEST).await?
            && digest.collector != own.0
        {
            let others = digest.notes.into_iter().filter(|(replica, ..)| *replica != own.0);
            return Ok(others
                .filter_map(|(replica, note, age)| Some((replica, note, sent.checked_sub(age)?)))
                .collect());
        }

        index.retain(|replica| *replica != own.0);
        let others = collect(notes, &index).await?;
        if needs_digest {
            notes.put(DIGEST, &Digest::new(own, &others), DIGEST_TTL).await?;
        }
        Ok(others)
    }

    async fn send(&mut self, notes: &Notes, (replica, note, now): &Sent) -> Result<(), Unanswered> {
        let is_quiet = note.writes.is_empty();
        let routes = note.cached_routes.len();
        self.quiet.take_if(|(known, sent)| !is_quiet || *known != routes || *now - *sent > QUIET_TTL / 2);
        if self.quiet.is_none() {
            notes.put(&replica.to_string(), note, if is_quiet { QUIET_TTL } else { REPEATED }).await?;
            self.quiet = is_quiet.then_some((routes, *now));
        }
        Ok(())
    }
}

async fn read_index(notes: &Notes) -> Result<Vec<u64>, Unanswered> {
    Ok(notes.get::<Vec<u64>>(INDEX).await?.into_iter().flat_map(|(index, _)| index).take(MAX_REPLICAS).collect())
}

/// Reads the notes of these replicas, and removes those without a note from the index.
async fn collect(notes: &Notes, replicas: &[u64]) -> Result<Vec<Sent>, Unanswered> {
    let read = |&replica: &u64| {
        let notes = notes.clone();
        (replica, tokio::spawn(async move { notes.get(&replica.to_string()).await }))
    };

    let mut found = Vec::new();
    let mut gone = Vec::new();
    for replicas in replicas.chunks(CONCURRENT) {
        for (replica, read) in replicas.iter().map(read).collect::<Vec<_>>() {
            match read.await.map_err(|_| Unanswered)?? {
                Some((note, sent)) => found.push((replica, note, sent)),
                None => gone.push(replica),
            }
        }
    }

    if !gone.is_empty() {
        // Replicas may have added themselves meanwhile.
        let mut index = read_index(notes).await?;
        index.retain(|replica| !gone.contains(replica));
        notes.put(INDEX, &index, INDEX_TTL).await?;
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;
    use crate::backend::{Backend, Memory};

    /// One replica after the other stops, so the collector changes too.
    ///
    /// Fails if a write or a route is lost in the digest or in a quiet note, if a write arrives late or with another time, or if the index
    /// keeps a stopped replica.
    #[tokio::test(start_paused = true)]
    async fn each_write_reaches_a_large_fleet_while_replicas_stop() {
        const REPLICAS: u64 = 20;
        const LASTING: u64 = 12;

        let notes = Notes { backend: Memory::new().into_any_backend(), topic: "test", layer: "test".into() };
        let mut fleet: Vec<(Exchange, Outbox, BTreeSet<Instant>)> = (0..REPLICAS).map(|_| Default::default()).collect();
        let mut writes = BTreeSet::new();
        for tick in 0..70 {
            for (replica, (exchange, outbox, known)) in (0..).zip(&mut fleet) {
                sleep(TICK / REPLICAS as u32).await;
                if replica < LASTING && tick > 3 * (replica + 1) {
                    continue;
                }

                let now = Instant::now();
                if replica == LASTING + tick % (REPLICAS - LASTING) {
                    outbox.add("PUT /", Traits::default(), Span { start: now, end: now, id: None });
                    writes.insert(now);
                    known.insert(now);
                }
                let own = (replica, outbox.note(vec!["/".into(), format!("/{replica}")]), now);
                let others = exchange.run(&notes, &own).await.unwrap();

                let spans = others.iter().flat_map(|(_, note, sent)| note.writes_after(0, *sent)).flat_map(|it| it.2);
                known.extend(spans.map(|span| span.end));
                assert!(known.is_subset(&writes));
                assert!(writes.difference(known).all(|at| now - *at <= exchange.delay), "{replica} at {tick}");

                let routes: Vec<_> = others.iter().chain([&own]).flat_map(|(_, note, _)| &note.cached_routes).collect();
                assert!(tick < 2 || (LASTING..REPLICAS).all(|other| routes.contains(&&format!("/{other}"))));
            }
        }
        assert_eq!(read_index(&notes).await.unwrap().len() as u64, REPLICAS - LASTING);
    }
}
