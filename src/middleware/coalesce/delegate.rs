//! A request that an outer layer leaves to an inner one.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use http::{Extensions, request::Parts};

use super::{
    respond::{stored_to_response, with_outcome},
    scout::{confirm, end_scouting},
};
use crate::{
    engine::Source,
    key::Key,
    middleware::{
        body::reply_body::{Reply, ReplyBody},
        context::Context,
        inner::{InnerRequest, PendingReply},
        outcome::{BypassReason, Outcome},
        request::{nesting::OuterFlight, sent_headers::SentHeaders},
        response::stored::StoredResponse,
    },
    sync::lock,
};

/// Sends a request towards the inner layer that is expected to decide about it, and learns whether it has arrived there.
#[expect(clippy::boxed_local, reason = "requests travel in their box, which keeps the futures of the callers small")]
pub(super) fn pass_on<'a>(context: &'a Context, key: &Key, mut request: Box<InnerRequest>) -> PendingReply<'a> {
    let position = context.position();
    let destination = position.destination(&request.head, key);
    let flight = OuterFlight::ended(&mut request.head, position);
    SentHeaders::restore(&mut request.head);
    let response = request.send();

    Box::pin(async move {
        let response = response.await?.map(ReplyBody::untouched);
        if flight.has_reached_inner_layer() {
            confirm(context, &destination);
            return Ok(response);
        }
        // A refusal by the middleware in between says nothing about what is behind it.
        if response.status().is_success() {
            end_scouting(context, &destination);
            position.refute(&destination);
        }
        Ok(with_outcome(response, Outcome::Bypassed(BypassReason::Nested), Duration::ZERO, None))
    })
}

/// The result of an inner layer's flight, for which a request has waited while it was still in the outer layer.
///
/// The request carries it through the middleware in between. Without a TTL it is not stored, and the handler would run again.
#[derive(Clone)]
pub(super) struct Awaited(Arc<Mutex<Option<(Key, StoredResponse, Source)>>>);

impl Awaited {
    pub(super) fn attach(extensions: &mut Extensions, key: Key, stored: StoredResponse, source: Source) {
        extensions.insert(Self(Arc::new(Mutex::new(Some((key, stored, source))))));
    }

    /// Returns the response, if this layer would have received it from the flight of `key`. A retry of the request does not find it again.
    pub(super) fn take(context: &Context, key: &Key, head: &Parts) -> Option<Reply> {
        let Self(awaited) = head.extensions.get()?;
        let (_, stored, source) = lock(awaited).take_if(|(flight, stored, _)| {
            flight == key
                && stored.serves(context.access(key), &head.headers)
                && !stored.freshness().is_always_validated
        })?;
        Some(stored_to_response(&context.config, stored, source))
    }
}
