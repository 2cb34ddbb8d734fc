//! Tells the other replicas the recent writes of this one, and the routes that it caches.
//!
//! Each replica replaces its own note, and an index lists the replicas. A write stays in several notes, so one may be missed.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::timeline::{MAX_ROUTES, Span, Traits};
use crate::middleware::audit::notes::{Notes, Unanswered};

/// The time between two notes of a replica.
pub(super) const TICK: Duration = Duration::from_secs(2);

/// The time for which a write is repeated, and for which a note is kept.
const REPEATED: Duration = Duration::from_secs(6);

/// The most writes of one route in a note. Older ones are merged.
const MAX_WRITES: usize = 512;

const MAX_REPLICAS: usize = 128;

const INDEX: &str = "replicas";
const INDEX_TTL: Duration = Duration::from_secs(3600);

/// The recent writes of this replica, each with a serial number.
#[derive(Default)]
pub(super) struct Outbox {
    last: u64,
    routes: BTreeMap<String, (Traits, VecDeque<(u64, Span)>)>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Note {
    /// The serial number of the last write.
    pub(super) last: u64,
    writes: Vec<(String, Traits, Vec<NotedWrite>)>,
    pub(super) cached_routes: Vec<String>,
}

#[derive(Serialize, Deserialize)]
struct NotedWrite {
    number: u64,
    /// The milliseconds from its start and its end to the note.
    ages: [u32; 2],
    id: Option<u32>,
}

impl Outbox {
    pub(super) fn add(&mut self, route: String, traits: Traits, span: Span) {
        if self.routes.len() >= 2 * MAX_ROUTES && !self.routes.contains_key(&route) {
            return;
        }
        let (known, writes) = self.routes.entry(route).or_default();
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

/// Sends the note of this replica. Returns the notes of the others, each with its replica and its time.
pub(super) async fn exchange(notes: &Notes, own: u64, note: &Note) -> Result<Vec<(u64, Note, Instant)>, Unanswered> {
    notes.put(&own.to_string(), note, REPEATED).await?;
    let index: Vec<u64> = notes.get(INDEX).await?.map(|(index, _)| index).unwrap_or_default();

    let mut others = Vec::new();
    for &replica in index.iter().take(MAX_REPLICAS).filter(|replica| **replica != own) {
        others.extend(notes.get(&replica.to_string()).await?.map(|(note, sent)| (replica, note, sent)));
    }

    // A replica that loses the race for the index adds itself at its next tick.
    if !index.contains(&own) {
        let living: Vec<_> = [own].into_iter().chain(others.iter().map(|(replica, ..)| *replica)).collect();
        notes.put(INDEX, &living, INDEX_TTL).await?;
    }
    Ok(others)
}
