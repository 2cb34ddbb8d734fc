//! When each write route has run, on all replicas.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// A set of write routes, with a bit for each index of [`Timeline::routes`].
pub(super) type RouteSet = u128;

pub(super) const MAX_ROUTES: usize = RouteSet::BITS as usize;

/// The number of writes from which a route can be frequent.
pub(super) const MIN_WRITES: u64 = 20;

/// A route keeps its last 512 writes, and more of those that [`RECENT`] comparisons are still waiting for.
const KEPT_WRITES: [usize; 2] = [512, 4096];
const RECENT: Duration = Duration::from_secs(12);

/// A longer write may arrive only after the comparisons that saw its commit were counted without it.
const SLOW: Duration = Duration::from_secs(2);

/// The error of the times from other replicas.
const SLACK: Duration = Duration::from_millis(3);

/// The least time for which the effect of a write may lag behind its response.
const MIN_LAG: Duration = Duration::from_secs(1);

/// A write, or the time between two executions of a page.
#[derive(Clone, Copy)]
pub(crate) struct Span {
    pub(crate) start: Instant,
    pub(crate) end: Instant,
    /// A hash of the first parameter in the path.
    pub(crate) id: Option<u32>,
}

/// What the replica that receives a write knows about its route.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Traits {
    /// A router has matched it. Otherwise it is guessed from the path.
    pub(crate) is_declared: bool,
    pub(crate) has_rule: bool,
    /// Its handler returns `PurgeTags`.
    pub(crate) has_tags: bool,
    /// The window in which its effect may still appear: `settle`, or that of a 202.
    pub(crate) lag: Duration,
}

/// How a write relates to the time between two executions of a page.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Relation {
    During,
    /// During it, or so shortly before that its effect may have lagged.
    Near,
    /// The same two, for a write with the id of the page.
    OwnDuring,
    OwnNear,
}

impl Relation {
    pub(super) const ALL: [Self; 4] = [Self::During, Self::Near, Self::OwnDuring, Self::OwnNear];

    pub(super) fn is_own(self) -> bool {
        matches!(self, Self::OwnDuring | Self::OwnNear)
    }
}

pub(super) struct WriteRoute {
    /// With its method.
    pub(super) name: String,
    pub(super) traits: Traits,
    pub(super) count: u64,
    slow: u64,
    first: Instant,
    /// Ordered by their ends.
    spans: Vec<Span>,
    /// The end of the last write that is no longer kept.
    forgotten: Option<Instant>,
}

#[derive(Default)]
pub(super) struct Timeline {
    pub(super) routes: Vec<WriteRoute>,
}

impl Timeline {
    /// Adds writes of one route. Returns the rare route whose index it has taken, if the timeline was full.
    pub(super) fn add(&mut self, name: &str, traits: Traits, spans: &[Span]) -> RouteSet {
        let Some(first) = spans.first().map(|span| span.start) else { return 0 };
        if let Some(route) = self.routes.iter_mut().find(|route| route.name == name) {
            route.add(traits, spans);
            return 0;
        }

        let mut new =
            WriteRoute { name: name.into(), traits, count: 0, slow: 0, first, spans: Vec::new(), forgotten: None };
        new.add(traits, spans);
        if self.routes.len() < MAX_ROUTES {
            self.routes.push(new);
            return 0;
        }
        let rare = self.routes.iter_mut().enumerate().filter(|(_, route)| !route.is_frequent());
        rare.min_by_key(|(_, route)| (route.count, route.first)).map_or(0, |(index, route)| {
            *route = new;
            1 << index
        })
    }
}

impl WriteRoute {
    fn add(&mut self, traits: Traits, spans: &[Span]) {
        let Traits { has_tags, lag, .. } = self.traits;
        self.traits = Traits { has_tags: has_tags || traits.has_tags, lag: lag.max(traits.lag), ..traits };
        self.count += spans.len() as u64;
        self.slow += spans.iter().filter(|span| span.end - span.start > SLOW).count() as u64;
        self.spans.extend(spans);
        self.spans.sort_by_key(|span| span.end);

        let [least, most] = KEPT_WRITES;
        let recent = self.spans.len() - self.spans.partition_point(|span| span.end.elapsed() > RECENT);
        let surplus = self.spans.len().saturating_sub(recent.clamp(least, most));
        self.forgotten = self.spans.drain(..surplus).next_back().map(|span| span.end).or(self.forgotten);
    }

    /// Returns whether `everything()` costs enough for this route to justify a rule: it runs at least once a minute.
    pub(super) fn is_frequent(&self) -> bool {
        self.count >= MIN_WRITES.max(self.first.elapsed().as_secs() / 60)
    }

    pub(super) fn is_slow(&self) -> bool {
        self.slow * 2 > self.count
    }

    pub(super) fn path(&self) -> &str {
        self.name.split_once(' ').map_or("", |(_, path)| path)
    }

    /// Returns whether one of its writes may have this relation to the time between two executions.
    pub(super) fn has(&self, relation: Relation, between: Span) -> bool {
        if relation.is_own() && (between.id.is_none() || !self.name.contains('{')) {
            return false;
        }
        let lag =
            if matches!(relation, Relation::Near | Relation::OwnNear) { self.traits.lag.max(MIN_LAG) } else { SLACK };
        let is_earlier = |end: Instant| between.start.duration_since(end) > lag;

        let candidates = &self.spans[self.spans.partition_point(|span| is_earlier(span.end))..];
        let has_id = |span: &Span| !relation.is_own() || span.id.is_none() || span.id == between.id;
        let latest = between.end + SLACK;
        self.forgotten.is_some_and(|end| !is_earlier(end))
            || candidates.iter().any(|span| has_id(span) && span.start <= latest)
    }

    /// Returns the number of its kept writes that have ended in this time.
    pub(super) fn count_within(&self, between: Span) -> usize {
        let before = |at: Instant| self.spans.partition_point(|span| span.end <= at);
        before(between.end) - before(between.start)
    }

    pub(super) fn observed_for(&self) -> Duration {
        self.first.elapsed()
    }

    /// Returns the end of its last write up to this time.
    pub(super) fn last_before(&self, at: Instant) -> Option<Instant> {
        self.spans[..self.spans.partition_point(|span| span.end <= at)].last().map(|span| span.end)
    }
}
