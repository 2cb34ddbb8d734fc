//! Decides from the evidence of a route which writes change it. `docs/internals/audit.md` explains the method.

use std::{collections::BTreeMap, time::Duration};

use super::{
    evidence::{Change, Evidence, History, Pair},
    timeline::{MIN_WRITES, Relation, Timeline, WriteRoute},
};

/// The [score](Analysis::score) from which a write explains changes.
const BLAMED: f64 = 3.0;

/// The score below which changes beside a write count as chance.
const CHANCE: f64 = 2.0;

/// Writes that come together cannot be told apart, so all whose scores are within this factor of the best one are blamed.
const TIE: f64 = 1.5;

/// The number of separate changes from which they show a pattern. A single run of a job coincides with some write.
const MIN_EVENTS: usize = 3;

/// The number of changes from which a page that never lasts for a second has a clock.
const MIN_TICKS: usize = 15;

/// A write that is part of nearly every comparison is cleared only if it has run this often for each unexplained change.
const WRITES_PER_EVENT: f64 = 25.0;

/// The same for each changed page.
const WRITES_PER_PAGE: f64 = 4.0;

/// The writes that the average page must have survived. A write that changes one page among many would have shown about this often.
const MIN_SURVIVED: u64 = 10;

/// What a write does to a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    Nothing,
    /// It changes only the page with its own id.
    OwnPage,
    AnyPage,
    /// The route has not changed beside it, but was compared too seldom.
    Untested,
    /// The route has changed beside it, perhaps for another reason.
    Unclear,
}

/// Why no rule can keep a route current.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Restless {
    Personal,
    Clock,
}

pub(super) struct Analysis<'a> {
    evidence: &'a Evidence,
    /// The effects of the writes that explain changes.
    blamed: BTreeMap<usize, Effect>,
    /// Ordered by their ends.
    unexplained: Vec<&'a Change>,
    /// The separate moments among them.
    events: Vec<&'a Change>,
}

/// Returns changes that do not overlap. A job that changes many pages at one moment is one event.
fn events<'a>(changes: &[&'a Change]) -> Vec<&'a Change> {
    let mut events: Vec<&Change> = Vec::new();
    for change in changes {
        if events.last().is_none_or(|last| last.between.end <= change.between.start) {
            events.push(change);
        }
    }
    events
}

/// Returns whether these events look like the runs of a job: each is known to within a short time, and most have ended a long rest.
fn are_sudden(events: &[&Change], write: &WriteRoute) -> bool {
    let spanned: Duration = events.iter().map(|event| event.between.end - event.between.start).sum();
    let after_rest = events.iter().filter(|event| event.history == History::Steady).count();
    spanned * 10 <= write.observed_for() && after_rest * 2 >= events.len()
}

impl<'a> Analysis<'a> {
    pub(super) fn of(evidence: &'a Evidence, timeline: &Timeline) -> Self {
        let mut unexplained: Vec<_> = evidence.changes.iter().collect();
        unexplained.sort_by_key(|change| change.between.end);
        let mut analysis = Self { evidence, blamed: BTreeMap::new(), events: events(&unexplained), unexplained };
        while analysis.explain_more() {}
        analysis.explain_by_number(timeline);
        analysis
    }

    /// Returns by how many standard deviations more events have a write than comparisons of the same length do.
    fn score(&self, write: usize, relation: Relation) -> f64 {
        let Some(pair) = self.evidence.pairs.get(&write) else { return 0.0 };
        let mut excess = 0.0;
        let mut variance = 0.0;
        for event in &self.events {
            let chance = f64::from(pair.comparisons[relation as usize][event.class])
                / f64::from(self.evidence.comparisons[event.class]);
            excess += f64::from(event.has(write, relation)) - chance;
            variance += chance * (1.0 - chance);
        }
        if variance > 0.0 { excess / f64::sqrt(variance) } else { 0.0 }
    }

    /// Returns the relation with the highest score. Among equal ones, that is the one which is not tied to an id.
    fn best_score(&self, write: usize) -> (Relation, f64) {
        let scores = Relation::ALL.map(|relation| (relation, self.score(write, relation)));
        scores.into_iter().fold(scores[0], |best, next| if next.1 > best.1 { next } else { best })
    }

    /// Blames the most conspicuous writes, and sets their changes aside. Returns whether there were any.
    fn explain_more(&mut self) -> bool {
        let mut scores: Vec<_> = self.evidence.pairs.keys().map(|write| (*write, self.best_score(*write))).collect();
        let best = scores.iter().fold(0.0, |best, (_, (_, score))| score.max(best));
        scores.retain(|(_, (_, score))| *score >= BLAMED.max(best / TIE));

        for &(write, (relation, _)) in &scores {
            let is_pattern = self.events.iter().filter(|event| event.has(write, relation)).count() >= MIN_EVENTS;
            let effect = match (self.blamed.get(&write), relation.is_own()) {
                (None | Some(Effect::Unclear), _) if !is_pattern => Effect::Unclear,
                (None | Some(Effect::OwnPage), true) => Effect::OwnPage,
                _ => Effect::AnyPage,
            };
            self.blamed.insert(write, effect);
            self.unexplained.retain(|change| !change.has(write, relation));
        }
        self.events = events(&self.unexplained);
        !scores.is_empty()
    }

    /// Pages that are seldom read have a frequent write in every comparison, so it has no score. It is blamed if it precedes all
    /// remaining changes, and their number keeps up with its own.
    fn explain_by_number(&mut self, timeline: &Timeline) {
        if !self.evidence.has_lasted || self.events.len() < 2 * MIN_EVENTS {
            return;
        }
        let is_cause = |(index, write): &(usize, &WriteRoute)| {
            write.is_frequent()
                && self.unexplained.len() as f64 * WRITES_PER_PAGE > self.covered_writes(write)
                && self.unexplained.iter().all(|change| change.has(*index, Relation::Near))
                && !are_sudden(&self.events, write)
        };

        let causes: Vec<_> = timeline.routes.iter().enumerate().filter(is_cause).collect();
        if !causes.is_empty() && self.restless().is_none() {
            self.blamed.extend(causes.into_iter().map(|(index, _)| (index, Effect::AnyPage)));
            self.unexplained.clear();
            self.events.clear();
        }
    }

    /// Returns the part of the writes that the kept changes stand for.
    fn covered_writes(&self, write: &WriteRoute) -> f64 {
        write.count as f64 * self.evidence.changes.len() as f64 / self.evidence.all_changes as f64
    }

    /// Returns whether the route changes after a write more often than without it, or too little is known to deny that.
    pub(super) fn suspects(&self, write: usize) -> bool {
        self.blamed.contains_key(&write)
            || self.best_score(write).1 >= 1.0
            || self.evidence.comparisons.iter().all(|count| *count < 5)
    }

    /// Returns whether the route has changed although no write seems to be the cause.
    pub(super) fn has_job(&self, timeline: &Timeline) -> bool {
        let is_unclear = |(index, write): (_, &WriteRoute)| {
            !self.is_chance(index, write) && self.unexplained.iter().all(|change| change.has(index, Relation::Near))
        };
        // A frequent write with only one or two changes has probably coincided with a job.
        let has_coincided = self
            .blamed
            .iter()
            .any(|(write, effect)| *effect == Effect::Unclear && timeline.routes[*write].is_frequent());
        has_coincided || !self.unexplained.is_empty() && !timeline.routes.iter().enumerate().any(is_unclear)
    }

    pub(super) fn restless(&self) -> Option<Restless> {
        let Evidence { alternations, agreements, has_lasted, without_write: (compared, changed), .. } = *self.evidence;
        // A write that toggles a page brings old content back too, but about as often as it does not.
        if alternations >= 5 + 4 * agreements {
            return Some(Restless::Personal);
        }

        let on_its_own = self.events.iter().filter(|event| event.has_no_write()).count();
        let changes_alone = on_its_own >= MIN_EVENTS && (!has_lasted || changed * 4 >= compared);

        // On a busy site hardly any second is without a write, but a clock that shows seconds stands still across most of them.
        let is_no_cause = |(write, pair): (&usize, &Pair)| {
            pair.trials >= MIN_WRITES || self.events.iter().any(|event| !event.has(*write, Relation::During))
        };
        let ticks = !has_lasted
            && self.events.len() >= MIN_TICKS
            && self.evidence.pairs.iter().all(is_no_cause)
            && self.evidence.has_paused;
        (changes_alone || ticks).then_some(Restless::Clock)
    }

    pub(super) fn effect(&self, index: usize, write: &WriteRoute) -> Effect {
        let Evidence { pairs, reads, repeated_reads, .. } = self.evidence;
        let pages = reads - repeated_reads;
        let is_tested =
            pairs.get(&index).is_some_and(|pair| pair.trials >= MIN_WRITES && pair.survived >= MIN_SURVIVED * pages);
        match (self.blamed.get(&index), self.is_chance(index, write)) {
            (Some(Effect::OwnPage), false) => Effect::AnyPage,
            (Some(Effect::OwnPage), true) if !is_tested => Effect::Untested,
            (Some(effect), _) => *effect,
            (None, false) => Effect::Unclear,
            (None, true) if is_tested => Effect::Nothing,
            (None, true) => Effect::Untested,
        }
    }

    /// Returns whether the unexplained changes beside a write have another cause.
    fn is_chance(&self, index: usize, write: &WriteRoute) -> bool {
        let beside: Vec<_> =
            self.unexplained.iter().copied().filter(|change| change.has(index, Relation::Near)).collect();
        if beside.is_empty() {
            return true;
        }

        let writes = self.covered_writes(write);
        let separate = events(&beside);
        let moments = separate.len() as f64;
        let is_seldom = moments * WRITES_PER_EVENT <= writes
            && beside.len() as f64 * WRITES_PER_PAGE <= writes
            && are_sudden(&separate, write);

        let may_lag = !write.traits.lag.is_zero() || moments * WRITES_PER_PAGE > writes;
        let relation = if may_lag { Relation::Near } else { Relation::During };
        let happens_without = self.events.iter().filter(|event| !event.has(index, relation)).count() >= MIN_EVENTS;
        let has_suspect_page = beside.iter().any(|change| change.history == History::AlwaysChanged);
        self.best_score(index).1 < CHANCE && !has_suspect_page && (is_seldom || happens_without)
    }
}
