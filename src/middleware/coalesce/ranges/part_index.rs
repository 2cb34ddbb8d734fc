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
    HeaderMap, Response, StatusCode,
    header::{CONTENT_TYPE, IF_RANGE, RANGE},
};
use serde::{Deserialize, Serialize};

use crate::{
    backend::{Tag, patient_timeout},
    engine::{Answer, Call, CallKind, Options, Source, StoredValue, Work, WorkResult},
    key::{Digest, Key},
    middleware::{
        context::Context,
        response::{
            selection::{EncodedSelection, Selection},
            stored::StoredResponse,
        },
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
pub(crate) struct Representation {
    /// Increases when the representation changes, so that its new parts have other keys.
    pub(crate) generation: u64,
    /// The digest of its strong validator.
    validator: Option<[u8; 16]>,
    pub(crate) total: u64,
    pub(crate) parts: Vec<ListedPart>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct ListedPart {
    pub(crate) bytes: Range<u64>,
    pub(crate) id: PartId,
    fresh_for: Duration,
}

/// The digest of a request for a part.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PartId([u8; 16]);

impl PartId {
    pub(crate) fn new(request: &HeaderMap, generation: u64) -> Self {
        Self(Digest::of(&[&selecting_values(&[RANGE, IF_RANGE], request)[..], &generation.to_be_bytes()].concat()).0)
    }

    pub(crate) fn key(self, base: &Key) -> Key {
        index_key(base).variant(self.0)
    }
}

/// A request for a part of a representation.
pub(crate) struct PartRequest {
    /// The key of the whole response.
    pub(crate) base: Key,
    pub(crate) id: PartId,
    /// The headers of the cached parts that it completes.
    pub(crate) completes: Option<HeaderMap>,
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

/// Returns the place of the representation that a request selects.
fn position(index: &Index<'_>, request: &HeaderMap) -> Option<usize> {
    let matches = |selection| Selection::decode(selection).is_ok_and(|selection| selection.matches(request));
    index.iter().position(|(selection, _)| selection.clone().is_none_or(matches))
}

/// Returns the parts for a request with these headers, within the time limit for the backend.
pub(crate) async fn listed(context: &Context, base: &Key, request: &HeaderMap) -> Option<Representation> {
    if context.engine.is_slow(base) {
        return None;
    }
    let stored = context.engine.within_budget(base, context.engine.get_at_any_age(&index_key(base))).await?.ok()??;
    let mut index = decode(&stored);
    position(&index, request).map(|place| index.remove(place).1)
}

impl PartRequest {
    /// Adds the response to the list, within the time limit for the backend. Its body may still be on its way.
    pub(crate) async fn list(&self, context: &Context, head: &StoredResponse, request: &HeaderMap) {
        let Some(range) = ContentRange::of(head.status(), head.headers()) else { return };
        // After `If-Range`, a server may omit the headers that this client has already (RFC 9110 §15.3.7).
        let lacks_headers =
            self.completes.is_none() && request.contains_key(IF_RANGE) && !head.headers().contains_key(CONTENT_TYPE);
        if lacks_headers || range.length() > context.config.limits.max_body || head.freshness().fresh_for().is_zero() {
            return;
        }
        let id = self.id;
        let head = head.clone();
        let request = request.clone();
        change(context, &self.base, move |previous| {
            let mut index = previous.map(decode).unwrap_or_default();
            let validator = validator(head.headers());
            let ContentRange { bytes, total } = range.clone();
            let mut own = match position(&index, &request).map(|place| index.remove(place).1) {
                Some(known) if (known.validator, known.total) == (validator, total) => known,
                changed => {
                    let generation = changed.map_or(0, |changed| changed.generation.wrapping_add(1));
                    Representation { generation, validator, total, parts: Vec::new() }
                }
            };
            own.parts.retain(|part| part.id != id && part.bytes != bytes);
            own.parts.insert(0, ListedPart { bytes, id, fresh_for: head.freshness().fresh_for() });
            own.parts.truncate(MAX_PARTS);
            index.insert(0, (head.selection().map(Selection::encode), own));
            index.truncate(MAX_REPRESENTATIONS);
            // A purge removes the list with its parts.
            encode(&index, longest_lifetime(&index), head.tags())
        })
        .await;
    }
}

impl Representation {
    /// Returns whether a response shows that the parts are of an earlier version.
    pub(crate) fn is_outdated_by(&self, status: StatusCode, headers: &HeaderMap) -> bool {
        match status {
            StatusCode::OK | StatusCode::PARTIAL_CONTENT => validator(headers) != self.validator,
            _ => matches!(status, StatusCode::NOT_FOUND | StatusCode::GONE),
        }
    }

    /// Removes the parts from the list, unless those of a later version have replaced them.
    pub(crate) async fn forget(self, context: &Context, base: &Key, request: HeaderMap) {
        change(context, base, move |previous| {
            let mut index = previous.map(decode).unwrap_or_default();
            // The new generation must last as long as the old parts.
            let keep = longest_lifetime(&index);
            if let Some(place) = position(&index, &request)
                && index[place].1.generation == self.generation
            {
                index[place].1 = Self { generation: self.generation.wrapping_add(1), ..Self::default() };
            }
            encode(&index, keep, previous.map_or(&[], |previous| &previous.tags.tags))
        })
        .await;
    }
}

fn validator(headers: &HeaderMap) -> Option<[u8; 16]> {
    strong_validator(headers, SystemTime::now()).map(|line| Digest::of(line.as_bytes()).0)
}

fn longest_lifetime(index: &Index<'_>) -> Duration {
    index.iter().flat_map(|(_, listed)| &listed.parts).map(|part| part.fresh_for).max().unwrap_or_default()
}

fn encode(index: &Index<'_>, keep: Duration, tags: &[Tag]) -> WorkResult<StoredResponse> {
    let body = Bytes::from(postcard::to_vec(index).expect("numbers and lists can be encoded"));
    let (head, ()) = Response::new(()).into_parts();
    let value = StoredResponse::new(&head, Freshness::default(), &[], None, body, None).with_tags(tags.to_vec());
    // It is never fresh, so that the next change runs as well.
    WorkResult::Value { value, fresh: Duration::ZERO, stale: Duration::ZERO, keep, earlier_cost: Duration::ZERO }
}

/// Replaces the list, within the time limit for the backend.
///
/// A flight has one leader in the fleet, so concurrent changes do not overwrite each other.
async fn change<F>(context: &Context, base: &Key, changed: F)
where
    F: Fn(Option<&StoredValue<StoredResponse>>) -> WorkResult<StoredResponse> + Send + Sync + 'static,
{
    let changed = Arc::new(changed);
    let call = Call::new(CallKind::Strict, Options::default());
    let lead = async {
        loop {
            let changed = Arc::clone(&changed);
            let work: Work<StoredResponse> =
                Box::new(move |start| Box::pin(async move { changed(start.previous.as_ref()) }));
            let (answer, _) = context.engine.coalesce(index_key(base), work, &call).await;
            if !matches!(answer, Answer::Value(_, Source::JoinedHere | Source::JoinedElsewhere)) {
                return;
            }
        }
    };
    let _ = patient_timeout(context.engine.budget(), lead).await;
}
