//! A request in shadow mode: what a leader would decide about its response, and the fingerprint of both.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use bytes::BytesMut;
use http::{HeaderValue, Method, StatusCode, header::COOKIE, request, response};
use tokio::time::Instant;

use super::sharing::{self, Occasion};
use crate::{
    backend::Tag,
    engine::{Fingerprint, Forecast, Jitter, Observed, Reporter, Sharing, shadow_key},
    key::Key,
    middleware::{
        body::tap::{Content, Tap, Tapped},
        context::Context,
        diagnostics::{CallResult, Observation},
        outcome::{BypassReason, Outcome},
        request::{
            conditions::RequestConditions, identity::cookies::name_for_log, nesting::OuterFlight, public::Removed,
        },
        response::{
            body_check::Verdict,
            caching::{Cacheability, declared_length},
            comparison::{Comparable, add_part},
            selection::Selection,
            semantics::ResponseSemantics,
        },
    },
    monitor::{Claim, ShadowTally},
    semantics::{
        freshness::{Freshness, ResponseTime},
        grpc::response::ResponseClass,
        headers::describes_request,
        shareable::is_stream,
        vary::Vary,
    },
};

/// A request that would bypass. It is counted when this is dropped, unless an inner layer has taken over the count.
pub(crate) struct PredictedBypass {
    pub(crate) route: ShadowTally,
    pub(crate) reason: BypassReason,
    pub(crate) claim: Claim,
}

impl Drop for PredictedBypass {
    fn drop(&mut self) {
        if !self.claim.is_taken() {
            self.route.bypass(self.reason.text());
        }
    }
}

/// A request that would be coalesced.
pub(crate) struct Shadowed {
    context: Arc<Context>,
    /// The key of the fingerprints for its URI.
    base: Key,
    /// As a leader would send it.
    head: request::Parts,
    conditions: RequestConditions,
    seen: Observation,
    flight: OuterFlight,
}

/// Its own response, or `None` after an error of the inner service.
type Output = Option<OwnResponse>;

pub(crate) struct OwnResponse {
    head: response::Parts,
    time: ResponseTime,
    body: Tapped,
    /// The time from the head to the end of the body.
    body_time: Duration,
}

impl Shadowed {
    pub(crate) fn new(
        context: Arc<Context>,
        key: &Key,
        head: request::Parts,
        conditions: RequestConditions,
        seen: Observation,
        flight: OuterFlight,
    ) -> Self {
        Self { context, base: shadow_key(key), head, conditions, seen, flight }
    }

    /// Observes a response with this head. Returns the tap that reports it when its client has read the body, or `None` if it is
    /// reported already because it has no body.
    pub(crate) fn tap(reporter: Reporter<Self>, head: &response::Parts, is_body_empty: bool) -> Option<Box<Tap>> {
        let request = reporter.request();
        let config = &request.context.config;
        let received = Instant::now();
        let time = ResponseTime { received_at: SystemTime::now(), delay: received - reporter.started() };

        let is_grpc = matches!(config.semantics, ResponseSemantics::Grpc(_));
        let is_empty = request.head.method == Method::HEAD || is_body_empty;
        let is_unshared_stream = !config.keys.shares_streams && is_stream(&head.headers);
        let content = (is_grpc || !config.cache.body_checks.is_empty()).then(|| Content {
            data: BytesMut::new(),
            max_length: config.limits.max_body,
            reservation: request.context.shared.storage.recorded.reserve_nothing(),
            max_buffered: config.limits.max_buffered,
        });
        // After that, no request would wait for this body or join it.
        let deadline = received.checked_add(match config.stream_followers {
            _ if is_unshared_stream => Duration::ZERO,
            true => config.limits.join_window.max(config.limits.body_timeout),
            false => config.limits.body_timeout,
        });

        let copy = head.clone();
        let report = move |body| {
            reporter.report(Some(OwnResponse { head: copy, time, body, body_time: received.elapsed() }));
        };
        let mut tap = Tap::new(declared_length(head).ok().flatten(), content, deadline, report);
        if is_empty {
            tap.complete(None);
            return None;
        }
        Some(Box::new(tap))
    }

    /// Returns the key for the method of the request. The response to a `HEAD` never answers a `GET`.
    fn base_of_method(&self) -> Key {
        if self.conditions.is_head { self.base.variant("HEAD") } else { self.base.clone() }
    }

    fn sharing_rules(&self) -> sharing::Sharing<'_> {
        sharing::Sharing {
            config: &self.context.config,
            // The prediction takes a miss before the end of the TTL for the effect of a write.
            jitter: Jitter::default(),
            key: &self.base,
            method: self.head.method.clone(),
            headers: &self.head.headers,
            head: Some(&self.head),
            part: None,
            has_credentials: self.conditions.has_credentials,
        }
    }

    /// Returns whether the inner service has applied a condition or a range, which a leader would not have sent.
    fn is_partial(&self, head: &response::Parts) -> bool {
        self.conditions.removed().is_some() && matches!(head.status.as_u16(), 206 | 304 | 416)
    }

    /// Returns the response for a comparison of its exact bytes.
    fn comparable<'a>(&self, own: &'a OwnResponse) -> Comparable<'a> {
        let body = match &own.body {
            Tapped::Complete { hash, trailers, .. } => Some((*hash, trailers.as_ref())),
            _ => None,
        };
        self.context.config.comparable(own.head.status, &own.head.headers, body)
    }

    /// Returns who would receive a response with a shareable head, now that its body is known.
    fn sharing_by_body(&self, own: &OwnResponse, freshness: Freshness, tags: Vec<Tag>) -> Sharing {
        let config = &self.context.config;
        let limits = &config.limits;
        let is_checked = self.sharing_rules().checks_body(&own.head);
        let is_in_time = own.body_time <= limits.body_timeout;
        let (content, trailers) = match &own.body {
            Tapped::Broken => return Sharing::Failed,
            Tapped::Complete { length, content, trailers, .. } if *length <= limits.max_body && is_in_time => {
                (content, trailers)
            }
            Tapped::Unfinished if is_in_time => return Sharing::Waiting { reason: "cancelled", tags },
            _ => {
                self.context.diagnostics().on_execution(&self.seen, CallResult::TooLarge);
                let is_streamed = config.stream_followers && !is_checked;
                return if is_streamed {
                    Sharing::Waiting { reason: "too_large", tags }
                } else {
                    self.refused("too_large")
                };
            }
        };

        let freshness = match (config.semantics, content) {
            (ResponseSemantics::Http, _) if !is_checked => freshness,
            (_, None) => return self.refused("no_room"),
            (ResponseSemantics::Http, Some(content)) => {
                match config.cache.body_checks.verdict(&own.head, content, limits.max_body) {
                    Verdict::Failure => return Sharing::Failed,
                    // A leader would have asked for a coding that it can read.
                    Verdict::Passed | Verdict::Unreadable => freshness,
                }
            }
            (ResponseSemantics::Grpc(codes), Some(content)) => {
                match codes.classify(own.head.status, &own.head.headers, content, trailers.as_ref()) {
                    ResponseClass::Shareable => freshness,
                    ResponseClass::Negative => freshness.limited_to(config.cache.grpc_error_ttl()),
                    _ => return self.refused("grpc_status"),
                }
            }
        };
        match (freshness.fresh_for(), freshness.stale_for()) {
            (Duration::ZERO, Duration::ZERO) => Sharing::Waiting { reason: "no_ttl", tags },
            (fresh, stale) => Sharing::Stored { fresh, stale, tags },
        }
    }

    fn refused(&self, reason: &'static str) -> Sharing {
        Sharing::Refused { reason, pause: self.context.config.limits.uncacheable_ttl }
    }
}

impl Observed for Shadowed {
    type Output = Output;

    fn key(&self) -> Key {
        self.context.variant_of(&self.base_of_method(), &self.head.headers)
    }

    fn looks_first(&self) -> Option<Key> {
        let looks = self.conditions.looks_first() && !self.conditions.has_foreign_range();
        looks.then(|| self.context.variant_of(&self.base, &self.head.headers))
    }

    fn bypasses(&self) -> Option<&'static str> {
        let directives = self.context.config.cache.request_directives(&self.head.headers);
        let reason = if self.conditions.only_if_cached {
            BypassReason::OnlyIfCached
        } else if self.conditions.has_range() {
            BypassReason::Range
        } else if directives.no_cache || directives.max_age == Some(Duration::ZERO) {
            BypassReason::Directive
        } else {
            return None;
        };
        Some(reason.text())
    }

    fn accepts(&self, key: &Key, shared: &Fingerprint) -> bool {
        if shared.selection.is_empty() {
            return true;
        }
        let selection =
            postcard::from_bytes(&shared.selection).ok().and_then(|encoded| Selection::decode(encoded).ok());
        let Some(selection) = selection else { return false };

        let own = self.base_of_method();
        let base = if key.canonical().starts_with(own.canonical()) { &own } else { &self.base };
        self.context.remember_selection(base, key, &selection);
        selection.matches(&self.head.headers)
    }

    fn digest(&self, output: &Output) -> Option<u64> {
        let own = output.as_ref()?;
        let Tapped::Complete { unordered, .. } = own.body else { return None };
        (!self.is_partial(&own.head)).then(|| self.comparable(own).unordered(unordered).digest())
    }

    fn fingerprint(&self, output: &Output) -> Fingerprint {
        let mut fingerprint = Fingerprint::default();
        let Some(own) = output else { return fingerprint };
        let exact = self.comparable(own);
        fingerprint.result = exact.parts();
        if let (Some(digest), Tapped::Complete { unordered, .. }) = (self.digest(output), &own.body) {
            fingerprint.digest = Some(exact.digest());
            fingerprint.unordered = unordered.map(|hash| (digest, exact.unordered(Some(hash)).parts()));
        }

        // Request ids always differ, and would hide the header that matters.
        let sent = Removed::as_received(&self.head);
        for (name, line) in sent.headers.iter().filter(|(name, _)| !describes_request(name.as_str())) {
            match *name {
                COOKIE => cookies(line).for_each(|(name, value)| add_part(&mut fingerprint.request, &name, value)),
                _ => add_part(&mut fingerprint.request, name.as_str(), line.as_bytes()),
            }
        }

        if Vary::of(&own.head.headers) != Vary::OnEverything
            && let Some(selection) = self.sharing_rules().selection(&own.head, None)
        {
            fingerprint.selection = postcard::to_vec(&selection.encode()).expect("names and bytes can be encoded");
        }
        fingerprint
    }

    fn sharing(&self, output: &Output) -> Sharing {
        let Some(own) = output else { return Sharing::Failed };
        let config = &self.context.config;
        let rules = self.sharing_rules();
        let mut head = own.head.clone();
        if self.is_partial(&head) {
            head.status = StatusCode::OK;
        }
        rules.repair(&mut head, own.time);

        let occasion = Occasion::New { is_stream_call: config.is_stream_call(&self.head) };
        let decision = rules.decide(&mut head, own.time, occasion);
        let is_recorded = decision.is_recorded();
        let (freshness, tags) = match (decision.cacheability, decision.shared) {
            (Cacheability::Failed(_), _) => return Sharing::Failed,
            (_, Err(unshared)) => {
                self.context.diagnostics().on_unshared(&head, unshared.has_unknown_tags());
                return self.refused(unshared.reason(config, &head).0);
            }
            (_, Ok(shared)) if !is_recorded => return Sharing::Waiting { reason: "stream", tags: shared.tags },
            (Cacheability::WaitingOnly(_), Ok(shared)) => (shared.freshness.limited_to(Duration::ZERO), shared.tags),
            (_, Ok(shared)) => (shared.freshness, shared.tags),
        };
        if freshness.is_always_validated {
            return self.refused(BypassReason::NoCache.text());
        }
        self.sharing_by_body(own, freshness, tags)
    }

    fn conclude(&self, output: &Output, forecast: Forecast) {
        let Some(own) = output else { return };
        let outcome = match forecast {
            Forecast::Shared => Outcome::Hit { age: Duration::ZERO },
            Forecast::Executed => Outcome::Led,
            Forecast::Alone(text) if text == BypassReason::Directive.text() => {
                Outcome::Bypassed(BypassReason::Directive)
            }
            Forecast::Alone(_) => return,
        };
        self.context.diagnostics().on_execution(&self.seen, CallResult::Predicted(outcome, &own.head));
    }

    async fn writes_within(&self, window: Duration, end: Instant) -> Option<Vec<String>> {
        Some(self.context.journal.routes_within(window, end).await)
    }

    fn is_delegated(&self) -> bool {
        self.flight.has_reached_inner_layer()
    }
}

/// Returns the cookies of a line, each with a name for the log. Text without `=` may be a value, so it names nothing.
fn cookies(line: &HeaderValue) -> impl Iterator<Item = (String, &[u8])> {
    line.as_bytes().split(|&byte| byte == b';').map(<[u8]>::trim_ascii).map(|pair| match name_for_log(pair) {
        Some(name) => (format!("cookie {name}"), pair),
        None => (COOKIE.to_string(), pair),
    })
}
