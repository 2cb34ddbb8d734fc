//! A request that an outer layer leaves to an inner one.

use std::time::Duration;

use http::StatusCode;

use super::{
    respond::with_outcome,
    scout::{Pass, confirm, end_scouting},
};
use crate::{
    backend::Fence,
    key::Key,
    middleware::{
        body::reply_body::{Reply, ReplyBody},
        context::Context,
        inner::{InnerRequest, InnerResponse, InnerResult, PendingReply, ReplyResult},
        outcome::{BypassReason, Outcome},
        request::{gateway::add_flight, nesting::OuterFlight, sent_headers::SentHeaders},
    },
};

/// How a request comes to an inner layer.
pub(super) enum Handover {
    /// Earlier requests have reached one, so this request joins no flight.
    Expected,
    /// It has left the queue for a permit, because it may reach one.
    Queued(Box<InnerRequest>, Pass),
    /// It has led a flight, which has ended without a result.
    Sent(Delegated),
}

/// The request of a leader, on its way to an inner layer.
pub(super) struct Delegated {
    flight: OuterFlight,
    response: InnerResponse,
    /// The response whose validators the leader has added.
    pub(super) cached: Option<Box<Reply>>,
}

impl Delegated {
    /// Lets the inner layer continue, and returns its response. Call it when the flight has ended.
    pub(super) async fn response(self) -> ReplyResult {
        drop(self.flight);
        let mut response = self.response.await?;

        // Middleware may have answered before the inner layer.
        response.extensions_mut().get_or_insert(Outcome::Bypassed(BypassReason::Nested));
        Ok(match self.cached {
            // The condition is that of this layer, and not of the client.
            Some(cached) if response.status() == StatusCode::NOT_MODIFIED => *cached,
            _ => response.map(ReplyBody::untouched),
        })
    }
}

/// Sends the request that leads the flight with this `fence`, and returns its result, unless its route turns out to have an inner layer.
pub(super) fn send_as_leader<'a, S: FnOnce(Box<InnerRequest>) -> InnerResponse>(
    context: &'a Context,
    key: &Key,
    fence: Option<Fence>,
    mut request: Box<InnerRequest>,
    send: S,
) -> impl Future<Output = Result<InnerResult, Delegated>> + use<'a, S> {
    let position = context.position();
    let destination = position.destination(&request.head, key);
    let flight = OuterFlight::start(&mut request.head, position);
    if let Some(fence) = fence {
        add_flight(&mut request.head.headers, key, fence);
    }
    let mut response = send(request);

    async move {
        let Some(result) = flight.run(&mut response, position, &destination).await else {
            if flight.has_reached_inner_layer() {
                confirm(context, &destination);
            }
            return Err(Delegated { flight, response, cached: None });
        };
        // The body may still call inner layers, which must not end this flight any more.
        drop(flight);

        if result.as_ref().is_ok_and(|response| response.status().is_success()) {
            end_scouting(context, &destination);
        }
        Ok(result)
    }
}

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
