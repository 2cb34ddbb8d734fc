//! Turns the evidence into rules that are safe to paste.
//!
//! A rule takes its write out of `everything()`, so it must account for every cached route. A write that leaves a doubt gets none.
//!
//! Each rule lists all partitioned routes. A user who has signed out requests no further page, so no comparison shows that the logout has
//! turned that user's pages into refusals.

use std::time::Duration;

use super::{
    blame::{Analysis, Effect, Restless},
    evidence::{Evidence, Routes},
    patterns::{Target, has_same_id, rule},
    suggestion::Suggestion,
    timeline::{Timeline, WriteRoute},
};
use crate::middleware::config::rules::Rules;

/// A busy write has enough comparisons within seconds, but only with the hottest pages.
const MIN_OBSERVED: Duration = Duration::from_secs(20);

/// The time after which a route that is seldom compared no longer holds up a rule, and becomes a target as a precaution.
const PATIENCE: Duration = Duration::from_secs(60);

/// The time for which rules wait until each set of query parameters is compared. Some, such as click ids, never repeat.
const SHAPE_PATIENCE: Duration = Duration::from_secs(180);

/// A route with less than one in so many reads costs few hits as a target.
const SELDOM: u64 = 50;

/// The number of pages with the id of a write that must have stayed the same.
const MIN_OWN_TRIALS: u64 = 5;

const MAX_LISTED: usize = 10;

/// All that the advice depends on.
pub(super) struct Situation<'a> {
    pub(super) timeline: &'a Timeline,
    pub(super) routes: &'a Routes,
    pub(super) rules: &'a Rules,
    pub(super) observed_for: Duration,
    /// There are more cached routes than are told apart.
    pub(super) has_overflowed: bool,
    /// A clone of the layer caches responses for each user.
    pub(super) has_partition: bool,
    pub(super) has_mismatch: bool,
}

struct Route<'a> {
    name: &'a str,
    evidence: &'a Evidence,
    analysis: Analysis<'a>,
}

impl Situation<'_> {
    pub(super) fn suggestion(&self) -> Suggestion {
        let routes: Vec<_> = self
            .routes
            .iter()
            .map(|(name, evidence)| Route { name, evidence, analysis: Analysis::of(evidence, self.timeline) })
            .collect();
        let mut suggestion = Suggestion::default();
        for (index, write) in self.timeline.routes.iter().enumerate() {
            // `everything()` no longer covers a write that has a rule, however rare it is.
            let is_worth_it = write.traits.has_rule || write.is_frequent() && !write.is_slow();
            if is_worth_it && !write.traits.has_tags && !routes.is_empty() {
                self.add_rule(&mut suggestion, &routes, index, write);
            }
            let cleared =
                routes.iter().filter(|route| !route.evidence.changes.is_empty() && !route.analysis.suspects(index));
            suggestion.cleared.extend(cleared.map(|route| (route.name.to_owned(), write.name.clone())));
        }

        if !suggestion.rules.is_empty() {
            self.add_conditions(&mut suggestion, &routes);
        }
        suggestion.rules.sort_unstable();
        let has_uncovered_write =
            self.timeline.routes.iter().any(|write| !write.traits.has_rule && !write.traits.has_tags);
        suggestion.needs_everything =
            !self.rules.everything && (!suggestion.rules.is_empty() || self.has_mismatch && has_uncovered_write);
        suggestion.is_premature = !suggestion.rules.is_empty() && self.expects_evidence();
        suggestion.is_urgent = self.rules.everything || self.has_mismatch;
        suggestion
    }

    fn expects_evidence(&self) -> bool {
        let is_open = |route: &Evidence| {
            route.awaits_first_change() || self.observed_for < SHAPE_PATIENCE && route.has_uncompared_shape()
        };
        self.observed_for < MIN_OBSERVED || self.routes.values().any(is_open)
    }

    fn add_rule(&self, suggestion: &mut Suggestion, routes: &[Route<'_>], index: usize, write: &WriteRoute) {
        let name = &write.name;
        let mut targets = Vec::new();
        let mut precautions = Vec::new();
        let mut undecided = Vec::new();
        let mut comparisons = 0;
        for route in routes.iter().filter(|route| route.analysis.restless().is_none()) {
            let pair = route.evidence.pairs.get(&index);
            let lacks_own_trials =
                has_same_id(write.path(), route.name) && pair.is_none_or(|pair| pair.own_trials < MIN_OWN_TRIALS);
            comparisons += pair.map_or(0, |pair| pair.trials);
            match route.analysis.effect(index, write) {
                _ if route.evidence.is_partitioned && !write.traits.has_rule => {}
                Effect::OwnPage => targets.push(Target::OwnPage(route.name)),
                Effect::AnyPage => targets.push(Target::AnyPage(route.name)),
                // The author of a rule has decided about the rest.
                _ if write.traits.has_rule => {}
                Effect::Nothing if lacks_own_trials => precautions.push(Target::OwnPage(route.name)),
                Effect::Nothing => {}
                _ if self.is_cheap_target(route.evidence) => precautions.push(Target::AnyPage(route.name)),
                Effect::Untested | Effect::Unclear => undecided.push(route.name),
            }
        }

        let mut partitioned: Vec<_> =
            routes.iter().filter(|route| route.evidence.is_partitioned).map(|route| route.name).collect();
        if write.traits.has_rule {
            // Rules for one write add up. Its own URI needs none.
            targets.retain(|target| {
                *target != Target::OwnPage(write.path()) && !self.rules.has_target(name, target.route())
            });
            if targets.is_empty() || !self.has_mismatch {
                return;
            }
            partitioned.retain(|route| !self.rules.has_target(name, route));
        } else if self.has_partition && (partitioned.is_empty() || partitioned.len() == routes.len()) {
            // The rule would spare only the routes that nobody has read, or it would omit all partitioned routes.
            return suggestion.open.push(format!(
                "{name:?} gets no rule until shadow mode has seen both partitioned and unpartitioned routes, because any write may revoke \
                 the access to a partitioned route"
            ));
        } else if self.has_overflowed {
            return suggestion
                .open
                .push(format!("{name:?} gets no rule, because there are too many routes to compare"));
        } else if !undecided.is_empty() {
            return suggestion
                .open
                .push(format!("{name:?} gets no rule until it is clear whether it changes {}", listed(undecided)));
        } else if comparisons == 0 && targets.is_empty() {
            return;
        }

        targets.retain(|target| !partitioned.contains(&target.route()));
        targets.extend(&precautions);
        targets.extend(partitioned.iter().copied().map(Target::AnyPage));
        let Some(rule) = rule(write, &targets, self.timeline) else { return };
        suggestion.rules.push(rule);
        suggestion.comparisons += comparisons;
        suggestion.notes.push(match targets.is_empty() {
            true => format!("the cached routes have stayed the same across {name:?} in {comparisons} comparisons"),
            false => format!("{name:?} has left other pages unchanged in {comparisons} comparisons"),
        });
        if !precautions.is_empty() {
            let routes = listed(precautions.iter().map(|target| target.route()));
            suggestion
                .notes
                .push(format!("its targets {routes} are a precaution, because they were compared too seldom"));
        }
        if !partitioned.is_empty() {
            suggestion.notes.push(format!(
                "its targets {} are partitioned, and no comparison shows whether it revokes the access to them, so also add each \
                 partitioned route that nobody has read yet",
                listed(partitioned)
            ));
        }
    }

    fn is_cheap_target(&self, evidence: &Evidence) -> bool {
        let all_reads: u64 = self.routes.values().map(|route| route.reads).sum();
        self.observed_for >= PATIENCE && evidence.repeated_reads * SELDOM < all_reads
    }

    /// Names the routes that frequent writes have kept current by accident, and that no rule will.
    fn add_conditions(&self, suggestion: &mut Suggestion, routes: &[Route<'_>]) {
        let mut add = |applies: &dyn Fn(&Analysis<'_>) -> bool, text: &str| {
            let names = listed(routes.iter().filter(|route| applies(&route.analysis)).map(|route| route.name));
            suggestion.conditions.extend((!names.is_empty()).then(|| format!("{names} {text}")));
        };
        add(
            &|route| route.restless() == Some(Restless::Personal),
            "alternates between contents as a personal page does, which no rule can fix: stop ignoring the cookie or header that it reads",
        );
        add(
            &|route| route.restless() == Some(Restless::Clock),
            "keeps changing without a write, as with a clock, a nonce or a personal page: give it a clone with `Mode::Off`",
        );
        add(
            &|route| route.restless().is_none() && route.has_job(self.timeline),
            "changed, and no write seems to be the cause: let the job that changes it call `Handle::apply_rules` or `purge_tags`",
        );
    }
}

fn listed<'a>(routes: impl IntoIterator<Item = &'a str>) -> String {
    let mut names: Vec<_> = routes.into_iter().map(|route| format!("{route:?}")).collect();
    if names.len() > MAX_LISTED {
        let more = names.split_off(MAX_LISTED).len();
        names.push(format!("{more} more"));
    }
    names.join(" and ")
}
