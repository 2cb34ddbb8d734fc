//! When the writes of a run must have invalidated which pages, according to their outcomes.

use std::{mem::discriminant, ops::Range};

use super::{CATCH_UP, Evidence, Excuse, excuse::when, never_silent::LOST_WRITERS};
use crate::{
    clock::Ms,
    feature::{Feature, Feature::*},
    history::{Execution, Finish},
    ladder::{self, Target},
    log::Line,
    page::Page,
    scenario::UNREPLICATED,
    traffic::{Action, Commit},
};

/// The window that a 202 or a write of unknown outcome opens without `settle`.
const DEFAULT_WINDOW: Ms = 5000;

/// The time for which the stamp of an unknown outcome makes later results provisional.
const DOUBT: Ms = 64_000;

/// The time after which the mark of an open write becomes a stamp.
const OPEN_LEASE: Ms = 5000;

/// One invalidation by one process.
pub(super) struct Invalidation {
    pub process: usize,
    /// The time within which it was sent.
    pub span: Range<Ms>,
    pub targets: Vec<Target>,
    /// The time for which it makes later results provisional, which may be zero.
    pub window: Ms,
    /// The reason for what a write causes beyond its invalidation.
    pub repeats: Option<Excuse>,
}

impl Invalidation {
    pub(super) fn covers(&self, page: Page) -> bool {
        self.targets.iter().any(|target| target.covers(page))
    }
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
        for write in &self.writes {
            all.extend(self.invalidations_by(write));
            let further = |span, targets, window, excuse| Invalidation {
                process: write.process,
                span,
                targets,
                window,
                repeats: Some(excuse),
            };

            if let Some(at) = self.doubted_at(write) {
                let mut targets = self.targets(write);
                targets.extend(self.may_be_widened(write).then_some(Target::Everything));
                all.push(further(at..at + self.round_trips(), targets, DOUBT, Excuse::LateCommit));
            }
            if write.finish() == Some(Finish::Whole) && self.scenario.has(WriteExtensions) {
                let Invalidation { span, targets, window, .. } = self.invalidations_by(write).swap_remove(0);
                let taken = self.next_awake(write.process, self.caller(write).ended_at().max(span.end));
                let open = span.start..taken + 2 * self.round_trips();
                all.extend(
                    self.silence(write, &open).map(|open| further(open, targets.clone(), DOUBT, Excuse::OuterCommit)),
                );
                all.push(further(open, targets, window, Excuse::OuterCommit));
            }
        }
        all
    }

    /// Returns the time for which a write can stay open, if a fault keeps its replica from closing it.
    fn silence(&self, write: &Execution, open: &Range<Ms>) -> Option<Range<Ms>> {
        let outages = self.outages(write.process, open.clone()).map(|fault| fault.span.end + CATCH_UP);
        let losses = self.faults(Feature::loses_data, open.start..open.end + UNREPLICATED, 0).map(|it| it.span.end);
        let stops =
            self.faults(Feature::stops_a_replica, open.clone(), 0).filter(|it| it.process == Some(write.process));
        let last_mark = outages.chain(losses).chain(stops.map(|_| open.end)).max()?;
        Some(open.start..last_mark.max(open.end) + OPEN_LEASE)
    }

    /// Returns whether a failure may reach everything, because its replica has not yet seen that the route returns no `PurgeTags`.
    fn may_be_widened(&self, write: &Execution) -> bool {
        let is_earlier_success = |other: &&Execution| {
            (other.process, discriminant(&other.page)) == (write.process, discriminant(&write.page))
                && other.finish() == Some(Finish::Whole)
                && other.ended_at() < write.ended_at()
        };
        ladder::reaches_everything(self.scenario) && !self.writes.iter().any(is_earlier_success)
    }

    /// Returns when the outcome of a write has become unknown to the layer.
    pub(super) fn doubted_at(&self, write: &Execution) -> Option<Ms> {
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
