//! Judges what the clients of a shop saw without a layer, with only `everything()`, and with its rules and tags.
//!
//! All three must show every completed write. Within a documented window, an old page is excused in each variant separately: rules and tags
//! keep pages cached that an unrelated write has removed under `everything()`, so only their variant may still have the old page to serve.

use std::time::Duration;

use super::{
    print,
    run::{History, Seen},
    shop::{Call, Change, Database, Ending, Form, Mount, Prefix, STALE, Shop, Staleness, WORK, Write},
};
use crate::oracle::{Counts, Fault};

/// The cases that a search must have reached. A kind of write counts each read that had to show its change.
pub const PROMISES: [&str; 26] = [
    "hit kept by a rule",
    "hit kept by tags",
    "hit kept by a job",
    "write beside a sibling's rule",
    "rule inside nest, with prefix",
    "rule inside nest, without prefix",
    "rule outside nest, with prefix",
    "rule outside nest, without prefix",
    "target with a trailing slash",
    "tags from another host",
    "page behind an inner clone",
    "page behind a new inner layer",
    "page with a query",
    "rename to a former slug",
    "repeated expiry",
    "202",
    "303",
    "408",
    "504",
    "stream with a length",
    "stream without a length",
    "read during a stream",
    "apply_rules",
    "invalidate_path",
    "purge_tag",
    "excused: expiry",
];

pub fn judge(shop: &Shop, [reference, plain, refined]: &[History; 3], counts: &mut Counts) -> Result<(), Fault> {
    let mut oracle = Oracle { shop, states: shop.states(), writes: shop.writes().collect(), counts };
    let variants = [
        (reference, "wrong without a layer"),
        (plain, "outdated under everything()"),
        (refined, "outdated by a rule or tag"),
    ];
    for (history, kind) in variants {
        history
            .reads
            .iter()
            .try_for_each(|seen| oracle.read(history, seen))
            .map_err(|detail| Fault { kind, detail })?;

        let mut pairs = history.writes.iter().zip(&reference.writes);
        if let Some(((_, received), (_, expected))) = pairs.find(|(own, other)| own.1 != other.1) {
            let detail = format!("a write received {received:?} instead of {expected:?}");
            return Err(Fault { kind: "wrong response", detail });
        }
    }

    refined.reads.iter().zip(&plain.reads).for_each(|(seen, plain)| oracle.count_read(refined, seen, plain));
    Ok(())
}

struct Oracle<'a> {
    shop: &'a Shop,
    states: Vec<Database>,
    writes: Vec<Write>,
    counts: &'a mut Counts,
}

impl Oracle<'_> {
    /// A response shows a state of the database that includes every completed write whose window has passed.
    fn read(&mut self, history: &History, seen: &Seen) -> Result<(), String> {
        let page = |state: usize| self.shop.render(&self.states[state], &seen.read);
        let shown = (0..=seen.committed).rfind(|&state| page(state) == seen.response);
        let detail = |cause| {
            let read = print::read(self.shop, &seen.read);
            format!("in step {}, {read} received {:?}, {cause}", seen.step, seen.response)
        };
        let shown = shown.ok_or_else(|| detail("which was never its page".to_owned()))?;

        // Each write has its own deadline, so a later expiry cannot extend the window of the first one.
        let missed: Vec<_> = (shown..seen.completed).filter(|&write| self.changes(write, seen)).collect();
        for write in missed {
            let Some(excuse) = self.excuse(history, write, seen) else {
                let age = seen.start - history.writes[write].0;
                return Err(detail(format!("{age:?} after write #{write} had made it {:?}", page(write + 1))));
            };
            *self.counts.entry(excuse).or_default() += 1;
        }
        Ok(())
    }

    /// Returns the window of `docs/invalidation.md` in which a read may still miss a completed write.
    fn excuse(&self, history: &History, write: usize, seen: &Seen) -> Option<&'static str> {
        let (name, window) = match self.writes[write].ending {
            Ending::Queued(lag) => ("excused: commit after a 202", Duration::from_millis(2 * lag + 300) + WORK),
            Ending::Status(202) => return None,
            _ if self.shop.staleness == Staleness::Expire => ("excused: expiry", STALE),
            _ => return None,
        };
        (seen.start <= history.writes[write].0 + window).then_some(name)
    }

    fn changes(&self, write: usize, seen: &Seen) -> bool {
        self.shop.render(&self.states[write], &seen.read) != self.shop.render(&self.states[write + 1], &seen.read)
    }

    fn count_read(&mut self, history: &History, seen: &Seen, plain: &Seen) {
        if let Some(Write { ending: Ending::Streamed { commit_ms, .. }, .. }) = self.writes.get(seen.completed) {
            let has_begun = history.writes[seen.completed].0 <= seen.start + Duration::from_millis(*commit_ms) + WORK;
            let is_before_commit = seen.committed == seen.completed;
            self.count("read during a stream", has_begun && is_before_commit && self.changes(seen.completed, seen));
        }

        if let Some(last) = seen.completed.checked_sub(1)
            && seen.is_hit
            && !plain.is_hit
            && !self.changes(last, seen)
        {
            let write = self.writes[last];
            let has_rule = self.shop.rules[write.change.route()].is_some();
            let is_job = matches!(write.ending, Ending::Job(_));
            self.count("hit kept by a rule", has_rule && !write.returns_tags && !is_job);
            self.count("hit kept by tags", write.returns_tags && !has_rule);
            self.count("hit kept by a job", is_job);
        }

        let changes: Vec<_> = (0..seen.completed).filter(|&write| self.changes(write, seen)).collect();
        let mut due = changes.iter().rev().filter(|&&write| self.excuse(history, write, seen).is_none());
        if let Some(&write) = due.next() {
            let has_expired_again = self.shop.staleness == Staleness::Expire && changes.last() != Some(&write);
            self.count("repeated expiry", has_expired_again);
            self.count_change(write, seen);
        }
    }

    /// Counts the properties of the last write that a read had to show.
    fn count_change(&mut self, index: usize, seen: &Seen) {
        let Write { host, change, ending, returns_tags, .. } = self.writes[index];
        let Shop { mount, inner, rules, .. } = *self.shop;
        let rule = rules[change.route()];
        let has_prefix = rule.map(|rule| rule.prefix != Prefix::None);
        let form = rule.map(|rule| rule.form).filter(|_| seen.read.page.route().contains('{'));
        let is_clone = inner.filter(|inner| inner.route == seen.read.page.route()).map(|inner| inner.is_clone);
        let is_job = matches!(ending, Ending::Job(_));
        let is_former_slug = self.states[..index].iter().any(|state| state.slug == self.states[index + 1].slug);

        let cases = [
            ("write beside a sibling's rule", self.shop.has_only_sibling_rule(change) && !returns_tags && !is_job),
            ("rule inside nest, with prefix", mount == Mount::LayerInsideNest && has_prefix == Some(true)),
            ("rule inside nest, without prefix", mount == Mount::LayerInsideNest && has_prefix == Some(false)),
            ("rule outside nest, with prefix", mount == Mount::LayerOutsideNest && has_prefix == Some(true)),
            ("rule outside nest, without prefix", mount == Mount::LayerOutsideNest && has_prefix == Some(false)),
            ("target with a trailing slash", form == Some(Form::TrailingSlash)),
            ("tags from another host", returns_tags && rule.is_none() && host != seen.read.host),
            ("page behind an inner clone", is_clone == Some(true)),
            ("page behind a new inner layer", is_clone == Some(false)),
            ("page with a query", !seen.read.query.is_empty()),
            ("rename to a former slug", matches!(change, Change::Rename(_)) && is_former_slug),
            ("202", matches!(ending, Ending::Status(202) | Ending::Queued(_))),
            ("303", ending == Ending::Status(303)),
            ("408", ending == Ending::Status(408)),
            ("504", ending == Ending::Status(504)),
            ("stream with a length", matches!(ending, Ending::Streamed { has_length: true, .. })),
            ("stream without a length", matches!(ending, Ending::Streamed { has_length: false, .. })),
            ("apply_rules", ending == Ending::Job(Call::ApplyRules)),
            ("invalidate_path", ending == Ending::Job(Call::InvalidatePath)),
            ("purge_tag", ending == Ending::Job(Call::PurgeTag)),
        ];
        for (name, applies) in cases {
            self.count(name, applies);
        }
    }

    fn count(&mut self, name: &'static str, applies: bool) {
        *self.counts.entry(name).or_default() += usize::from(applies);
    }
}
