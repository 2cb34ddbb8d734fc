//! The part of a response that other clients may receive, and its binary format.
//!
//! ```text
//! version: u8 | length of the head: u32, big-endian | head: postcard | body
//! ```
//!
//! The body comes last, so that decoding slices it out of the received buffer. The head contains the length of the body, so
//! that a truncated response does not decode.
//!
//! # Compatibility
//!
//! A response of another `VERSION` is a cache miss, so builds with a common key share responses only while this format
//! stays the same. New data belongs in an optional field of the backend's record.
//!
//! The list of targeted headers ends with [`ACCESS`], because 0.2 shares the keys of some `outgoing()` layers. It records the audience of a
//! response there, and keeps the responses of any audience under those keys.

use std::{sync::Arc, time::Duration};

use bytes::{BufMut, Bytes, BytesMut};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header::AGE, response::Parts};
use serde::{Deserialize, Serialize};

use super::selection::{EncodedSelection, Selection};
use crate::{
    backend::{FreshTime, Tag},
    codec::{Codec, CodecError},
    semantics::{
        cache_control::ResponseDirectives,
        freshness::Freshness,
        headers::{describes_request, is_token},
        partial::ContentRange,
        shareable::{is_shareable_stream, must_not_share},
        validators::has_validator,
        vary::Vary,
    },
};

const VERSION: u8 = 4;

/// Says that a response is for all requests with its key. Other texts after these prefixes name a route, ignored credentials or a depth.
const ACCESS: [&str; 2] = ["sf-access-0-", "sf-depth-0"];

/// A cached or shared response. Cloning is cheap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredResponse {
    head: Arc<Head>,
    body: Bytes,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Head {
    status: StatusCode,
    freshness: Freshness,
    /// The headers that replaced `Cache-Control`.
    targeted_headers: Vec<HeaderName>,
    selection: Option<Selection>,
    headers: HeaderMap,
    trailers: Option<HeaderMap>,
    /// It lacks [`ACCESS`], so it may be protected by a check that this layer's requests have not passed.
    is_foreign: bool,
    /// Not encoded, because the backend's record contains them.
    tags: Vec<Tag>,
    /// A write has expired the response, or made it provisional. The record contains this too.
    is_provisional: bool,
}

impl StoredResponse {
    /// Copies a response without the headers that are about one connection, request or user.
    pub(crate) fn new(
        head: &Parts,
        freshness: Freshness,
        targeted_headers: &[HeaderName],
        selection: Option<Selection>,
        body: Bytes,
        trailers: Option<HeaderMap>,
    ) -> Self {
        let headers = freshness.shared_headers(&head.headers);
        let trailers = trailers.map(|trailers| freshness.shared_headers(&trailers));
        let status = head.status;
        let targeted_headers = targeted_headers.to_vec();
        let tags = Vec::new();
        let head = Head {
            status,
            freshness,
            targeted_headers,
            selection,
            headers,
            trailers,
            is_foreign: false,
            tags,
            is_provisional: false,
        };
        Self { head: Arc::new(head), body }
    }

    /// Returns whether an earlier version has stored the response for another audience, or without recording for whom.
    pub(crate) fn is_foreign(&self) -> bool {
        self.head.is_foreign
    }

    pub(crate) fn with_tags(mut self, tags: Vec<Tag>) -> Self {
        if *self.tags() != *tags {
            Arc::make_mut(&mut self.head).tags = tags;
        }
        self
    }

    /// Returns the tags of a new or renewed response.
    pub(crate) fn tags(&self) -> &[Tag] {
        &self.head.tags
    }

    /// Returns the tags for its record. A response that is stored again in place of an error stays provisional.
    pub(crate) fn record_tags(&self) -> Vec<Tag> {
        self.tags().iter().copied().chain(self.is_provisional().then_some(Tag::PROVISIONAL)).collect()
    }

    /// Returns whether the response may lack a write that the layer knows of.
    pub(crate) fn is_provisional(&self) -> bool {
        self.head.is_provisional
    }

    /// Shortens the lifetime of the response to that of its record, if a write has touched the record.
    pub(crate) fn set_fresh_time(&mut self, FreshTime { length, is_provisional }: FreshTime) {
        if is_provisional {
            let Head { freshness, is_provisional, .. } = Arc::make_mut(&mut self.head);
            freshness.lifetime = freshness.lifetime.min(freshness.age.saturating_add(length));
            *is_provisional = true;
        }
    }

    /// Returns the times for which the response can be reused. They count from the moment when it was stored.
    pub(crate) fn freshness(&self) -> &Freshness {
        &self.head.freshness
    }

    pub(crate) fn status(&self) -> StatusCode {
        self.head.status
    }

    pub(crate) fn headers(&self) -> &HeaderMap {
        &self.head.headers
    }

    pub(crate) fn body(&self) -> &Bytes {
        &self.body
    }

    pub(crate) fn trailers(&self) -> Option<&HeaderMap> {
        self.head.trailers.as_ref()
    }

    /// Replaces the head, and keeps the body and the trailers.
    pub(crate) fn with_head(
        &self,
        head: &Parts,
        freshness: Freshness,
        targeted_headers: &[HeaderName],
        selection: Option<Selection>,
    ) -> Self {
        Self::new(head, freshness, targeted_headers, selection, self.body.clone(), self.head.trailers.clone())
    }

    pub(crate) fn with_freshness(&self, freshness: Freshness) -> Self {
        Self { head: Arc::new(Head { freshness, ..Head::clone(&self.head) }), body: self.body.clone() }
    }

    /// Returns the response as it is `time` after it was received.
    pub(crate) fn aged(&self, time: Duration) -> Self {
        let freshness = self.freshness();
        self.with_freshness(Freshness { age: freshness.age.saturating_add(time), ..freshness.clone() })
    }

    pub(crate) fn with_body(mut self, body: Bytes, trailers: Option<HeaderMap>) -> Self {
        self.body = body;
        if let Some(trailers) = trailers {
            let head = Arc::make_mut(&mut self.head);
            head.trailers = Some(head.freshness.shared_headers(&trailers));
        }
        self
    }

    /// Returns the request headers that selected the response, if it has `Vary`.
    pub(crate) fn selection(&self) -> Option<&Selection> {
        self.head.selection.as_ref()
    }

    /// Returns whether a request with these headers may receive the response under its key.
    pub(crate) fn serves(&self, request: &HeaderMap) -> bool {
        !self.is_foreign() && self.selection().is_none_or(|selection| selection.matches(request))
    }

    /// Returns the status, the headers, the body and the trailers.
    pub(crate) fn into_parts(self) -> (StatusCode, HeaderMap, Bytes, Option<HeaderMap>) {
        match Arc::try_unwrap(self.head) {
            Ok(Head { status, headers, trailers, .. }) => (status, headers, self.body, trailers),
            Err(head) => (head.status, head.headers.clone(), self.body, head.trailers.clone()),
        }
    }
}

/// The encoded head. Its fields borrow from the input, so that a forged length allocates no more than the input contains.
#[derive(Serialize, Deserialize)]
struct EncodedHead<'a> {
    status: u16,
    /// The age, the lifetime, and the times for `stale-while-revalidate` and `stale-if-error`.
    times_ms: [u64; 4],
    never_stale: bool,
    is_always_validated: bool,
    body_length: u64,
    #[serde(borrow)]
    targeted_headers: Vec<&'a str>,
    #[serde(borrow)]
    selection: Option<EncodedSelection<'a>>,
    #[serde(borrow)]
    headers: Lines<'a>,
    #[serde(borrow)]
    trailers: Option<Lines<'a>>,
}

/// Names and values of headers, in order.
type Lines<'a> = Vec<(&'a str, &'a [u8])>;

/// Encodes and decodes responses in the format of this module.
pub(crate) struct ResponseCodec;

impl Codec<StoredResponse> for ResponseCodec {
    fn encode(&self, stored: &StoredResponse) -> Result<Bytes, CodecError> {
        let StoredResponse { head, body } = stored;
        let freshness = &head.freshness;
        let access = ACCESS.into_iter().filter(|_| !head.is_foreign);
        let encoded = postcard::to_vec(&EncodedHead {
            status: head.status.as_u16(),
            times_ms: [freshness.age, freshness.lifetime, freshness.stale_while_revalidate, freshness.stale_if_error]
                .map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX)),
            never_stale: freshness.never_stale,
            is_always_validated: freshness.is_always_validated,
            body_length: body.len() as u64,
            targeted_headers: head.targeted_headers.iter().map(HeaderName::as_str).chain(access).collect(),
            selection: head.selection.as_ref().map(Selection::encode),
            headers: lines(&head.headers),
            trailers: head.trailers.as_ref().map(lines),
        })?;
        let mut payload = BytesMut::with_capacity(5 + encoded.len() + body.len());
        payload.put_u8(VERSION);
        payload.put_u32(u32::try_from(encoded.len())?);
        payload.put_slice(&encoded);
        payload.put_slice(body);
        Ok(payload.freeze())
    }

    fn decode(&self, payload: Bytes) -> Result<StoredResponse, CodecError> {
        Self::decode_as(payload, Content::Response)
    }
}

/// What a payload contains.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Content {
    Response,
    /// A head whose body is streamed.
    Head,
    /// The same, and it may be an event stream.
    StreamHead,
}

impl ResponseCodec {
    /// Decodes the head of a response whose body is streamed.
    pub(crate) fn decode_head(payload: Bytes, shares_streams: bool) -> Result<StoredResponse, CodecError> {
        Self::decode_as(payload, if shares_streams { Content::StreamHead } else { Content::Head })
    }

    fn decode_as(payload: Bytes, content: Content) -> Result<StoredResponse, CodecError> {
        let (head, body) = split(&payload).ok_or("the stored response has another version, or is truncated")?;
        let (mut head, rest) = postcard::take_from_bytes::<EncodedHead<'_>>(head)?;
        if !rest.is_empty() || head.body_length != body.len() as u64 {
            return Err("the lengths in the stored response do not match its content".into());
        }
        let status = StatusCode::from_u16(head.status)?;
        let headers = header_map(head.headers)?;
        let is_foreign = !head.targeted_headers.ends_with(&ACCESS);
        for prefix in ["sf-depth-", "sf-access-"] {
            head.targeted_headers.pop_if(|name| name.starts_with(prefix));
        }
        let targeted_headers =
            head.targeted_headers.into_iter().map(HeaderName::try_from).collect::<Result<Vec<_>, _>>()?;
        let directives = ResponseDirectives::of(&headers, &targeted_headers);
        let directives = if head.is_always_validated { directives.after_validation() } else { directives };
        let is_part = status == StatusCode::PARTIAL_CONTENT
            && ContentRange::of(status, &headers)
                .is_some_and(|range| content != Content::Response || range.length() == head.body_length);
        let is_stream = content == Content::StreamHead && is_shareable_stream(status, &headers, &directives);
        if !is_stream && must_not_share(if is_part { StatusCode::OK } else { status }, &headers, &directives) {
            return Err("the stored response is for one client only".into());
        }
        let selection = head.selection.map(Selection::decode).transpose()?;
        let mut selecting: Vec<_> =
            selection.iter().flat_map(|selection| selection.names.iter().map(HeaderName::as_str)).collect();
        selecting.sort_unstable();
        let Vary::On(names) = Vary::of(&headers) else { unreachable!("such a response must not be shared") };
        if !names.iter().all(|name| selecting.binary_search(&name.as_str()).is_ok()) {
            return Err("the stored response lacks the values of a header in its `Vary`".into());
        }
        let [age, lifetime, stale_while_revalidate, stale_if_error] = head.times_ms.map(Duration::from_millis);
        let freshness = Freshness {
            for_waiters: true,
            age,
            lifetime,
            stale_while_revalidate,
            stale_if_error,
            never_stale: head.never_stale,
            is_always_validated: head.is_always_validated,
            has_validator: has_validator(&headers),
            excluded_headers: Vec::new(),
        };
        let mut trailers = head.trailers.map(header_map).transpose()?;
        // The build that stored the response may have known fewer names of tokens.
        if let Some(trailers) = trailers.as_mut().filter(|trailers| trailers.keys().any(is_token)) {
            *trailers = freshness.shared_headers(trailers);
        }
        Ok(StoredResponse {
            head: Arc::new(Head {
                status,
                freshness,
                targeted_headers,
                selection,
                headers,
                trailers,
                is_foreign,
                tags: Vec::new(),
                is_provisional: false,
            }),
            body: payload.slice_ref(body),
        })
    }
}

/// Like [`ResponseCodec`], for layers whose hits have an `Age`. Adding that line to each hit would take longer than changing it.
pub(crate) struct CodecWithAge;

impl Codec<StoredResponse> for CodecWithAge {
    fn encode(&self, stored: &StoredResponse) -> Result<Bytes, CodecError> {
        ResponseCodec.encode(stored)
    }

    fn decode(&self, payload: Bytes) -> Result<StoredResponse, CodecError> {
        let mut stored = ResponseCodec.decode(payload)?;
        Arc::make_mut(&mut stored.head).headers.try_insert(AGE, HeaderValue::from_static("0"))?;
        Ok(stored)
    }
}

/// Returns the encoded head and the body of a payload.
fn split(payload: &[u8]) -> Option<(&[u8], &[u8])> {
    let (&version, rest) = payload.split_first()?;
    let (length, rest) = rest.split_first_chunk()?;
    let length = usize::try_from(u32::from_be_bytes(*length)).ok()?;
    if version == VERSION { rest.split_at_checked(length) } else { None }
}

/// Encodes the trailers of a streamed body. The result is never empty.
pub(crate) fn encode_trailers(trailers: &HeaderMap) -> Bytes {
    postcard::to_vec(&lines(trailers)).expect("lines are only text and bytes").into()
}

pub(crate) fn decode_trailers(bytes: &[u8]) -> Option<HeaderMap> {
    header_map(postcard::from_bytes(bytes).ok()?).ok()
}

fn lines(headers: &HeaderMap) -> Lines<'_> {
    headers.iter().map(|(name, line)| (name.as_str(), line.as_bytes())).collect()
}

fn header_map(lines: Lines<'_>) -> Result<HeaderMap, CodecError> {
    // Without a capacity, and with `try_append`: the input may contain more lines than a map can hold.
    let mut headers = HeaderMap::new();
    // The build that stored the lines may have known fewer names of request ids and rate limits.
    for (name, line) in lines.into_iter().filter(|(name, _)| !describes_request(name)) {
        headers.try_append(HeaderName::try_from(name)?, HeaderValue::from_bytes(line)?)?;
    }
    Ok(headers)
}

#[cfg(test)]
mod tests;
