//! The advice of shadow mode, and when it is logged.

use std::{collections::BTreeSet, mem, time::Duration};

use tokio::time::Instant;

use crate::monitor::log;

/// The time for which advice must stay the same before it is given. Early evidence wavers.
const STEADY: Duration = Duration::from_secs(4);

/// The least time between two messages with rules, and before one that has nothing to paste.
const INTERVAL: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, Default)]
pub(super) struct Suggestion {
    pub(super) needs_everything: bool,
    /// Calls of `Invalidation::route`.
    pub(super) rules: Vec<String>,
    /// What must be done before the rules are safe.
    pub(super) conditions: Vec<String>,
    /// The evidence for the rules.
    pub(super) notes: Vec<String>,
    /// Why frequent writes have no rule.
    pub(super) open: Vec<String>,
    pub(super) comparisons: u64,
    /// Without it, responses would be outdated or hits would be lost.
    pub(super) is_urgent: bool,
    /// Evidence that may overturn its rules is about to arrive.
    pub(super) is_premature: bool,
    /// Routes, each with a write that has preceded its changes only by chance.
    pub(super) cleared: BTreeSet<(String, String)>,
}

impl Suggestion {
    /// Returns the calls to add to an `Invalidation`.
    pub(super) fn code(&self) -> Vec<String> {
        self.needs_everything.then(|| ".everything()".into()).into_iter().chain(self.rules.iter().cloned()).collect()
    }

    pub(super) fn explanation(&self) -> Vec<String> {
        let scope = "a list covers only the pages that shadow mode saw, so check it against the handler, and set `.verify(0.01)` on the \
                     layer together with these rules";
        let rare = "a rare write needs no rule beside `everything()`";
        let general = [(!self.rules.is_empty()).then_some(scope), (!self.code().is_empty()).then_some(rare)];
        general.into_iter().flatten().map(str::to_owned).chain(self.notes.iter().cloned()).collect()
    }

    fn gist(&self) -> (Vec<String>, &[String]) {
        (self.code(), &self.conditions)
    }
}

#[derive(Debug, Default)]
pub(super) struct Suggestions {
    pub(super) latest: Suggestion,
    changed: Option<Instant>,
    /// The last one that was steady.
    pub(super) given: Suggestion,
    rules_logged: Option<Instant>,
    /// The open questions in the log, and the time at which they were last compared with the current ones.
    open: Option<(Vec<String>, Instant)>,
}

impl Suggestions {
    pub(super) fn update(&mut self, layer: &str, new: Suggestion) {
        let now = Instant::now();
        if new.gist() != self.latest.gist() {
            self.changed = None;
        }
        let steady_for = now - *self.changed.get_or_insert(now);
        self.latest = new.clone();

        let (open, compared) = self.open.get_or_insert((Vec::new(), now));
        if now - *compared >= 2 * INTERVAL {
            *compared = now;
            if mem::replace(open, new.open.clone()) != new.open && !open.is_empty() {
                log!(
                    INFO,
                    "shadow mode of {layer:?}: {}; that usually needs more traffic, but if such a route has a clock, give it a clone with `Mode::Off`",
                    open.join("; ")
                );
            }
        }

        if new.gist() != self.given.gist() {
            let has_new_code = new.code() != self.given.code();
            let is_early = new.is_premature || self.rules_logged.is_some_and(|logged| now - logged < INTERVAL);
            if is_early || steady_for < if has_new_code { STEADY } else { INTERVAL } {
                return;
            }
            self.rules_logged = (!new.rules.is_empty()).then_some(now);
            self.log(layer, &new);
        }
        self.given = new;
    }

    fn log(&self, layer: &str, new: &Suggestion) {
        let code = new.code().concat();
        let replaces = !self.given.rules.iter().all(|rule| new.rules.contains(rule));
        if replaces {
            log!(
                WARN,
                "shadow mode of {layer:?} has new evidence, and withdraws the rules that it has suggested so far"
            );
        }
        for condition in new.conditions.iter().filter(|condition| !self.given.conditions.contains(condition)) {
            log!(WARN, "shadow mode of {layer:?}, before you add any rule: {condition}");
        }

        if !code.is_empty() && code != self.given.code().concat() {
            let advice = format!("shadow mode of {layer:?} suggests adding to the layer's `Invalidation`: `{code}`");
            match new.is_urgent {
                true => log!(WARN, "{advice}; {}", new.explanation().join("; ")),
                false => log!(INFO, "{advice}; {}", new.explanation().join("; ")),
            }
        }
    }
}
