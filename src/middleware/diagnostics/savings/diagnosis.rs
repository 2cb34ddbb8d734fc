//! Finds the main reason why the sampled reads have reached the handler, and its remedy.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use http::HeaderName;

use super::{
    sample::{Fate, Input, Sample},
    writes::{MIN_WRITES, Reach, WriteCount, WriteCounts},
};
use crate::middleware::{
    diagnostics::inspection::{NO_PERMISSION_CHECK, PARTITION_CALLS},
    outcome::BypassReason,
    request::{header_kind::is_identity, identity::cookies::is_analytics},
};

/// The number of equal responses after which an input may be ignored.
const MIN_COMPARISONS: usize = 10;

/// The number of responses that were computed again within their lifetime, from which writes are a cause.
const MIN_REFILLS: usize = 3;

/// The most names in a list.
const MAX_LISTED: usize = 5;

pub(super) struct Cause {
    /// The number of samples that it explains.
    samples: usize,
    /// A cause is logged once for each kind and subject.
    pub(super) kind: &'static str,
    pub(super) subject: String,
    pub(super) text: String,
}

pub(super) fn main_cause(samples: &[Sample], writes: &WriteCounts) -> Option<Cause> {
    // The last of equal causes wins. A unique key would miss without any write too.
    let causes = [by_writes(samples, writes), by_response(samples), by_bypass(samples), by_key(samples)];
    causes.into_iter().flatten().max_by_key(|cause| cause.samples).filter(|cause| cause.samples * 3 >= samples.len())
}

fn by_writes(samples: &[Sample], writes: &WriteCounts) -> Option<Cause> {
    let misses: Vec<_> = samples.iter().filter(|sample| sample.is_miss()).collect();
    let mut expiries = BTreeMap::new();
    let refills = misses.iter().filter(|miss| {
        miss.stored.and_then(|(key, expiry)| expiries.insert(key, expiry)).is_some_and(|expiry| miss.at < expiry)
    });
    let refills = refills.count();
    if refills < MIN_REFILLS {
        return None;
    }

    let is_read = |write: &WriteCount| misses.iter().any(|miss| write.route.split(' ').nth(1) == Some(&miss.route));
    let (reach, routes) = [Reach::Everything, Reach::Targets, Reach::OwnUri].into_iter().find_map(|reach| {
        let is_cause = |write: &&WriteCount| write.reach == reach && (reach != Reach::OwnUri || is_read(write));
        let routes: Vec<_> = writes.routes.iter().filter(is_cause).take(MAX_LISTED).collect();
        let total = routes.iter().fold(0_u64, |total, write| total.saturating_add(write.count));
        (total >= MIN_WRITES).then_some((reach, routes))
    })?;

    let counts: Vec<_> = routes.iter().map(|write| format!("{:?} ({})", write.route, write.count)).collect();
    let (effect, remedy) = match reach {
        Reach::Everything if are_calls(&misses) => (
            "empty the cache through `writes`",
            "let each frequent write return `PurgeTags`, or give it a `rule` that lists the methods which it changes; if one of \
             these methods only reads, take it out of `writes`",
        ),
        Reach::Targets | Reach::OwnUri if are_calls(&misses) => (
            "invalidate replies before they are read again",
            "narrow their rules or tags, or set `expiring` with `stale_while_revalidate` if replies may lag briefly",
        ),
        Reach::Everything => (
            "empty the cache through `everything()`",
            "give each frequent write a rule with `Invalidation::route` that lists the routes which it changes, or none if it only \
             counts or searches; a logout changes every route that is cached per user; `verify` checks such rules",
        ),
        Reach::Targets | Reach::OwnUri => (
            "invalidate responses before they are read again",
            "narrow their rules or tags, or use `Invalidation::expiring` with `stale_while_revalidate` if responses may lag briefly",
        ),
    };
    let text = format!("writes {effect}: {} in {} s on one replica; {remedy}", counts.join(", "), writes.seconds);
    // A narrow write does not explain the misses of other pages, such as a crawler's.
    let samples = if reach == Reach::Everything { misses.len() } else { refills };
    Some(Cause { samples, kind: "wasteful writes", subject: effect.into(), text })
}

fn by_response(samples: &[Sample]) -> Option<Cause> {
    let mut by_reason = BTreeMap::<_, Vec<_>>::new();
    for sample in samples.iter().filter(|sample| sample.stored.is_none()) {
        if let Some(Fate::Executed(reason)) = &sample.fate {
            by_reason.entry(reason).or_default().push(sample);
        }
    }

    let (reason, unstored) = by_reason.into_iter().max_by_key(|(_, unstored)| unstored.len())?;
    let text = format!("the responses of {} {reason}", listed_routes(&unstored));
    Some(Cause { samples: unstored.len(), kind: "unstored", subject: reason.clone(), text })
}

fn by_bypass(samples: &[Sample]) -> Option<Cause> {
    let with_reason = |reasons: [BypassReason; 2]| -> Vec<_> {
        samples
            .iter()
            .filter(|sample| reasons.iter().any(|reason| sample.fate == Some(Fate::Bypassed(*reason))))
            .collect()
    };
    let bypasses = with_reason([BypassReason::Identity, BypassReason::Override]);
    let directives = with_reason([BypassReason::NoStore, BypassReason::Directive]);
    if directives.len() > bypasses.len() {
        let text =
            "requests bypass it with their header \"cache-control\": remove that header outside the layer".to_owned();
        return Some(Cause { samples: directives.len(), kind: "directive", subject: String::new(), text });
    }

    let inputs = common_inputs(&bypasses, |input, _| !input.is_in_key());
    let remedy = offer(samples, &inputs).unwrap_or_else(|| {
        let setting = match are_calls(&bypasses) {
            true => PARTITION_CALLS,
            false => {
                "give the routes that anybody may read a clone with an `Identity` that says so, or cache for each verified user \
                 with `Identity::partition_by`"
            }
        };
        format!(
            "{setting}; {NO_PERMISSION_CHECK}; shadow mode compares the responses, but cannot see a check that every client passes"
        )
    });
    let text = format!("requests for {} bypass it with {}: {remedy}", listed_routes(&bypasses), described(&inputs));
    inputs.first().map(|_| Cause { samples: bypasses.len(), kind: "bypass", subject: String::new(), text })
}

fn by_key(samples: &[Sample]) -> Option<Cause> {
    let misses: Vec<_> = samples.iter().filter(|sample| sample.is_miss()).collect();
    let inputs = common_inputs(&misses, |input, values| {
        // A proxy's copy of the path differs only where the key differs anyway.
        let paths: BTreeSet<_> = values.iter().map(|(path, _)| path).collect();
        let distinct: BTreeSet<_> = values.iter().map(|(_, value)| value).collect();
        input.is_in_key() && distinct.len() * 10 >= values.len() * 9 && distinct.len() > paths.len()
    });
    let subject = inputs.first()?.name().to_owned();

    let unique: Vec<_> = misses.into_iter().filter(|miss| has_any(miss, &inputs)).collect();
    let remedy = offer(samples, &inputs).unwrap_or_else(|| {
        "responses may depend on it, so let clients send fewer distinct values, or skip the cache with `RequestKey::bypass`, \
         which keeps `max_executions` only with `limit_bypassed`"
            .into()
    });
    let text = format!(
        "nearly each request for {} has a new key through {}: {remedy}",
        listed_routes(&unique),
        described(&inputs)
    );
    Some(Cause { samples: unique.len(), kind: "unique keys", subject, text })
}

/// Returns whether most of the samples are gRPC calls.
fn are_calls(samples: &[&Sample]) -> bool {
    samples.iter().filter(|sample| sample.is_grpc).count() * 2 > samples.len()
}

/// Returns the inputs that a quarter of the samples have, and that are `wanted` for their paths and values.
fn common_inputs<'a>(samples: &[&'a Sample], wanted: impl Fn(&Input, &[(u64, u64)]) -> bool) -> Vec<&'a Input> {
    let mut values = BTreeMap::<_, Vec<_>>::new();
    for sample in samples {
        for (input, value) in &sample.inputs {
            values.entry(input).or_default().push((sample.path, *value));
        }
    }
    values.retain(|input, values| values.len() * 4 >= samples.len() && wanted(input, values));

    let mut inputs: Vec<_> = values.keys().copied().collect();
    inputs.sort_by_key(|input| Reverse(values[input].len()));
    inputs.truncate(MAX_LISTED);
    inputs
}

fn has_any(sample: &Sample, inputs: &[&Input]) -> bool {
    sample.inputs.iter().any(|(input, _)| inputs.contains(&input))
}

/// The comparisons of a route's responses to requests that differ only in certain inputs.
#[derive(Default)]
pub(super) struct Comparisons {
    equal: usize,
    pub(super) different: usize,
}

pub(super) fn compare(samples: &[Sample], is_varied: impl Fn(&Input) -> bool) -> BTreeMap<&str, Comparisons> {
    let mut routes = BTreeMap::<_, Comparisons>::new();
    let mut last = BTreeMap::new();
    for sample in samples.iter().filter(|sample| sample.digest.is_some()) {
        let (varied, fixed): (Vec<_>, Vec<_>) = sample.inputs.iter().partition(|(input, _)| is_varied(input));
        let before = last.insert((sample.path, fixed), (varied.clone(), sample.digest));
        let Some((_, digest)) = before.filter(|(other, _)| *other != varied) else { continue };

        let route = routes.entry(&*sample.route).or_default();
        route.equal += usize::from(digest == sample.digest);
        route.different += usize::from(digest != sample.digest);
    }
    routes
}

/// Returns the setting that ignores these inputs, if no response has depended on them, on any route that receives them.
fn offer(samples: &[Sample], inputs: &[&Input]) -> Option<String> {
    let comparisons = compare(samples, |input| inputs.contains(&input));
    let affected: Vec<_> = samples.iter().filter(|sample| has_any(sample, inputs)).collect();

    let is_proven = |route: &Comparisons| route.different == 0;
    let equal: usize = comparisons.values().map(|route| route.equal).sum();
    if equal < MIN_COMPARISONS || !affected.iter().all(|sample| comparisons.get(&*sample.route).is_some_and(is_proven))
    {
        return None;
    }

    let setting = |input: &&Input| match input {
        // In these settings, a `*` would match other names too.
        _ if input.name().is_empty() || input.name().ends_with('*') => None,
        Input::Parameter(name) if may_be_credential(name) => None,
        Input::Parameter(name) => Some(format!("`RequestKey::ignore_query([{name:?}])`")),
        Input::Forwarded(name) => Some(format!("`RequestKey::ignore_forwarded([{name:?}])`")),
        Input::Cookie(name) if is_analytics(name) => Some(format!("`Identity::ignore_cookies([{name:?}])`")),
        // No sample can clear a credential: few sessions may be signed in, and all authorized users may receive the same response.
        Input::Cookie(_) | Input::Header(_) => None,
    };
    let settings = inputs.iter().map(setting).collect::<Option<Vec<_>>>()?.join(" and ");
    Some(format!(
        "their responses did not depend on it in {equal} comparisons, so set {settings} on a clone for these routes, together with \
         `verify`; {NO_PERMISSION_CHECK}"
    ))
}

/// Returns whether a query parameter may grant access, as in a signed link.
fn may_be_credential(parameter: &str) -> bool {
    HeaderName::try_from(parameter).is_ok_and(|name| {
        is_identity(&name) || matches!(name.as_str(), "code" | "expires" | "hmac" | "sid" | "sig" | "ticket")
    })
}

fn described(inputs: &[&Input]) -> String {
    let describe = |input: &&Input| match input {
        Input::Parameter(name) if name.is_empty() => "a query parameter without a name".into(),
        Input::Parameter(name) => format!("the query parameter {name:?}"),
        Input::Cookie(name) => format!("the cookie {name:?}"),
        Input::Forwarded(name) | Input::Header(name) => format!("the header {name:?}"),
    };
    inputs.iter().map(describe).collect::<Vec<_>>().join(" and ")
}

/// Returns the most frequent routes of these samples.
fn listed_routes(samples: &[&Sample]) -> String {
    let mut counts = BTreeMap::<_, usize>::new();
    for sample in samples {
        *counts.entry(&sample.route).or_default() += 1;
    }

    let mut routes: Vec<_> = counts.keys().collect();
    routes.sort_by_key(|route| Reverse(counts[*route]));
    routes.iter().take(MAX_LISTED).map(|route| format!("{route:?}")).collect::<Vec<_>>().join(", ")
}
