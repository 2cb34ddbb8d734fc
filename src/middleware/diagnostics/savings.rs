//! Notices a cache that saves little, and counts the headers, cookies and query parameters that keep its reads from sharing.

use std::{mem, sync::Mutex, time::Duration};

use http::{Method, StatusCode, header::COOKIE, request, response};
use tokio::time::Instant;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::inspection::{HEADER_GUIDE, InspectedLayer, Inspections, KEY_GUIDE, MAX_NAME, identity_guide};
use crate::{
    bounded::Table,
    middleware::{
        config::Config,
        outcome::{BypassReason, Outcome},
        request::{classify::lines_with_reason, nesting::Receipt, target::original},
        response::caching::refusal,
    },
    monitor::log_due,
    semantics::shareable::is_stream,
    sync::lock,
};

/// The shortest time and the fewest samples that one window covers, so that a cold start alone is not reported.
const WINDOW: Duration = Duration::from_secs(20);
const MIN_SAMPLES: usize = 100;

/// A layer saves little if a greater percentage of its reads reaches the handler.
const EXECUTED: u64 = 80;

/// A cause is named if it applies to this percentage of the reads.
const FREQUENT: u64 = 25;

/// Up to this percentage, personal reads are normal, because the layer has public routes too. A health check alone does not count as one.
const PERSONAL: u64 = 98;

const RESPONSE_GUIDE: &str = "docs/caching.md#responses-that-are-not-cached";
const SAVINGS_GUIDE: &str = "docs/observability.md#when-little-is-saved";

/// Parts of one request, by their description in the log. Clients choose their number.
type Inputs<V> = Table<String, V, 24>;

/// Watches whether the layers with one name save work.
#[derive(Default)]
pub(super) struct Savings {
    reads: Inspections,
    window: Mutex<Window>,
    /// Hashes of each path with the name of an input, and of both with each value. They outlast a window, in which few paths may repeat.
    known: Mutex<Table<u64, (), 4096>>,
}

/// What is kept of a sampled read until its response. It contains names and hashes, and no values.
pub(super) struct SampledRead {
    /// The number of reads that it stands for.
    weight: u64,
    /// A request that an inner layer decides counts there.
    receipt: Receipt,
    path: u64,
    /// The headers and cookies that can make it bypass.
    bypassing: Inputs<Option<BypassReason>>,
    /// The query parameters and headers in its key, each with a hash of its value, and whether it is a credential.
    keyed: Inputs<(u64, bool)>,
}

/// Estimated numbers of reads.
#[derive(Default)]
struct Window {
    since: Option<Instant>,
    samples: usize,
    reads: u64,
    executed: u64,
    personal: u64,
    causes: Table<LostHit, u64, 256>,
    /// The writes of each route that have invalidated everything. These are exact counts.
    broad_writes: Table<String, u64, 64>,
    has_large_body: bool,
}

/// Why a read has reached the handler.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct LostHit {
    /// Continues "30 of 40 reads ...".
    text: String,
    guide: &'static str,
    /// It is also what a correct personal route does.
    may_be_personal: bool,
}

impl Savings {
    /// Returns `None` unless this read is sampled.
    #[inline]
    pub(super) fn sample(&self, config: &Config, head: &mut request::Parts) -> Option<Box<SampledRead>> {
        if !config.cache.is_caching() {
            return None;
        }
        self.reads.weight().map(|weight| SampledRead::new(config, head, weight))
    }

    /// Counts a sampled read by the way in which it was answered, or would be in the mode "on".
    pub(super) fn count(
        &self,
        layer: InspectedLayer<'_>,
        read: &SampledRead,
        outcome: Outcome,
        head: &response::Parts,
    ) {
        use BypassReason::{BackendUnavailable, Directive, Identity, NoCache, NoStore, Override, Uncacheable};

        let has_failed = head.headers.get("grpc-status").is_some_and(|code| code != "0");
        let is_content = head.status.is_success() || head.status == StatusCode::NOT_MODIFIED;
        if has_failed || !is_content || is_stream(&head.headers) || read.receipt.has_reached_inner_layer() {
            return;
        }

        let causes = match outcome {
            Outcome::Bypassed(reason @ (Identity | Override | NoStore | Directive)) => {
                Some(read.causes_of_bypass(layer.config, reason))
            }
            Outcome::Led | Outcome::Bypassed(Uncacheable | NoCache) => {
                Some(self.causes_of_miss(layer.config, read, head))
            }
            // An outage has its own warning, and says nothing about the settings.
            Outcome::Bypassed(BackendUnavailable) => return *lock(&self.window) = Window::default(),
            Outcome::Bypassed(_) => return,
            _ => None,
        };
        let ended = lock(&self.window).add(read.weight, causes);
        if let Some(window) = ended {
            window.log(layer);
        }
    }

    pub(super) fn count_broad_write(&self, write: &str) {
        if let Some(count) = lock(&self.window).broad_writes.row(write) {
            *count += 1;
        }
    }

    pub(super) fn note_large_body(&self) {
        lock(&self.window).has_large_body = true;
    }

    fn causes_of_miss(&self, config: &Config, read: &SampledRead, head: &response::Parts) -> Vec<LostHit> {
        if let (_, Some(header)) = refusal(&config.cache, head) {
            let text = format!("got a response whose header {header:?} forbids sharing");
            return vec![LostHit { text, guide: RESPONSE_GUIDE, may_be_personal: true }];
        }

        let mut known = lock(&self.known);
        let mut causes = Vec::new();
        for (input, &(value, may_be_personal)) in read.keyed.iter() {
            // The first request for a path misses with any value, as do all requests of a crawler.
            let place = xxh3_64_with_seed(input.as_bytes(), read.path);
            let is_known_place = known.replace(place, ()).is_some();
            let is_new_value = known.replace(place ^ value, ()).is_none();
            if is_known_place && is_new_value {
                let text = format!("missed with a new value in {input}, which is part of the key");
                causes.push(LostHit { text, guide: KEY_GUIDE, may_be_personal });
            }
        }
        causes
    }
}

impl SampledRead {
    #[cold]
    fn new(config: &Config, head: &mut request::Parts, weight: u64) -> Box<Self> {
        let mut read = Box::new(Self {
            weight,
            receipt: Receipt::attach(&mut head.extensions),
            path: xxh3_64(original(head).path().as_bytes()),
            bypassing: Inputs::default(),
            keyed: Inputs::default(),
        });
        let lines = || lines_with_reason(head, &config.identity);

        // The `key` closure of the application must not see the requests that bypass before it is asked.
        let is_asked = head.method == Method::GET && lines().all(|(.., reason)| reason == BypassReason::Identity);
        let key = if is_asked { config.keys.inputs(head, &config.identity) } else { None };
        if let Some(key) = &key {
            for pair in key.query.split('&').filter(|pair| !pair.is_empty()) {
                // Text without `=` may be a value.
                let name = pair.split_once('=').map(|(name, _)| name);
                read.add_keyed(describe("query parameter", name), xxh3_64(pair.as_bytes()), false);
            }
            for (name, hash) in &key.by_default {
                read.add_keyed(describe("header", Some(name.as_str())), *hash, false);
            }
            for (name, line) in head.headers.iter().filter(|(name, _)| key.added.contains(name)) {
                let is_credential = lines().any(|(other, ..)| other == name);
                read.add_keyed(describe("header", Some(name.as_str())), xxh3_64(line.as_bytes()), is_credential);
            }
        }

        for (name, line, reason) in
            lines().filter(|(name, ..)| key.as_ref().is_none_or(|key| !key.added.contains(name)))
        {
            if name == COOKIE {
                for cookie in config.identity.unignored_cookies(line) {
                    read.add_bypassing(describe("cookie", cookie), reason);
                }
            } else {
                read.add_bypassing(describe("header", Some(name.as_str())), reason);
            }
        }
        read
    }

    fn add_keyed(&mut self, input: String, hash: u64, is_credential: bool) {
        if let Some(row) = self.keyed.row(input) {
            *row = (row.0.rotate_left(1) ^ hash, is_credential);
        }
    }

    fn add_bypassing(&mut self, input: String, reason: BypassReason) {
        if let Some(row) = self.bypassing.row(input) {
            *row = Some(reason);
        }
    }

    fn causes_of_bypass(&self, config: &Config, reason: BypassReason) -> Vec<LostHit> {
        let may_be_personal = reason == BypassReason::Identity;
        let guide = if may_be_personal { identity_guide(config) } else { HEADER_GUIDE };
        let cause = |input: &str| LostHit { text: format!("bypassed it with {input}"), guide, may_be_personal };
        if reason == BypassReason::Directive {
            return vec![cause(&describe("header", Some("cache-control")))];
        }
        self.bypassing.iter().filter(|(_, own)| **own == Some(reason)).map(|(input, _)| cause(input)).collect()
    }
}

impl Window {
    /// Counts a sample, which has `causes` if it has reached the handler. Returns the window that it ends.
    fn add(&mut self, weight: u64, causes: Option<Vec<LostHit>>) -> Option<Self> {
        self.samples += 1;
        self.reads += weight;
        if let Some(causes) = causes {
            self.executed += weight;
            if causes.iter().any(|cause| cause.may_be_personal) {
                self.personal += weight;
            }
            for cause in causes {
                if let Some(count) = self.causes.row(cause) {
                    *count += weight;
                }
            }
        }

        let elapsed = self.since.get_or_insert_with(Instant::now).elapsed();
        (elapsed >= WINDOW && self.samples >= MIN_SAMPLES).then(|| mem::take(self))
    }

    /// Writes one line for each frequent cause, if the layer has saved little.
    fn log(&self, layer: InspectedLayer<'_>) {
        let Self { reads, executed, personal, .. } = *self;
        if executed * 100 <= reads * EXECUTED {
            return;
        }

        let line = |count: u64, text: &str, guide: &str| {
            format!(
                "the layer {layer:?} saves little: about {count} of its last {reads} reads {text}; see the guide {guide}"
            )
        };
        let frequent: Vec<_> = self.causes.iter().filter(|(_, count)| **count * 100 >= reads * FREQUENT).collect();
        if frequent.is_empty() {
            let write = self.broad_writes.iter().max_by_key(|(_, count)| **count);
            let mut text = String::from("reached the handler");
            text.extend(
                write.map(|(write, count)| format!(", {write:?} emptied the cache most often ({count} times)")),
            );
            if self.has_large_body {
                text += ", responses exceeded the limit max_body or body_timeout";
            }
            let subject = (write.map(|(write, _)| write), self.has_large_body);
            log_due!(INFO ONCE, layer.warnings, "executed", subject; "{}", line(executed, &text, SAVINGS_GUIDE));
        }
        for (LostHit { text, guide, may_be_personal }, &count) in frequent {
            if *may_be_personal && personal * 100 <= reads * PERSONAL {
                log_due!(INFO ONCE, layer.warnings, "personal reads", text; "{}", line(count, text, guide));
            } else {
                log_due!(WARN ONCE, layer.warnings, "saves little", text; "{}", line(count, text, guide));
            }
        }
    }
}

/// Returns a part of a request as the log calls it.
fn describe(kind: &str, name: Option<&str>) -> String {
    match name {
        Some(name) if name.len() <= MAX_NAME => format!("the {kind} {name:?}"),
        _ => format!("a {kind} whose name is missing or too long"),
    }
}
