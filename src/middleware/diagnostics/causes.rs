//! Collects everything that keeps the requests of a route from sharing a response, so that one line of the log leads to the cure.
//!
//! One cause hides others: requests that bypass because of a cookie would next differ in their language. So each request is searched for
//! all of them when it reaches the handler. The line waits for its response, by which time the rest of its burst has been searched too.

use std::{ptr, sync::Mutex};

use http::{HeaderName, header::COOKIE, request::Parts};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    advice::{Cause, advise},
    inspection::{InspectedLayer, Inspections, MAX_NAME},
};
use crate::{
    bounded::Table,
    engine::Recent,
    middleware::{
        outcome::BypassReason,
        request::{
            classify::lines_with_reason,
            header_kind::{is_forwarding, is_fragment_header},
            key::KeyInputs,
            nesting::Receipt,
            route_name::route_name,
        },
    },
    monitor::log_due,
    sync::lock,
};

/// A URI counts as split once its requests have had this many combinations of headers. A proxy's headers split it with two.
const SPLITTING_KEYS: usize = 4;

/// The most headers of one request that are compared, and the most causes in one line. Clients can invent any number.
const MAX_HEADERS: usize = 32;

/// After a line, further causes of its route wait for three times as many requests as it has had, but for no more than this.
const MAX_PAUSE: u64 = 256;

/// The address of a layer's position. Clones share this state, and one may bypass a request that another shares.
type LayerId = usize;

#[derive(Default)]
pub(super) struct Causes {
    /// An inspection derives a key, which costs several times as much as the rest of a bypass.
    bypasses: Inspections<251>,
    misses: Inspections,
    uris: Recent<(LayerId, u64), Combinations, 512>,
    /// Clients can invent the routes that the application has not declared, so those share the row `None`.
    routes: Mutex<Table<(LayerId, Option<String>), Findings, 4096>>,
}

/// The keyed headers of the requests for one URI, each with a hash of its value.
#[derive(Default)]
struct Combinations(Vec<Vec<(String, u64)>>);

#[derive(Default)]
struct Findings {
    causes: Table<Cause, (), MAX_HEADERS>,
    /// A request has bypassed for a reason that correct setups do not have.
    is_warning: bool,
    has_news: bool,
    requests: u64,
    /// The number of requests at which the next line is due.
    due_at: u64,
}

/// A request whose route may need a line.
pub(super) struct Suspect {
    route: String,
    is_declared: bool,
    receipt: Receipt,
}

impl Causes {
    /// Notes the causes in a request that is about to reach the handler. `bypass` is `None` if it leads a flight.
    pub(super) fn inspect(
        &self,
        layer: InspectedLayer<'_>,
        head: &mut Parts,
        bypass: Option<BypassReason>,
    ) -> Option<Box<Suspect>> {
        let suspect = self.collect(layer, head, bypass, &[])?;
        Some(Box::new(Suspect { receipt: Receipt::attach(&mut head.extensions), ..suspect }))
    }

    /// Names the causes in the head of a gRPC call that bypasses. `metadata` is part of its key.
    pub(super) fn inspect_call(
        &self,
        layer: InspectedLayer<'_>,
        head: &Parts,
        reason: BypassReason,
        metadata: &[HeaderName],
    ) {
        if let Some(suspect) = self.collect(layer, head, Some(reason), metadata) {
            self.report(layer, &suspect);
        }
    }

    fn collect(
        &self,
        layer: InspectedLayer<'_>,
        head: &Parts,
        bypass: Option<BypassReason>,
        metadata: &[HeaderName],
    ) -> Option<Suspect> {
        use BypassReason::{Extension, Identity, Override, UniqueHeader};

        let weight = match bypass {
            None => self.misses.weight()?,
            Some(Identity | Override | Extension | UniqueHeader) => self.bypasses.weight()?,
            Some(_) => return None,
        };
        if layer.position.is_route_passed_on(head) {
            return None;
        }

        let config = layer.config;
        let key = config.keys.inputs(head, &config.identity)?;
        let mut causes = if bypass.is_some() { causes_of_bypass(layer, head, &key, metadata) } else { Vec::new() };
        causes.extend(self.splitting_headers(layer, key).into_iter().map(Cause::Differs));
        if causes.is_empty() {
            return None;
        }

        let (route, is_declared) = route_name(head, config.semantics);
        let suspect = Suspect { route: route.into(), is_declared, receipt: Receipt::default() };
        lock(&self.routes).row(suspect.row(layer))?.add(
            weight,
            causes,
            matches!(bypass, Some(Extension | UniqueHeader)),
        );
        Some(suspect)
    }

    /// Returns the headers in which the requests for a URI have differed, if they are enough to split it.
    fn splitting_headers(&self, layer: InspectedLayer<'_>, key: KeyInputs) -> Vec<String> {
        let mut headers = key.by_default;
        // Requests for a fragment are meant to have their own key.
        headers.retain(|(name, _)| name.len() <= MAX_NAME && !is_fragment_header(name));
        headers.truncate(MAX_HEADERS);

        let uri = (id(layer), xxh3_64(key.uri.canonical()));
        let mut uris = self.uris.lock();
        let mut combinations = uris.remove(&uri).map(|(_, known)| known).unwrap_or_default();
        let splitting = combinations.add(headers);
        uris.insert(uri, combinations);
        splitting
    }

    /// Writes the line for the route of a request that has its response, unless an inner layer has taken the request over.
    ///
    /// That layer may well share it. Following the advice here would then gain nothing, and change other routes.
    pub(super) fn report(&self, layer: InspectedLayer<'_>, suspect: &Suspect) {
        if suspect.receipt.has_reached_inner_layer() {
            return;
        }
        let Some((causes, is_warning)) = lock(&self.routes).row(suspect.row(layer)).and_then(Findings::take_news)
        else {
            return;
        };

        // A cookie or a language may be what a correct route depends on, so those alone are no warning.
        let line = advise(layer, &suspect.route, &causes);
        if is_warning {
            log_due!(WARN ONCE, layer.warnings, "unknown", &line; "{line}");
        } else {
            log_due!(INFO ONCE, layer.warnings, "unshared", &line; "{line}");
        }
    }
}

impl Suspect {
    fn row(&self, layer: InspectedLayer<'_>) -> (LayerId, Option<String>) {
        (id(layer), self.is_declared.then(|| self.route.clone()))
    }
}

impl Combinations {
    /// Adds the headers of a request, and returns those that split the URI.
    fn add(&mut self, headers: Vec<(String, u64)>) -> Vec<String> {
        if !self.0.contains(&headers) {
            self.0.truncate(SPLITTING_KEYS - 1);
            self.0.push(headers);
        }

        let is_in_all = |header: &&(String, u64)| self.0.iter().all(|other| other.contains(header));
        let differing: Vec<_> = self.0.iter().flatten().filter(|header| !is_in_all(header)).collect();
        let has_two_values =
            |(name, hash): &&(String, u64)| differing.iter().any(|other| other.0 == *name && other.1 != *hash);
        let is_forwarded = |(name, _): &&(String, u64)| name.parse().is_ok_and(|name| is_forwarding(&name));
        let is_split =
            self.0.len() == SPLITTING_KEYS || differing.iter().any(|it| has_two_values(it) && is_forwarded(it));
        if is_split { differing.into_iter().map(|(name, _)| name.clone()).collect() } else { Vec::new() }
    }
}

impl Findings {
    /// Adds the causes of a request that stands for `weight` requests.
    fn add(&mut self, weight: u64, causes: Vec<Cause>, is_warning: bool) {
        self.requests += weight;
        self.has_news |= is_warning && !self.is_warning;
        self.is_warning |= is_warning;
        for cause in causes {
            self.has_news |= self.causes.replace(cause, ()).is_none();
        }
    }

    /// Returns all causes and whether they are a warning, if a line is due.
    fn take_news(&mut self) -> Option<(Vec<Cause>, bool)> {
        if !self.has_news || self.requests < self.due_at {
            return None;
        }
        self.has_news = false;
        self.due_at = self.requests + (3 * self.requests).min(MAX_PAUSE);
        Some((self.causes.keys().cloned().collect(), self.is_warning))
    }
}

fn id(layer: InspectedLayer<'_>) -> LayerId {
    ptr::from_ref(layer.position).addr()
}

/// Returns each cookie, header and extension that would make a request bypass on its own.
fn causes_of_bypass(layer: InspectedLayer<'_>, head: &Parts, key: &KeyInputs, metadata: &[HeaderName]) -> Vec<Cause> {
    let config = layer.config;
    let identity = &config.identity;
    let has_partition = identity.partition(head).is_some();
    let mut causes = Vec::new();

    for (name, line, reason) in lines_with_reason(head, identity).filter(|(name, ..)| name.as_str().len() <= MAX_NAME) {
        match reason {
            BypassReason::Identity if has_partition || key.added.contains(name) || metadata.contains(name) => {}
            BypassReason::Identity if identity.is_ignored_for_partition(name) => {
                causes.push(Cause::NoPartition(format!("header {name:?}")));
            }
            BypassReason::Identity if *name == COOKIE => {
                let names = identity.unignored_cookies(line).map(|name| name.filter(|name| name.len() <= MAX_NAME));
                causes.extend(
                    names
                        .take(MAX_HEADERS / 2)
                        .map(|name| name.map_or(Cause::MalformedCookie, |name| Cause::Cookie(name.into()))),
                );
            }
            BypassReason::Identity => causes.push(Cause::Credential(name.to_string())),
            BypassReason::Override => causes.push(Cause::Override(name.to_string())),
            _ => {}
        }
    }

    if identity.checks_extensions() {
        for name in config.cache.extensions.unknown(&head.extensions) {
            match identity.partitions_by(&name) {
                true if has_partition => {}
                true => causes.push(Cause::NoPartition(format!("extension `{name}`"))),
                false => causes.push(Cause::Extension(name)),
            }
        }
    }
    let names = key.by_default.iter().map(|(name, _)| name);
    let unique = names.filter(|name| name.len() <= MAX_NAME && config.keys.seen.is_unique(name));
    causes.extend(unique.cloned().map(Cause::Unique));
    causes
}
