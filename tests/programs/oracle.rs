//! Judges a history by the same router without layers, and by two laws: the innermost layer decides a read, and a setting on one route
//! never weakens another. It sees only what clients, middleware and handlers saw.
//!
//! Each excuse is an exception in `docs/guarantees.md`. None applies to a wrong response or to skipped middleware.

use std::collections::BTreeMap;

use crate::{
    meaning::{Meaning, changes, layers, page, passed, varies},
    program::{Call, Limit, Method, Program},
    run::{History, Reference, Seen},
    site::{Execution, WORK},
};

/// How often each promise was checked, and each excuse was used.
pub type Counts = BTreeMap<&'static str, usize>;

/// The promises that a search must have reached.
pub const PROMISES: [&str; 8] = [
    "hit",
    "hit below another layer",
    "hit from the other replica",
    "coalesced",
    "not shared",
    "middleware between layers",
    "changed by a write",
    "not queued",
];

pub struct Fault {
    pub kind: &'static str,
    pub detail: String,
}

pub struct Oracle<'a> {
    pub program: &'a Program,
    pub history: &'a History,
    pub counts: &'a mut Counts,
}

pub fn ensure(holds: bool, kind: &'static str, seen: &Seen, detail: impl FnOnce() -> String) -> Result<(), Fault> {
    if holds { Ok(()) } else { Err(Fault { kind, detail: format!("#{} {}", seen.number, detail()) }) }
}

impl Oracle<'_> {
    /// Returns the worst kind of fault first.
    pub fn judge(&mut self, references: &[Reference]) -> Result<(), Fault> {
        let History { requests, executions, .. } = self.history;
        requests.iter().zip(references).try_for_each(|(seen, reference)| self.response(seen, reference))?;
        requests.iter().zip(references).try_for_each(|(seen, reference)| self.middleware(seen, &reference.before))?;

        for seen in requests {
            let Some(source) = seen.execution.map(|index| &executions[index]) else { continue };
            let layer = Meaning::innermost(self.program, &seen.call);
            self.sharing(seen, source, &layer)?;
            self.hit(seen, source, &layer)?;
            self.waiting(seen, &layer)?;
            self.limit(seen, source, &layer)?;
        }
        Ok(())
    }

    fn response(&mut self, seen: &Seen, Reference { before, after, write }: &Reference) -> Result<(), Fault> {
        let is_acknowledged = write.is_some_and(|write| self.history.requests[write].end < seen.start);
        self.count("changed by a write", is_acknowledged && before.response != after.response);

        let is_right = seen.response == after.response || (seen.response == before.response && !is_acknowledged);
        ensure(is_right, "wrong response", seen, || {
            format!("received `{}` instead of `{}`", seen.response, after.response)
        })
    }

    /// All middleware in front of the innermost layer runs, and none runs twice.
    fn middleware(&mut self, seen: &Seen, reference: &Seen) -> Result<(), Fault> {
        let passed = passed(self.program, &seen.call);
        let innermost = passed.iter().rposition(|middleware| middleware.as_layer().is_some()).unwrap_or_default();
        let required = passed[..innermost].iter().filter(|middleware| middleware.as_layer().is_none()).count();
        self.count("middleware between layers", required > 0 && passed[0].as_layer().is_some());

        let detail = || format!("passed the middleware {:?} instead of {:?}", seen.trace, reference.trace);
        ensure(seen.trace.len() >= required, "skipped middleware", seen, detail)?;
        ensure(reference.trace.starts_with(&seen.trace), "repeated middleware", seen, detail)
    }

    /// A response is shared only if the innermost layer shares it, and only for that layer's lifetimes.
    fn sharing(&mut self, seen: &Seen, source: &Execution, layer: &Meaning) -> Result<(), Fault> {
        let age = seen.start.saturating_duration_since(source.start + WORK);
        let may_share = layer.shares(&seen.call) && layer.shares(&source.call) && age <= layer.ttl + layer.stale;
        self.count("not shared", !layer.shares(&seen.call));

        let detail = || format!("received the response to #{}, at an age of {age:?}", source.request);
        ensure(may_share || source.request == seen.number, "shared against the settings", seen, detail)
    }

    /// No request runs the handler while its page is fresh or in flight.
    fn hit(&mut self, seen: &Seen, source: &Execution, layer: &Meaning) -> Result<(), Fault> {
        if !layer.shares(&seen.call) {
            return Ok(());
        }
        if source.request != seen.number {
            let is_hit = source.start + WORK < seen.start;
            self.count(if is_hit { "hit" } else { "coalesced" }, true);
            self.count("hit below another layer", is_hit && layers(self.program, &seen.call).len() > 1);
            self.count("hit from the other replica", is_hit && source.call.replica != seen.call.replica);
            return Ok(());
        }

        let earlier = &self.history.executions[..seen.execution.unwrap()];
        let usable: Vec<_> = earlier.iter().filter(|earlier| self.could_serve(earlier, seen, source, layer)).collect();
        let Some(last) = usable.last() else { return Ok(()) };

        // Both excuses allow a page a second key, and so a second execution, but no third.
        let is_second = usable.iter().filter(|earlier| source.start < earlier.start + WORK + layer.ttl).count() <= 1;
        let before = || {
            self.history.requests.iter().filter(|other| {
                other.start <= source.start
                    && other.call.resource == seen.call.resource
                    && other.call.method != Method::Put
            })
        };
        let has_other_variant =
            varies(self.program, &seen.call) && before().any(|other| other.call.language != seen.call.language);
        let is_nested = layers(self.program, &seen.call)
            .iter()
            .filter(|other| Meaning::of(self.program, other).name == layer.name)
            .count()
            > 1;
        let has_outer_response = is_nested && before().any(|other| other.execution.is_none());

        let is_excused = is_second
            && (self.count("excused: variant under two keys", has_other_variant)
                || self.count("excused: the inner layer uses a second key", has_outer_response));
        ensure(is_excused, "missed hit", seen, || format!("ran the handler again after #{}", last.request))
    }

    /// Returns whether the response of an earlier execution was in flight or cached when a request started its `own`.
    fn could_serve(&self, earlier: &Execution, seen: &Seen, own: &Execution, layer: &Meaning) -> bool {
        let stored = earlier.start + WORK;
        // A `HEAD` uses a fresh response, but neither leads nor joins a flight.
        let is_in_time = match (earlier.call.method, seen.call.method) {
            (Method::Head, _) => false,
            (_, Method::Head) => stored < seen.start && own.start < stored + layer.ttl,
            _ => own.start < stored + layer.ttl + layer.stale,
        };

        let since = self.history.requests[earlier.request].start;
        let mut between = self.history.requests.iter().filter(|other| other.end >= since && other.start <= own.start);
        is_in_time
            && earlier.call.resource == seen.call.resource
            && page(self.program, &earlier.call) == page(self.program, &seen.call)
            && !between.any(|other| self.is_write(other) && changes(self.program, &other.call, &seen.call))
    }

    /// A request is not queued while the limit of its innermost layer has room for all concurrent requests.
    fn waiting(&mut self, seen: &Seen, layer: &Meaning) -> Result<(), Fault> {
        // A background refresh outlives its request.
        let concurrent: Vec<_> = self
            .history
            .requests
            .iter()
            .filter(|other| other.start <= seen.end && seen.start <= other.end + WORK)
            .collect();
        let may_queue = |layer: &Meaning| {
            layer.limit.is_some_and(|(Limit::Plain(limit) | Limit::Named(limit))| concurrent.len() > limit)
        };
        if may_queue(layer) {
            return Ok(());
        }
        self.count("not queued", concurrent.len() > 1);

        // The flight that it joins may be invalidated, or turn out to be another variant.
        let flights = 1
            + u32::from(concurrent.iter().any(|other| self.is_write(other)))
            + u32::from(varies(self.program, &seen.call));
        let latency = seen.end - seen.start;
        let allowed = WORK * flights + WORK / 2;
        if latency < allowed {
            return Ok(());
        }

        // An outer layer learns of an inner one by sending a request on. Until then, it takes permits and joins flights.
        let is_same = |other: &Seen| Call { delay_ms: seen.call.delay_ms, ..other.call } == seen.call;
        let is_first = !self
            .history
            .requests
            .iter()
            .any(|other| other.end < seen.start && is_same(other) && self.history.is_same_process(other, seen));
        let is_limited =
            layers(self.program, &seen.call).iter().any(|outer| may_queue(&Meaning::of(self.program, outer)));
        let may_have_joined = layers(self.program, &seen.call).len() > 1
            && latency < allowed + WORK
            && concurrent.iter().any(|other| other.call.resource == seen.call.resource && other.number != seen.number);

        let is_excused = is_first
            && (self.count("excused: first request at an outer limit", is_limited)
                || self.count("excused: first request in an inner flight", may_have_joined));
        ensure(is_excused, "needless wait", seen, || format!("took {latency:?}"))
    }

    /// The misses of all layers with a named limit stay within it.
    fn limit(&self, seen: &Seen, source: &Execution, layer: &Meaning) -> Result<(), Fault> {
        let Some(Limit::Named(limit)) = layer.limit else { return Ok(()) };
        let running =
            self.history.executions.iter().filter(|other| (other.start..other.start + WORK).contains(&source.start));
        let needs_permit = |Execution { call, .. }: &&Execution| {
            let other = Meaning::innermost(self.program, call);
            other.limit == layer.limit && other.shares(call) && call.method != Method::Head
        };
        let misses = running.filter(needs_permit).count();
        ensure(misses <= limit, "exceeded limit", seen, || format!("was one of {misses} concurrent misses"))
    }

    /// A search that middleware answers in front of `body_key` is a write like any other `POST`.
    fn is_write(&self, seen: &Seen) -> bool {
        seen.status < 400
            && match seen.call.method {
                Method::Get | Method::Head => false,
                Method::Search(_) => layers(self.program, &seen.call).last().is_some_and(|layer| !layer.body_key),
                Method::Put => true,
            }
    }

    fn count(&mut self, name: &'static str, applies: bool) -> bool {
        *self.counts.entry(name).or_default() += usize::from(applies);
        applies
    }
}
