//! The list of the cached parts of a URI.
//!
//! Each part is the response to a `Range` request, under a variant of the URI's key. The list is one more variant, so an invalidation
//! removes all of them. It only helps to find parts: each part is checked when it is read.

use std::{
    ops::Range,
    sync::Arc,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use http::{
    HeaderMap, Response,
    header::{CONTENT_TYPE, IF_RANGE, RANGE},
};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::context::Context;
use crate::{
    group::{Answer, Options, Source, StoredValue, Work, WorkResult},
    key::{Digest, Key},
    middleware::response::{
        selection::{EncodedSelection, Selection},
        stored::StoredResponse,
    },
    semantics::{
        freshness::Freshness,
        partial::{ContentRange, strong_validator},
        vary::selecting_values,
    },
};

/// The greatest number of listed parts of a representation. Older ones still serve requests for exactly their range.
const MAX_PARTS: usize = 1024;

/// The greatest number of representations of a URI, such as languages.
const MAX_REPRESENTATIONS: usize = 4;

/// The cached parts of one representation.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Representation {
    /// Increases when the representation changes, so that its new parts have other keys.
    pub(super) generation: u64,
    /// The digest of its strong validator.
    validator: Option<[u8; 16]>,
    pub(super) total: u64,
    pub(super) parts: Vec<ListedPart>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct ListedPart {
    pub(super) bytes: Range<u64>,
    pub(super) id: PartId,
    fresh_for: Duration,
}

/// The digest of a request for a part.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PartId([u8; 16]);

impl PartId {
    pub(super) fn new(request: &HeaderMap, generation: u64) -> Self {
        Self(Digest::of(&[&selecting_values(&[RANGE, IF_RANGE], request)[..], &generation.to_be_bytes()].concat()).0)
    }

    pub(super) fn key(self, base: &Key) -> Key {
        index_key(base).variant(self.0)
    }
}

/// A request for a part of a representation.
pub(super) struct PartRequest {
    /// The key of the whole response.
    pub(super) base: Key,
    pub(super) id: PartId,
    /// The headers of the cached parts that it completes.
    pub(super) completes: Option<HeaderMap>,
}

type Index<'a> = Vec<(Option<EncodedSelection<'a>>, Representation)>;

fn index_key(base: &Key) -> Key {
    base.variant("ranges")
}

/// Returns the list without the parts that have expired. A list that cannot be read is empty.
fn decode(stored: &StoredValue<StoredResponse>) -> Index<'_> {
    let mut index: Index<'_> = postcard::from_bytes(stored.value.body()).unwrap_or_default();
    let age = stored.stored_at.elapsed();
    for (_, representation) in &mut index {
        representation.parts.retain_mut(|part| {
            part.fresh_for = part.fresh_for.saturating_sub(age);
            !part.fresh_for.is_zero()
        });
    }
    index
}

/// Removes the representation that a request selects from the list.
fn take(index: &mut Index<'_>, request: &HeaderMap) -> Option<Representation> {
    let matches = |selection| Selection::decode(selection).is_ok_and(|selection| selection.matches(request));
    let place = index.iter().position(|(selection, _)| selection.clone().is_none_or(matches))?;
    Some(index.remove(place).1)
}

/// Returns the parts for a request with these headers, within the time limit for the backend.
pub(super) async fn listed(context: &Context, base: &Key, request: &HeaderMap) -> Option<Representation> {
    if context.engine.is_slow(base) {
        return None;
    }
    let stored =
        timeout(context.engine.budget(), context.engine.get_at_any_age(&index_key(base))).await.ok()?.ok()??;
    take(&mut decode(&stored), request)
}

/// A part that is being added to the list.
struct NewPart {
    id: PartId,
    range: ContentRange,
    head: StoredResponse,
    request: HeaderMap,
}

impl PartRequest {
    /// Adds the response to the list, within the time limit for the backend. Its body may still be on its way.
    pub(super) async fn list(&self, context: &Context, head: &StoredResponse, request: &HeaderMap) {
        let Some(range) = ContentRange::of(head.status(), head.headers()) else { return };
        // After `If-Range`, a server may omit the headers that this client has already (RFC 9110 §15.3.7).
        let lacks_headers =
            self.completes.is_none() && request.contains_key(IF_RANGE) && !head.headers().contains_key(CONTENT_TYPE);
        if lacks_headers || range.length() > context.config.limits.max_body || head.freshness().fresh_for().is_zero() {
            return;
        }
        let part = Arc::new(NewPart { id: self.id, range, head: head.clone(), request: request.clone() });
        let options = Options { strict: true, ..Options::default() };
        // A flight has one leader in the fleet, so concurrent changes do not overwrite each other.
        let add = async {
            loop {
                let part = Arc::clone(&part);
                let work: Work<StoredResponse> =
                    Box::new(move |start| Box::pin(async move { part.add_to(start.previous.as_ref()) }));
                let (answer, _) = context.engine.coalesce(index_key(&self.base), work, &options).await;
                if !matches!(answer, Answer::Value(_, Source::JoinedHere | Source::JoinedElsewhere)) {
                    return;
                }
            }
        };
        let _ = timeout(context.engine.budget(), add).await;
    }
}

impl NewPart {
    fn add_to(&self, previous: Option<&StoredValue<StoredResponse>>) -> WorkResult<StoredResponse> {
        let mut index = previous.map(decode).unwrap_or_default();
        let validator =
            strong_validator(self.head.headers(), SystemTime::now()).map(|line| Digest::of(line.as_bytes()).0);
        let ContentRange { bytes, total } = self.range.clone();
        let mut own = match take(&mut index, &self.request) {
            Some(known) if (known.validator, known.total) == (validator, total) => known,
            changed => {
                let generation = changed.map_or(0, |changed| changed.generation.wrapping_add(1));
                Representation { generation, validator, total, parts: Vec::new() }
            }
        };
        own.parts.retain(|part| part.id != self.id && part.bytes != bytes);
        own.parts.insert(0, ListedPart { bytes, id: self.id, fresh_for: self.head.freshness().fresh_for() });
        own.parts.truncate(MAX_PARTS);
        index.insert(0, (self.head.selection().map(Selection::encode), own));
        index.truncate(MAX_REPRESENTATIONS);

        let keep =
            index.iter().flat_map(|(_, listed)| &listed.parts).map(|part| part.fresh_for).max().unwrap_or_default();
        let body = Bytes::from(postcard::to_stdvec(&index).expect("numbers and lists can be encoded"));
        let value = StoredResponse::new(&Response::new(()).into_parts().0, Freshness::default(), &[], None, body, None);
        // A purge removes the list with its parts.
        let value = value.with_tags(self.head.tags().to_vec());
        // It is never fresh, so that the next change runs as well.
        WorkResult::Value { value, fresh: Duration::ZERO, stale: Duration::ZERO, keep, earlier_cost: Duration::ZERO }
    }
}
