//! What consecutive executions of the pages of one route show about the writes between them.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::timeline::{Relation, RouteSet, Span, Timeline};
use crate::{bounded::Table, middleware::request::sender::Seen};

/// A long time between two executions contains more writes and more changes, whatever causes them. So only comparisons with similar
/// times are weighed against each other: the classes double from 8 ms.
pub(super) const CLASSES: usize = 16;

pub(super) const MAX_CACHED_ROUTES: usize = 256;

/// It has room for one route beyond the limit, which shows the overflow.
pub(super) type Routes = Table<String, Evidence, { MAX_CACHED_ROUTES + 1 }>;

const MAX_CHANGES: usize = 256;

/// The most comparisons that wait for the writes of other replicas. Changes have twice the room.
const MAX_PENDING: usize = 512;

const MAX_SENDERS: usize = 8;
const MAX_SHAPES: usize = 16;

/// A page with a clock never keeps its content for this long.
const LASTING: Duration = Duration::from_millis(1100);

/// The last executions of a key.
#[derive(Clone)]
pub(super) struct Page {
    /// The last result of each recent sender, the latest first.
    results: Vec<Seen>,
    started: Instant,
    unchanged_since: Instant,
    changes_in_a_row: u8,
}

impl Page {
    pub(super) fn new(result: Seen, span: Span) -> Self {
        Self { results: vec![result], started: span.start, unchanged_since: span.end, changes_in_a_row: 0 }
    }
}

/// How a page has behaved before a change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum History {
    /// It was unchanged for several times as long as the comparison spans, as before a job.
    Steady,
    /// It has changed in each of its last comparisons, so nothing shows that it survives any write.
    AlwaysChanged,
    Mixed,
}

pub(super) struct Change {
    pub(super) history: History,
    pub(super) between: Span,
    pub(super) class: usize,
    /// The write routes with each [`Relation`] to it.
    writes: [RouteSet; 4],
}

impl Change {
    pub(super) fn has(&self, write: usize, relation: Relation) -> bool {
        self.writes[relation as usize] & 1 << write != 0
    }

    pub(super) fn has_no_write(&self) -> bool {
        self.writes[Relation::During as usize] == 0
    }
}

/// The comparisons of a route that involve one write route.
#[derive(Default)]
pub(super) struct Pair {
    /// By relation and class.
    pub(super) comparisons: [[u32; CLASSES]; 4],
    /// The number of distinct writes across which a page was unchanged.
    pub(super) trials: u64,
    /// The number of unchanged pages with the id of a write.
    pub(super) own_trials: u64,
    /// The writes that each page has survived, summed over the pages.
    pub(super) survived: u64,
    last_trial: Option<Instant>,
}

#[derive(Default)]
pub(super) struct Evidence {
    /// The route is cached for each user. Only routes that this replica compares need the mark, because no rule omits the others.
    pub(super) is_partitioned: bool,
    pub(super) reads: u64,
    /// The reads of a key that was read before.
    pub(super) repeated_reads: u64,
    /// A comparison has a history if the page has changed.
    pending: VecDeque<(Span, Option<History>)>,
    /// The comparisons for each set of query parameters. A seldom used `?sort=` may show data that the plain page does not.
    shapes: Table<u64, u8, MAX_SHAPES>,
    /// By class.
    pub(super) comparisons: [u32; CLASSES],
    /// The comparisons without any write in between, and the changes among them.
    pub(super) without_write: (u64, u64),
    /// By the index of the write route.
    pub(super) pairs: BTreeMap<usize, Pair>,
    pub(super) changes: VecDeque<Change>,
    /// Includes the changes that are no longer kept.
    pub(super) all_changes: u64,
    /// A page has kept its content for more than a second.
    pub(super) has_lasted: bool,
    /// The same for most of a second.
    pub(super) has_paused: bool,
    /// How often a sender has received its own earlier content again, after another sender had received something else.
    pub(super) alternations: u64,
    /// How often it has received the other sender's content instead, as after a write.
    pub(super) agreements: u64,
}

impl Evidence {
    /// Compares an execution with the previous one of its page.
    pub(super) fn compare(&mut self, page: &mut Page, new: Seen, span: Span) {
        self.repeated_reads += 1;
        if span.start < page.started {
            return;
        }
        let last = page.results[0];
        let has_changed = last.digest != new.digest;
        if let Some(own) = page.results.iter().find(|own| own.sender == new.sender && own.digest != last.digest) {
            self.alternations += u64::from(own.digest == new.digest);
            self.agreements += u64::from(!has_changed);
        }

        page.changes_in_a_row = if has_changed { page.changes_in_a_row.saturating_add(1) } else { 0 };
        let history = match page.changes_in_a_row {
            3.. => History::AlwaysChanged,
            _ if page.started.duration_since(page.unchanged_since) >= 2 * (span.end - page.started) => History::Steady,
            _ => History::Mixed,
        };
        if self.pending.len() < MAX_PENDING << u8::from(has_changed) {
            self.pending.push_back((Span { start: page.started, ..span }, has_changed.then_some(history)));
        }

        if has_changed {
            page.unchanged_since = span.end;
        }
        let unchanged_for = span.start.duration_since(page.unchanged_since);
        self.has_lasted |= unchanged_for >= LASTING;
        self.has_paused |= unchanged_for >= LASTING * 2 / 3;
        page.started = span.start;
        page.results.retain(|own| own.sender != new.sender);
        page.results.truncate(MAX_SENDERS - 1);
        page.results.insert(0, new);
    }

    pub(super) fn count_read(&mut self, query: &str, is_compared: bool) {
        self.reads += 1;
        let names = query.split('&').map(|pair| pair.split_once('=').map_or(pair, |(name, _)| name));
        let shape = names.map(|name| xxh3_64(name.as_bytes())).fold(0, u64::wrapping_add);
        if let Some(comparisons) = self.shapes.row(shape) {
            *comparisons = comparisons.saturating_add(is_compared.into());
        }
    }

    /// Returns whether the route would be judged without one of the kinds of its pages.
    pub(super) fn has_uncompared_shape(&self) -> bool {
        self.shapes.len() > 1 && self.shapes.values().any(|comparisons| *comparisons < 3)
    }

    /// Returns whether the first change of the route still waits for the writes of other replicas.
    pub(super) fn awaits_first_change(&self) -> bool {
        self.changes.is_empty() && self.pending.iter().any(|(_, history)| history.is_some())
    }

    /// Counts the comparisons that have ended `delay` ago. The timeline has all writes from `since`.
    pub(super) fn settle(&mut self, timeline: &Timeline, since: Instant, delay: Duration) {
        while let Some(&(between, history)) = self.pending.front().filter(|(between, _)| between.end.elapsed() >= delay)
        {
            self.pending.pop_front();
            if between.start >= since {
                self.count(timeline, between, history);
            }
        }
    }

    fn count(&mut self, timeline: &Timeline, between: Span, history: Option<History>) {
        let has_changed = history.is_some();
        let class = (((between.end - between.start).as_millis() / 8).max(1).ilog2() as usize).min(CLASSES - 1);
        let mut change = Change { history: history.unwrap_or(History::Mixed), between, class, writes: [0; 4] };
        self.comparisons[class] = self.comparisons[class].saturating_add(1);

        for (index, route) in timeline.routes.iter().enumerate().filter(|(_, route)| route.has(Relation::Near, between))
        {
            let pair = self.pairs.entry(index).or_default();
            for relation in Relation::ALL.into_iter().filter(|relation| route.has(*relation, between)) {
                let count = &mut pair.comparisons[relation as usize][class];
                *count = count.saturating_add(1);
                change.writes[relation as usize] |= 1 << index;
            }
            if !has_changed && change.has(index, Relation::During) {
                let write = route.last_before(between.end).or(Some(between.start));
                pair.trials += u64::from(write > pair.last_trial);
                pair.survived += route.count_within(between).max(1) as u64;
                pair.last_trial = pair.last_trial.max(write);
                pair.own_trials += u64::from(change.has(index, Relation::OwnDuring));
            }
        }

        if change.has_no_write() {
            self.without_write.0 += 1;
            self.without_write.1 += u64::from(has_changed);
        }
        if has_changed {
            self.all_changes += 1;
            self.changes.truncate(MAX_CHANGES - 1);
            self.changes.push_front(change);
        }
    }

    /// Forgets write routes whose indices have a new meaning.
    pub(super) fn forget(&mut self, writes: RouteSet) {
        self.pairs.retain(|index, _| writes & 1 << index == 0);
        self.changes.iter_mut().flat_map(|change| &mut change.writes).for_each(|set| *set &= !writes);
    }
}
