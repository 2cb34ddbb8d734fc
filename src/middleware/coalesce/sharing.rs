//! The decision of a leader about its response: which other requests receive it, and for how long.

use std::time::Duration;

use http::{
    HeaderMap, Method, StatusCode,
    header::{CONTENT_LENGTH, DATE, TRANSFER_ENCODING},
    request,
    response::Parts,
};

use super::ranges::part_index::PartRequest;
use crate::{
    backend::{Fence, Tag},
    group::WorkResult,
    key::Key,
    middleware::{
        body::recorder::Recorded,
        config::tags::{UnknownTags, parent_tags},
        context::{
            Context,
            refusals::{Client, Refusal},
        },
        request::target::original,
        response::{
            body_check::Verdict,
            caching::{Cacheability, Share, cacheability},
            selection::Selection,
            stored::StoredResponse,
        },
    },
    monitor::Target,
    semantics::{
        cache_control::ResponseDirectives,
        date,
        freshness::{Freshness, RequestInfo, ResponseTime},
        grpc::{message::is_grpc, response::ResponseClass},
        partial::ContentRange,
        shareable::is_shareable_stream,
        status::Denial,
    },
};

/// A request that leads. Its main path is `Leader::lead` in `leader.rs`.
pub(crate) struct Leader<'a> {
    pub(crate) context: &'a Context,
    pub(crate) key: &'a Key,
    pub(crate) method: Method,
    pub(crate) headers: &'a HeaderMap,
    /// Only if tags depend on it.
    pub(crate) head: Option<request::Parts>,
    /// Only for a request whose range is part of its key.
    pub(crate) part: Option<Box<PartRequest>>,
    pub(crate) has_credentials: bool,
    /// Other clients receive a stale response, which this request refreshes.
    pub(crate) refreshes: bool,
    pub(crate) target: Target,
}

impl Leader<'_> {
    /// Corrects the headers of a new response.
    pub(crate) fn repair(&self, head: &mut Parts, time: ResponseTime) {
        if self.follows_headers() && !head.headers.contains_key(DATE) {
            // "A recipient with a clock that receives a response message without a Date header field MUST record the time
            // it was received and append a corresponding Date header field" (RFC 9110 §6.6.1).
            head.headers.extend(date::format(time.received_at).map(|date| (DATE, date)));
        }
        if head.headers.contains_key(TRANSFER_ENCODING) {
            // "The Transfer-Encoding overrides the Content-Length" (RFC 9112 §6.3). A server would compare the overridden length
            // with that of the recorded body.
            head.headers.remove(CONTENT_LENGTH);
        }
    }

    /// Returns whether the body of this response may reveal a failure.
    pub(crate) fn checks_body(&self, head: &Parts) -> bool {
        !self.context.config.cache.body_checks.is_empty()
            && head.status.is_success()
            && head.status != StatusCode::PARTIAL_CONTENT
            && self.method != Method::HEAD
    }

    pub(crate) fn verdict(&self, head: &Parts, recorded: &Recorded) -> Verdict {
        let config = &self.context.config;
        match recorded {
            Recorded::Complete((body, _)) if self.checks_body(head) => {
                config.cache.body_checks.verdict(head, body, config.limits.max_body)
            }
            _ => Verdict::Passed,
        }
    }

    /// Decides what others receive of a response, now that its body has ended.
    pub(crate) fn result_for_body(
        &self,
        recorded: Recorded,
        verdict: Verdict,
        stored: StoredResponse,
        cacheability: Cacheability,
        replaces_cached: bool,
    ) -> WorkResult<StoredResponse> {
        let (data, trailers) = match recorded {
            Recorded::Complete(whole) => whole,
            Recorded::Broken => {
                self.not_cached("truncated");
                return WorkResult::Failed(None);
            }
            limited @ (Recorded::NoRoom | Recorded::OverLimit) => {
                let is_large = matches!(limited, Recorded::OverLimit);
                self.not_cached(if is_large { "too_large" } else { "no_room" });
                return self.uncacheable(false);
            }
        };
        self.context.monitor.response_bytes(data.len());
        let config = &self.context.config;
        let mut stored = stored;
        match config.semantics.classify(&stored, &data, trailers.as_ref()) {
            ResponseClass::Shareable => {}
            ResponseClass::Negative => {
                let freshness = stored.freshness().clone().limited_to(config.cache.negative_ttl());
                stored = stored.with_freshness(freshness);
            }
            class => {
                self.not_cached("grpc_status");
                if self.refreshes && class == ResponseClass::Failed {
                    self.context.engine.pause_refreshes(self.key, Duration::ZERO);
                }
                return self.uncacheable(replaces_cached && class != ResponseClass::Failed);
            }
        }
        let stored = stored.with_body(data, trailers);
        match cacheability {
            _ if verdict == Verdict::Unreadable => {
                self.not_cached("content_encoding");
                self.uncacheable(false)
            }
            _ if verdict == Verdict::Failure => {
                WorkResult::Failed(Some(stored.with_freshness(stored.freshness().clone().limited_to(Duration::ZERO))))
            }
            // Clients must not receive the stale response any longer if its URI no longer exists.
            Cacheability::Failed(_) if self.refreshes && stored.status().is_client_error() => self.uncacheable(true),
            Cacheability::Failed(_) => WorkResult::Failed(Some(stored)),
            Cacheability::WaitingOnly(_) => WorkResult::ForWaiters(stored),
            _ => {
                let freshness = stored.freshness().clone();
                self.cache(stored, &freshness, Duration::ZERO)
            }
        }
    }

    /// Remembers that this client has received the page, if its copy can be served stale.
    pub(crate) fn admit(&self, freshness: &Freshness) {
        if !freshness.stale_while_revalidate.is_zero() || !freshness.stale_if_error.is_zero() {
            self.context.refusals.admit(self.key, Client::of(self.headers));
        }
    }

    /// Evicts the cached copy with this fence, if a denial shows that no client may receive it any longer.
    pub(crate) async fn evict_if_withdrawn(&self, denial: Denial, fence: Fence) {
        let is_withdrawn = match (denial, self.has_credentials) {
            (Denial::Gone, false) if !self.refreshes => true,
            // A client can make up any number of credentials.
            (Denial::Unauthenticated, true) => false,
            // Some services answer a client without permission with a 404.
            (_, has_credentials) => {
                let refusal = Refusal {
                    denial,
                    client: Client::of(self.headers),
                    fence,
                    is_background: self.refreshes,
                    has_credentials,
                };
                self.context.refusals.is_for_everybody(self.key, refusal)
            }
        };
        if is_withdrawn {
            self.context.engine.invalidate_within_budget(self.key).await;
        }
    }

    /// Counts a response whose body is the reason why others do not receive it.
    pub(crate) fn not_cached(&self, reason: &'static str) {
        self.context.monitor.not_cached(&self.target, || (reason, None));
    }

    pub(crate) fn follows_headers(&self) -> bool {
        self.context.config.cache.http.is_some()
    }

    /// Returns whether conditional headers apply: they have another meaning for other methods.
    pub(crate) fn is_get_or_head(&self) -> bool {
        matches!(self.method, Method::GET | Method::HEAD)
    }

    pub(crate) fn cacheability(&self, head: &Parts, time: ResponseTime) -> Cacheability {
        // The application has declared other methods to be reads.
        let method = if self.method == Method::HEAD { &Method::HEAD } else { &Method::GET };
        let request = RequestInfo { method, headers: self.headers, has_credentials: self.has_credentials };
        // A part is cached by the same rules as the whole response (RFC 9111 §3.3).
        let whole = self.range(head).map(|_| {
            let mut whole = head.clone();
            whole.status = StatusCode::OK;
            whole
        });
        let mut cacheability = cacheability(&self.context.config.cache, request, whole.as_ref().unwrap_or(head), time);
        if !self.is_get_or_head()
            && let Some(freshness) = cacheability.freshness_mut()
        {
            if freshness.is_always_validated {
                return Cacheability::Uncacheable { evicts: true };
            }
            freshness.has_validator = false;
        }
        if let Some(freshness) = cacheability.freshness_mut() {
            freshness.excluded_headers.extend(self.context.config.tags.removed_headers().cloned());
        }
        cacheability
    }

    /// Returns how a response may be used, if it is a stream that the application shares from its first byte.
    pub(crate) fn as_stream(
        &self,
        head: &Parts,
        cacheability: &Cacheability,
        is_stream_call: bool,
    ) -> Option<Freshness> {
        let config = &self.context.config;
        if !is_stream_call && !config.keys.shares_streams {
            return None;
        }

        let directives = ResponseDirectives::of(&head.headers, config.cache.targeted_headers());
        let is_shared = if is_stream_call {
            // A status in the head means that the call has ended without a stream.
            matches!(cacheability, Cacheability::Cacheable(_))
                && is_grpc(&head.headers)
                && !head.headers.contains_key("grpc-status")
        } else {
            is_shareable_stream(head.status, &head.headers, &directives)
                && (!self.has_credentials || directives.allows_authorization)
                && config.cache.share(head) != Share::Never
        };
        let excluded_headers = directives.excluded_headers().chain(config.tags.removed_headers()).cloned().collect();
        is_shared.then(|| Freshness { for_waiters: true, excluded_headers, ..Freshness::default() })
    }

    /// Returns the bytes in a 206 that can be cached.
    pub(crate) fn range(&self, head: &Parts) -> Option<ContentRange> {
        let is_part = self.part.is_some() && head.status == StatusCode::PARTIAL_CONTENT;
        if is_part { ContentRange::of(head.status, &head.headers) } else { None }
    }

    /// Lets requests for other ranges find a part.
    pub(crate) async fn list_part(&self, stored: &StoredResponse) {
        if let Some(part) = &self.part {
            Box::pin(part.list(self.context, stored, self.headers)).await;
        }
    }

    /// Returns the headers that select a response, and those that selected the response it renews.
    pub(crate) fn selection(&self, head: &Parts, renewed: Option<&Selection>) -> Option<Selection> {
        let selection = Selection::of_response(&head.headers, renewed, self.headers)?;
        let by_meaning = self.context.config.cache.http.as_ref().is_some_and(|http| http.normalizes);
        Some(if by_meaning && head.status.is_success() {
            selection.with_language(&head.headers, self.headers)
        } else {
            selection
        })
    }

    /// Returns the tags of a response, and those of the response that it renews.
    pub(crate) fn tags(&self, head: &Parts, renewed: &[Tag]) -> Result<Vec<Tag>, UnknownTags> {
        let mut known = renewed.to_vec();
        if self.context.config.invalidation.collections
            && let Some(request) = &self.head
        {
            known.extend(parent_tags(self.key, original(request).path()));
        }
        self.context.config.tags.of(self.key, self.head.as_ref(), head, &known)
    }

    pub(crate) fn cache(
        &self,
        value: StoredResponse,
        freshness: &Freshness,
        earlier_cost: Duration,
    ) -> WorkResult<StoredResponse> {
        let fresh = freshness.fresh_for();
        let stale = freshness.stale_for();
        let keep = self.context.kept_for(freshness).saturating_sub(fresh.saturating_add(stale));
        WorkResult::Value { value, fresh, stale, keep, earlier_cost }
    }

    /// Returns the result for a response that other clients must not receive.
    pub(crate) fn uncacheable(&self, evicts: bool) -> WorkResult<StoredResponse> {
        WorkResult::Uncacheable { ttl: self.context.config.limits.uncacheable_ttl, evicts }
    }
}
