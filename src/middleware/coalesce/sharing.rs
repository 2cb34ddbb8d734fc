//! Who may receive a response, and for how long. This depends on the settings, the request and the response only.

use std::time::Duration;

use bytes::Bytes;
use http::{
    HeaderMap, Method, StatusCode,
    header::{CONTENT_LENGTH, DATE, SET_COOKIE, TRANSFER_ENCODING},
    request,
    response::Parts,
};

use super::ranges::part_index::PartRequest;
use crate::{
    backend::Tag,
    engine::Jitter,
    key::Key,
    middleware::{
        body::recorder::Recorded,
        config::{
            Config,
            tags::{UnknownTags, parent_tags},
        },
        request::{public::Removed, target::original},
        response::{
            body_check::Verdict,
            caching::{Cacheability, Share, cacheability, declared_length, refusal},
            selection::Selection,
            stored::StoredResponse,
        },
    },
    semantics::{
        cache_control::ResponseDirectives,
        date,
        freshness::{Freshness, RequestInfo, ResponseTime, explicit_lifetime},
        grpc::message::is_grpc,
        partial::{ContentRange, continues, inherit},
        shareable::is_shareable_stream,
    },
};

/// A request whose response other clients may receive.
pub(crate) struct Sharing<'a> {
    pub(crate) config: &'a Config,
    pub(crate) jitter: Jitter,
    pub(crate) key: &'a Key,
    pub(crate) method: Method,
    pub(crate) headers: &'a HeaderMap,
    /// Only needed if tags depend on it.
    pub(crate) head: Option<&'a request::Parts>,
    /// Set if the range of the request is part of its key.
    pub(crate) part: Option<&'a PartRequest>,
    pub(crate) has_credentials: bool,
}

/// How a response has come about.
#[derive(Clone, Copy)]
pub(crate) enum Occasion<'a> {
    /// It is the response to a leader, or to a request in shadow mode. `is_stream_call` means a gRPC method whose stream is shared.
    New { is_stream_call: bool },
    /// It is the `cached` response, with the headers of a 304.
    Renewed { cached: &'a StoredResponse, not_modified: &'a Parts },
    /// It is the response to a `POST`, for later `GET` requests.
    Posted,
}

/// The result of [`Sharing::decide`].
pub(crate) struct Decision {
    /// What the status and the caching headers permit.
    pub(crate) cacheability: Cacheability,
    /// The application shares this response from its first byte.
    pub(crate) is_stream: bool,
    pub(crate) shared: Result<SharedHead, Unshared>,
}

/// What the copy for other clients needs besides the head of the response.
pub(crate) struct SharedHead {
    pub(crate) freshness: Freshness,
    pub(crate) tags: Vec<Tag>,
    pub(crate) selection: Option<Selection>,
    /// The length that the body must have.
    pub(crate) length: Option<u64>,
}

/// Why no other client receives a response.
#[derive(Clone, Copy)]
pub(crate) enum Unshared {
    /// Its status, its headers or a setting forbid that.
    Head,
    /// Its tags are unknown, so a purge could miss it.
    Tags,
}

impl Sharing<'_> {
    /// Decides who may receive a response. If it continues cached parts, its `head` receives their headers.
    pub(crate) fn decide(&self, head: &mut Parts, time: ResponseTime, occasion: Occasion<'_>) -> Decision {
        let mut cacheability = self.cacheability(head, time);
        let mut is_stream = false;
        if let Occasion::New { is_stream_call } = occasion {
            if let Some(freshness) = self.as_stream(head, &cacheability, is_stream_call) {
                is_stream = true;
                // Even a stream that ends immediately must not be stored, unless it says so: a client would reconnect, and receive the
                // finished stream again and again.
                if is_stream_call || !matches!(cacheability, Cacheability::Cacheable(_)) {
                    cacheability = Cacheability::WaitingOnly(freshness);
                }
            }
            // Only now, because the headers of another response must not permit sharing this one.
            if let Some(older) = self.part.and_then(|part| part.completes.as_ref())
                && self.range(head).is_some()
                && continues(older, &head.headers)
            {
                inherit(&mut head.headers, older);
            }
        }

        let is_permitted = match occasion {
            Occasion::New { .. } => true,
            // A cookie or an extension in a 304 is for the client of the leader, although it is not part of the renewed response.
            Occasion::Renewed { not_modified, .. } => {
                !not_modified.headers.contains_key(SET_COOKIE)
                    && !self.config.cache.extensions.has_unknown(&not_modified.extensions)
            }
            // "Responses to POST requests are only cacheable when they include explicit freshness information" (RFC 9110 §9.3.3).
            Occasion::Posted => {
                matches!(cacheability, Cacheability::Cacheable(_)) && self.declared_lifetime(head, time).is_some()
            }
        };
        let shared = match cacheability.freshness_mut().filter(|_| is_permitted) {
            Some(freshness) => self.shared_head(head, freshness.clone(), occasion),
            None => Err(Unshared::Head),
        };
        Decision { cacheability, is_stream, shared }
    }

    fn shared_head(&self, head: &Parts, freshness: Freshness, occasion: Occasion<'_>) -> Result<SharedHead, Unshared> {
        let cached = if let Occasion::Renewed { cached, .. } = occasion { Some(cached) } else { None };
        let tags = self.tags(head, cached.map_or(&[], StoredResponse::tags)).map_err(|UnknownTags| Unshared::Tags)?;
        let length = match self.range(head) {
            // No body follows a 304, or the response to a `HEAD`.
            _ if cached.is_some() => None,
            Some(range) => Some(range.length()),
            None if self.method == Method::HEAD => None,
            None => declared_length(head).map_err(|_| Unshared::Head)?,
        };
        let selection = self.selection(head, cached.and_then(StoredResponse::selection));
        Ok(SharedHead { freshness, tags, selection, length })
    }

    /// Returns the lifetime that the headers of a response declare.
    pub(crate) fn declared_lifetime(&self, head: &Parts, time: ResponseTime) -> Option<Duration> {
        let directives = ResponseDirectives::of(&head.headers, self.config.cache.targeted_headers());
        explicit_lifetime(head, &directives, time.received_at)
    }

    fn cacheability(&self, head: &Parts, time: ResponseTime) -> Cacheability {
        // The application has declared other methods to be reads.
        let method = if self.method == Method::HEAD { &Method::HEAD } else { &Method::GET };
        let request = RequestInfo { method, headers: self.headers, has_credentials: self.has_credentials };
        // A part is cached by the same rules as the whole response (RFC 9111 §3.3).
        let whole = self.range(head).map(|_| {
            let mut whole = head.clone();
            whole.status = StatusCode::OK;
            whole
        });
        let mut cacheability = cacheability(&self.config.cache, request, whole.as_ref().unwrap_or(head), time);
        if !self.is_get_or_head()
            && let Some(freshness) = cacheability.freshness_mut()
        {
            if freshness.is_always_validated {
                return Cacheability::Uncacheable { evicts: true };
            }
            freshness.has_validator = false;
        }
        if let Some(freshness) = cacheability.freshness_mut() {
            freshness.excluded_headers.extend(self.config.tags.removed_headers().cloned());
        }
        if let Cacheability::Cacheable(freshness) = &mut cacheability {
            let fresh = freshness.fresh_for();
            freshness.lifetime -= fresh - self.jitter.shorten(fresh);
        }
        cacheability
    }

    /// Returns how a response may be used, if it is a stream that the application shares from its first byte.
    fn as_stream(&self, head: &Parts, cacheability: &Cacheability, is_stream_call: bool) -> Option<Freshness> {
        let config = self.config;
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
    fn range(&self, head: &Parts) -> Option<ContentRange> {
        let is_part = self.part.is_some() && head.status == StatusCode::PARTIAL_CONTENT;
        if is_part { ContentRange::of(head.status, &head.headers) } else { None }
    }

    /// Returns the tags of a response, and those of the response that it renews.
    fn tags(&self, head: &Parts, renewed: &[Tag]) -> Result<Vec<Tag>, UnknownTags> {
        let of_rules = self.key.tags();
        let mut known: Vec<_> = renewed.iter().copied().filter(|tag| !of_rules.contains(&tag.0)).collect();
        if self.config.family.has_collections()
            && let Some(request) = self.head
        {
            known.extend(parent_tags(self.key, original(request).path()));
        }
        let mut tags = self.config.tags.of(self.key, self.head.map(Removed::as_received).as_deref(), head, &known)?;
        // They are stored, so that replicas without the rules obey their purges. They do not count against the limit.
        tags.extend(of_rules.iter().copied().map(Tag));
        Ok(tags)
    }

    /// Returns the headers that select a response, and those that selected the response it renews.
    pub(crate) fn selection(&self, head: &Parts, renewed: Option<&Selection>) -> Option<Selection> {
        let selection = Selection::of_response(&head.headers, renewed, self.headers)?;
        let by_meaning = self.config.cache.http.as_ref().is_some_and(|http| http.normalizes);
        Some(if by_meaning && head.status.is_success() {
            selection.with_language(&head.headers, self.headers)
        } else {
            selection
        })
    }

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
        !self.config.cache.body_checks.is_empty()
            && head.status.is_success()
            && head.status != StatusCode::PARTIAL_CONTENT
            && self.method != Method::HEAD
    }

    pub(crate) fn verdict(&self, head: &Parts, recorded: &Recorded) -> Verdict {
        let config = self.config;
        match recorded {
            Recorded::Complete((body, _)) if self.checks_body(head) => {
                config.cache.body_checks.verdict(head, body, config.limits.max_body)
            }
            _ => Verdict::Passed,
        }
    }

    pub(crate) fn follows_headers(&self) -> bool {
        self.config.cache.http.is_some()
    }

    /// Returns whether conditional headers apply: they have another meaning for other methods.
    pub(crate) fn is_get_or_head(&self) -> bool {
        matches!(self.method, Method::GET | Method::HEAD)
    }
}

impl Decision {
    /// Returns whether the body may end up in the cache, or is at least recorded for waiting requests.
    pub(crate) fn is_recorded(&self) -> bool {
        !self.is_stream || matches!(self.cacheability, Cacheability::Cacheable(_))
    }
}

impl SharedHead {
    /// Returns the copy of a new response, still without its body.
    pub(crate) fn into_stored(self, config: &Config, head: &Parts) -> StoredResponse {
        let targets = config.cache.targeted_headers();
        StoredResponse::new(head, self.freshness, targets, self.selection, Bytes::new(), None).with_tags(self.tags)
    }
}

impl Unshared {
    pub(crate) fn has_unknown_tags(self) -> bool {
        matches!(self, Self::Tags)
    }

    /// Returns the label for metrics, and the header to blame if there is one.
    pub(crate) fn reason(self, config: &Config, head: &Parts) -> (&'static str, Option<String>) {
        match self {
            Self::Head => refusal(&config.cache, head),
            Self::Tags => ("tags", None),
        }
    }
}
