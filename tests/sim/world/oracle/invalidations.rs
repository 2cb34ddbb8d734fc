//! When the writes of a run must have invalidated which pages, according to their outcomes and the documented schedule.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use super::{BUDGET, Evidence, Excuse, excuse::when, never_silent::LOST_WRITERS};
use crate::{
    clock::Ms,
    feature::Feature::*,
    history::{Execution, FOREVER, Finish},
    ladder::{self, Target},
    log::Line,
    page::Page,
    traffic::{Action, Commit},
};

/// The window that a 202 or a write of unknown outcome opens without `settle`.
const DEFAULT_WINDOW: Ms = 5000;

/// A write of unknown outcome starts a *series* of this length. Only the first of a series expires its pages immediately.
pub(super) const GRACE: Ms = 1000;

/// A series with this many further writes lasts until they pause for a [`GRACE`].
const FLOOD: usize = 5;

/// The first pause of a schedule.
const FIRST_PAUSE: Ms = 1100;

/// A schedule ends with the first invalidation that is this long after its last write.
const LATEST_COMMIT: Ms = 60_000;

/// One invalidation by one process.
pub(super) struct Invalidation {
    pub process: usize,
    /// The time within which it was sent.
    pub span: Range<Ms>,
    pub targets: Vec<Target>,
    /// The time for which it makes later results provisional, which may be zero.
    pub window: Ms,
    /// The reason for an invalidation that only repeats that of a write.
    pub repeats: Option<Excuse>,
}

impl Invalidation {
    pub(super) fn covers(&self, page: Page) -> bool {
        self.targets.iter().any(|target| target.covers(page))
    }
}

/// Returns those of the times of unknown outcomes that start a series.
fn starts_of_series(mut doubts: Vec<Ms>) -> BTreeSet<Ms> {
    doubts.sort_unstable();
    let mut starts = BTreeSet::new();
    let mut first = 0;
    for (index, &at) in doubts.iter().enumerate() {
        if index == 0 || at >= doubts[if index - first > FLOOD { index - 1 } else { first }] + GRACE {
            first = index;
            starts.insert(at);
        }
    }
    starts
}

impl Evidence<'_> {
    /// Adds the purges for writers that have disappeared. The check of the log finds those without a cause.
    pub fn with_purges(mut self, log: &[Line]) -> Self {
        for line in log.iter().filter(|line| line.text.contains(LOST_WRITERS)) {
            self.invalidations.push(Invalidation {
                process: line.process,
                span: line.at - self.round_trips()..line.at,
                targets: vec![Target::Everything],
                window: self.scenario.settle,
                repeats: None,
            });
        }
        self
    }

    /// Returns the invalidations that concern a page.
    pub(super) fn invalidations(&self, page: Page) -> impl Iterator<Item = &Invalidation> + Clone {
        self.invalidations.iter().filter(move |invalidation| invalidation.covers(page))
    }

    /// Returns the window that a write has opened for a page, or `None` if it does not concern that page.
    pub(super) fn window(&self, write: &Execution, page: Page) -> Option<Ms> {
        self.by_writes[&write.request].iter().filter(|it| it.covers(page)).map(|it| it.window).max()
    }

    /// Returns whether a write has answered 202.
    pub(super) fn is_accepted(&self, write: &Execution) -> bool {
        write.finish() == Some(Finish::Whole) && matches!(self.plan(write), Action::Write(Commit::Later(_)))
    }

    /// Returns whether a write of unknown outcome has started a series for a key or tag of a page, on its process.
    pub(super) fn starts_series(&self, write: &Execution, page: Page) -> bool {
        let at = write.ended_at();
        self.scheduled(write).iter().filter(|target| target.covers(page)).any(|target| {
            let others = self.writes.iter().filter(|it| it.request != write.request && it.process == write.process);
            let mut doubts: Vec<_> = others
                .filter_map(|other| self.doubted_at(other).filter(|_| self.scheduled(other).contains(target)))
                .collect();
            // Of two in the same millisecond, either may be the first.
            let is_alone = !doubts.contains(&at);
            doubts.push(at);
            is_alone && starts_of_series(doubts).contains(&at)
        })
    }

    /// Returns when the schedules of a process have next invalidated a page, or [`FOREVER`] if it has exited before.
    pub(super) fn next_repeat(&self, process: usize, page: Page, since: Ms) -> Ms {
        let repeats =
            self.invalidations(page).filter(|it| it.process == process && it.repeats == Some(Excuse::LateCommit));
        repeats.filter(|it| it.span.start >= since).map(|it| it.span.end).min().unwrap_or(FOREVER)
    }

    /// Returns the invalidations that a write causes when its handler ends.
    pub(super) fn invalidations_by(&self, write: &Execution) -> Vec<Invalidation> {
        let window = match write.finish() {
            Some(Finish::Whole) if self.is_accepted(write) => self.scenario.settle.max(DEFAULT_WINDOW),
            Some(Finish::Whole) => self.scenario.settle,
            _ => self.window_of_doubt(),
        };
        let invalidation = |targets, window| Invalidation {
            process: write.process,
            span: write.working().end..write.ended_at(),
            targets,
            window,
            repeats: None,
        };

        let mut all = vec![invalidation(self.targets(write), window)];
        // The `purge_all` of an import opens no window.
        if write.page == Page::Import && write.head_at.is_some() && self.has_committed(write) {
            all.push(invalidation(vec![Target::Everything], 0));
        }
        all
    }

    /// Returns all invalidations of the run.
    pub(super) fn find_invalidations(&self) -> Vec<Invalidation> {
        let mut all = Vec::new();
        let mut doubts = BTreeMap::<_, Vec<_>>::new();
        for write in &self.writes {
            all.extend(self.invalidations_by(write));
            if let Some(at) = self.doubted_at(write) {
                for target in self.scheduled(write) {
                    doubts.entry((write.process, target)).or_default().push(at);
                }
            } else if let Some(head) = self.caller(write).head
                && self.scenario.has(WriteExtensions)
            {
                let first = self.invalidations_by(write).swap_remove(0);
                all.push(Invalidation { span: head.at..head.at, repeats: Some(Excuse::OuterCommit), ..first });
            }
        }

        for ((process, target), times) in doubts {
            all.extend(self.schedule(process, times).into_iter().map(|span| Invalidation {
                process,
                span,
                targets: vec![target],
                window: self.window_of_doubt(),
                repeats: Some(Excuse::LateCommit),
            }));
        }
        all
    }

    /// Returns when a process invalidates one key or tag, after writes of unknown outcome at these times.
    fn schedule(&self, process: usize, doubts: Vec<Ms>) -> Vec<Range<Ms>> {
        let time_in = |events: &[(usize, Ms)]| events.iter().find(|(it, _)| *it == process).map(|(_, at)| *at);
        let exit = time_in(&self.with.exits).unwrap_or(FOREVER);
        let mut drain = time_in(&self.with.drains).map_or(FOREVER, |at| self.next_awake(process, at));
        let deploys = self.with.faults.iter().filter(|it| it.feature == Deploy && it.process == Some(process));
        let stopping = deploys.map(|it| it.span.start).min().unwrap_or(FOREVER);

        let starts = starts_of_series(doubts.clone());
        let mut doubts = BTreeSet::from_iter(doubts).into_iter().peekable();
        let Some(mut failed) = doubts.next() else { return Vec::new() };
        let mut sent = failed..failed;
        let mut all = Vec::new();
        while sent.start < exit {
            all.push(sent.clone());

            let (due, is_doubled) = loop {
                let covered = sent.start.saturating_sub(failed);
                let pause = match covered {
                    _ if failed > sent.start && !self.scenario.has(Expire) => GRACE / 2,
                    ..=LATEST_COMMIT => covered.max(FIRST_PAUSE),
                    _ => FOREVER,
                };
                let due = self.next_awake(process, failed.max(sent.start + pause));
                let Some(next) = doubts.next_if(|at| *at <= due.min(drain)) else { break (due, pause == covered) };

                let is_urgent = starts.contains(&next) || next >= stopping;
                failed = next;
                if is_urgent {
                    break (next, false);
                }
            };
            let at = due.min(drain);
            if at == drain {
                drain = FOREVER;
            }

            // An invalidation waits for the reply to the previous one, and the later pauses double that delay.
            let reply = if self.is_cut_off(process, sent.clone()) { BUDGET } else { self.round_trips() };
            let delay = (sent.end - sent.start) * (1 + when(is_doubled, 1));
            let inherited = when(at > failed || at < sent.end + GRACE, delay);
            sent = at..(at + inherited).max(sent.end + reply);
        }
        all
    }

    /// Returns when the outcome of a write has become unknown to the layer.
    fn doubted_at(&self, write: &Execution) -> Option<Ms> {
        let caller = self.caller(write);
        if write.finish() != Some(Finish::Whole) {
            return Some(write.ended_at());
        }
        // Outer middleware may have been committing when the client left.
        let is_untaken = self.scenario.has(WriteExtensions) && caller.head.is_none();
        is_untaken.then(|| self.next_awake(write.process, caller.ended_at()))
    }

    /// The soft purges of `expiring` open only the window of a success.
    fn window_of_doubt(&self) -> Ms {
        self.scenario.settle.max(when(!self.scenario.has(Expire), DEFAULT_WINDOW))
    }

    /// Returns the targets that have a schedule if the outcome of a write is unknown. That of everything replaces that of the URI.
    fn scheduled(&self, write: &Execution) -> Vec<Target> {
        let mut targets = self.targets(write);
        if targets.contains(&Target::Everything) && !self.scenario.has(Expire) {
            targets.retain(|target| !matches!(target, Target::Uri(_)));
        }
        targets
    }

    fn targets(&self, write: &Execution) -> Vec<Target> {
        let names_tags = match write.finish() {
            Some(Finish::Whole) => true,
            // The response to a failed query names no tags.
            Some(Finish::Failed) => {
                self.plan(write) == Action::Write(Commit::ThenStatus500) && self.has_committed(write)
            }
            _ => false,
        };
        ladder::targets(self.scenario, write.page, names_tags)
    }

    fn plan(&self, write: &Execution) -> Action {
        self.visits[self.caller(write).visit].action
    }

    fn has_committed(&self, write: &Execution) -> bool {
        self.with.changes.iter().any(|change| self.with.executions[change.execution].request == write.request)
    }
}
