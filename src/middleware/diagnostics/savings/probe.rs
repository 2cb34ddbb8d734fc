//! Follows a sampled read to its response.

use std::{
    ptr,
    sync::{Arc, Mutex},
    time::Duration,
};

use http::{StatusCode, header::CACHE_CONTROL, request, response};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    sample::{Fate, Sample},
    window::Savings,
};
use crate::{
    engine::Forecast,
    key::Key,
    middleware::{
        body::tap::{Tap, Tapped},
        config::Config,
        diagnostics::{events::ShadowResult, inspection::has_reader},
        outcome::{BypassReason, Outcome},
        request::nesting::Receipt,
        response::{
            caching::{declared_length, refusal},
            semantics::ResponseSemantics,
        },
    },
    semantics::{headers::list_contains, shareable::is_stream},
    sync::lock,
};

/// A sampled read, which is counted when the last clone is dropped.
#[derive(Clone)]
pub(crate) struct Probe(Arc<Shared>);

struct Shared {
    savings: Arc<Savings>,
    sample: Mutex<Option<Sample>>,
    /// A request that an inner layer decides counts there.
    receipt: Receipt,
    compares: bool,
    /// The address of the settings of the layer that has drawn it.
    owner: usize,
}

impl Probe {
    /// Returns `None` unless this read is sampled.
    #[inline]
    pub(crate) fn draw(savings: &Arc<Savings>, config: &Config, head: &mut request::Parts) -> Option<Self> {
        if !has_reader() || !config.cache.is_caching() {
            return None;
        }
        savings.draw().map(|lot| Self::start(savings, config, head, lot))
    }

    #[cold]
    fn start(savings: &Arc<Savings>, config: &Config, head: &mut request::Parts, lot: u64) -> Self {
        let mut sample = Sample::new(config, head, lot);
        let is_low = savings.is_low();
        if is_low {
            sample.add_inputs(config, head);
        }

        // The responses to different bodies say nothing about a parameter or a header.
        let compares =
            is_low && head.method == http::Method::GET && matches!(config.semantics, ResponseSemantics::Http);
        let receipt = Receipt::attach(&mut head.extensions);
        let probe = Self(Arc::new(Shared {
            savings: Arc::clone(savings),
            sample: Mutex::new(Some(sample)),
            receipt,
            compares,
            owner: ptr::from_ref(config).addr(),
        }));
        head.extensions.insert(probe.clone());
        probe
    }

    /// Takes the probe out of a request. That of an outer layer would keep an inner one in shadow mode from seeing the response.
    pub(crate) fn take(config: &Config, head: &mut request::Parts) -> Option<Self> {
        head.extensions.remove::<Self>().filter(|probe| probe.0.owner == ptr::from_ref(config).addr())
    }

    fn change(&self, change: impl FnOnce(&mut Sample)) {
        lock(&self.0.sample).as_mut().map(change);
    }

    /// Notes that the request's own response is stored for this time.
    pub(crate) fn stored(&self, key: &Key, lifetime: Duration) {
        let lifetime = lifetime.min(Duration::from_secs(24 * 60 * 60));
        self.change(|sample| sample.stored = Some((xxh3_64(key.canonical()), sample.at + lifetime)));
    }

    /// Notes how the request was answered, or would be in the mode "on".
    fn answered(&self, config: &Config, outcome: Outcome, response: &response::Parts) {
        use BypassReason::{BackendUnavailable, Directive, Identity, NoCache, NoStore, Override, Uncacheable};

        let has_failed = response.headers.get("grpc-status").is_some_and(|code| code != "0");
        let is_content = response.status.is_success() || response.status == StatusCode::NOT_MODIFIED;
        let fate = match outcome {
            _ if has_failed || !is_content || is_stream(&response.headers) => None,
            Outcome::Bypassed(reason @ (Identity | Override | NoStore | Directive)) => Some(Fate::Bypassed(reason)),
            Outcome::Led | Outcome::Bypassed(Uncacheable | NoCache) => Some(Fate::Executed(obstacle(config, response))),
            // Otherwise personal routes would be all that is left of the sample during an outage.
            Outcome::Bypassed(BackendUnavailable) => Some(Fate::Bypassed(BackendUnavailable)),
            Outcome::Bypassed(_) => None,
            _ => Some(Fate::Saved),
        };
        self.change(|sample| sample.fate = fate);
    }

    /// Notes the hash of the body, once it has ended.
    fn compare(&self, config: &Config, response: &response::Parts) -> Option<impl FnOnce(&Tapped) + use<>> {
        if !self.0.compares || response.status != StatusCode::OK || is_stream(&response.headers) {
            return None;
        }
        let head = config.comparable(response.status, &response.headers, None).digest();
        let probe = self.clone();
        Some(move |body: &Tapped| {
            probe.change(|sample| sample.digest = body.hash_and_trailers().map(|(body, _)| head ^ body));
        })
    }

    /// Notes the answer that a request in shadow mode would have had.
    pub(crate) fn predicted(&self, config: &Config, result: &ShadowResult<'_>) {
        use BypassReason::{Directive, Shadow};

        let outcome = match result.forecast {
            _ if matches!(result.body, Tapped::Unfinished) => return,
            Forecast::Shared => Outcome::Hit { age: Duration::ZERO },
            Forecast::Executed => Outcome::Led,
            Forecast::Alone(text) => Outcome::Bypassed(if text == Directive.text() { Directive } else { Shadow }),
        };

        self.answered(config, outcome, result.response);
        result.lifetime.inspect(|lifetime| self.stored(&result.key, *lifetime));
        if let Some(compare) = self.compare(config, result.response) {
            compare(result.body);
        }
    }

    /// Notes a response, and returns the tap for its body if that is compared.
    pub(crate) fn tap(self, config: &Config, outcome: Outcome, response: &response::Parts) -> Option<Box<Tap>> {
        self.answered(config, outcome, response);
        let compare = self.compare(config, response)?;
        Some(Box::new(Tap::new(declared_length(response).ok().flatten(), None, None, |body| compare(&body))))
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        let counts = |sample: &Sample| sample.fate.is_some() && !self.receipt.has_reached_inner_layer();
        if let Some(sample) = lock(&self.sample).take().filter(counts) {
            self.savings.add(sample);
        }
    }
}

/// Returns why a response with this head is not stored, if it is not, and the remedy.
fn obstacle(config: &Config, response: &response::Parts) -> String {
    const REMEDY: &str =
        "send it only with personal responses, and check whether middleware inside the layer adds it to all";

    let has = |directive: &&str| list_contains(&response.headers, CACHE_CONTROL, directive);
    match (["no-store", "private", "no-cache"].into_iter().find(has), refusal(&config.cache, response).1) {
        (Some(directive), _) => format!("forbid storing with `Cache-Control: {directive}`: {REMEDY}"),
        (None, Some(header)) => format!("forbid storing with their header {header:?}: {REMEDY}"),
        (None, None) if config.is_grpc() => {
            "are too large, end with an error, or are streams: check `Limits::max_body` and `share_codes`, or take their methods \
             out of `methods`"
                .into()
        }
        (None, None) => {
            "have no lifetime or are too large, or their `max-age` ends before the handler returns: check their \
             `Cache-Control`, the layer's `share` and `Limits::max_body`"
                .into()
        }
    }
}
