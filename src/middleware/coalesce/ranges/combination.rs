//! One response from cached parts, and at most one part from the inner service.

use std::{ops::Range, time::SystemTime};

use bytes::Bytes;
use http::{
    HeaderMap, Response, StatusCode,
    header::{CONTENT_LENGTH, CONTENT_RANGE, TRANSFER_ENCODING},
    response::Parts,
};
use http_body_util::BodyExt;

use super::part_index::Representation;
use crate::{
    backend::Use,
    engine::{Reservation, Source},
    key::Key,
    middleware::{
        body::reply_body::{Reply, ReplyBody},
        coalesce::{
            lookup::{CacheLookup, find},
            respond::stored_to_response,
        },
        context::Context,
        response::stored::StoredResponse,
    },
    semantics::{
        cache_control::RequestDirectives,
        downstream::declares_lifetime,
        partial::{ContentRange, DESCRIBE_CONTENT, continues, cover, inherit, strong_validator},
    },
};

/// The greatest number of parts in a response. Each needs an exchange with the backend.
const MAX_PARTS: usize = 64;

/// The greatest length of a combined response, as a multiple of `Limits::max_body`. All parts are read before the first byte is sent,
/// because the backend can lose one at any time.
const MAX_BODIES: u64 = 16;

/// Cached parts of one representation, for one request.
pub(super) struct Combination {
    wanted: ContentRange,
    /// The bytes that the parts lack. It can be empty.
    pub(super) missing: ContentRange,
    /// The position and the bytes of each part.
    parts: Vec<(u64, Bytes)>,
    /// The headers of all parts, without their lifetimes. Those of newer parts replace those of older ones.
    pub(super) headers: HeaderMap,
    newest: (StoredResponse, Source),
    reservation: Reservation,
}

/// A body that counts against a budget until its client has received it.
struct CountedBytes {
    bytes: Vec<u8>,
    _reservation: Reservation,
}

impl AsRef<[u8]> for CountedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Combination {
    /// Reads the parts with the wanted bytes. Returns `None` if they are of no use, or lack more than one response can add.
    pub(super) async fn read(
        context: &Context,
        base: &Key,
        request: &HeaderMap,
        listed: &Representation,
        wanted: Range<u64>,
    ) -> Option<Self> {
        let ranges: Vec<_> = listed.parts.iter().map(|part| part.bytes.clone()).collect();
        let (chosen, missing) = cover(&ranges, wanted.clone(), MAX_PARTS);
        let within = |bytes| ContentRange { bytes, total: listed.total };
        let wanted = within(wanted);
        let missing = within(missing);
        let limits = &context.config.limits;
        if missing.length() > limits.max_body || wanted.length() > limits.max_body.saturating_mul(MAX_BODIES) {
            return None;
        }
        let is_combined = chosen.len() > 1 || !missing.bytes.is_empty();
        let mut reservation = context.shared.combined.reserve_nothing();
        if is_combined && !reservation.grow(usize::try_from(wanted.length()).ok()?, limits.max_buffered) {
            return None;
        }
        let mut found = Vec::new();
        let mut parts = Vec::new();
        for part in chosen.into_iter().map(|index| &listed.parts[index]) {
            let lookup =
                find(context, &part.id.key(base), request, &RequestDirectives::default(), Use::InsteadOfError).await;
            let CacheLookup::Usable(stored, Source::Hit { age }) = lookup else { return None };
            let range = ContentRange::of(stored.status(), stored.headers())?;
            if range != within(part.bytes.clone()) || range.length() != stored.body().len() as u64 {
                return None;
            }
            parts.push((range.bytes.start, stored.body().clone()));
            found.push((age, stored));
        }
        found.sort_by_key(|(age, _)| *age);
        let (age, newest) = found.first()?.clone();
        let now = SystemTime::now();
        let mut headers = HeaderMap::new();
        for (_, part) in &found {
            if is_combined && strong_validator(part.headers(), now)? != strong_validator(newest.headers(), now)? {
                return None;
            }
            inherit(&mut headers, part.headers());
        }
        // Each response has its own permission to be cached (RFC 9110 §15.3.7).
        let lifetimes: Vec<_> = headers.keys().filter(|name| declares_lifetime(name)).cloned().collect();
        for name in lifetimes.iter().chain(context.config.cache.targeted_headers()) {
            headers.remove(name);
        }
        Some(Self { wanted, missing, parts, headers, newest: (newest, Source::Hit { age }), reservation })
    }

    /// Returns the head of the newest part, as that of a hit.
    pub(super) fn cached_head(&self, context: &Context) -> Parts {
        let (stored, source) = self.newest.clone();
        stored_to_response(&context.config, stored, source).into_parts().0
    }

    /// Adds the missing bytes from a 206. Returns `None` if it belongs to another representation, or lacks some of them.
    pub(super) async fn complete(mut self, head: &Parts, mut body: ReplyBody) -> Option<Self> {
        let ContentRange { bytes, total } = ContentRange::of(head.status, &head.headers)?;
        let Range { start, end } = self.missing.bytes;
        if total != self.missing.total
            || bytes.start > start
            || bytes.end < end
            || !continues(&self.headers, &head.headers)
        {
            return None;
        }
        let mut position = bytes.start;
        let mut received = Vec::new();
        while position < end {
            let data = body.frame().await?.ok()?.into_data().ok()?;
            received.extend_from_slice(&slice(position, &data, start..end));
            position = position.saturating_add(data.len() as u64);
        }
        self.parts.push((start, received.into()));
        Some(self)
    }

    /// Returns the wanted bytes as a 200 or 206. `head` is that of the newest part.
    pub(super) fn into_response(mut self, mut head: Parts, status: StatusCode) -> Reply {
        let Range { start, end } = self.wanted.bytes;
        let body = if let [(position, data)] = &self.parts[..] {
            slice(*position, data, start..end)
        } else {
            self.parts.sort_by_key(|(position, _)| *position);
            let mut bytes = Vec::with_capacity(self.wanted.length() as usize);
            for (position, data) in &self.parts {
                bytes.extend_from_slice(&slice(*position, data, start + bytes.len() as u64..end));
            }
            Bytes::from_owner(CountedBytes { bytes, _reservation: self.reservation })
        };
        inherit(&mut head.headers, &self.headers);
        for name in DESCRIBE_CONTENT.iter().chain([&TRANSFER_ENCODING]) {
            head.headers.remove(name);
        }
        head.headers.insert(CONTENT_LENGTH, body.len().into());
        if status == StatusCode::PARTIAL_CONTENT {
            head.headers.insert(CONTENT_RANGE, self.wanted.content_range());
        }
        head.status = status;
        Response::from_parts(head, ReplyBody::complete(body, None))
    }
}

/// Returns the wanted bytes of data that begins at `position`.
fn slice(position: u64, data: &Bytes, wanted: Range<u64>) -> Bytes {
    let offset = |byte: u64| byte.saturating_sub(position).min(data.len() as u64) as usize;
    data.slice(offset(wanted.start)..offset(wanted.end))
}
