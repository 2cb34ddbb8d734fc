//! Keeps the hits of an inner layer out of an outer layer's queue, on a replica that has not met the inner layer yet.
//!
//! Only a request that is sent on can show whether its route has an inner layer, and without one, that request runs beyond the limit. So
//! replicas note the routes with an inner layer in the backend. On such a route, one request at a time skips the queue as a *scout*, and
//! the others follow as soon as it has reached the inner layer.

use std::{future::pending, sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::sync::OwnedSemaphorePermit;

use crate::{
    backend::Tags,
    middleware::{context::Context, request::position::Destination},
};

/// A note outlives an inner layer that a deploy has removed by at most this time.
const NOTE_TTL: Duration = Duration::from_secs(600);

/// Why a request leaves the queue of the outer layer.
pub(super) enum Pass {
    /// Another request for its route has reached an inner layer.
    Known,
    /// The next scout of the route waits until this is dropped.
    Scout { _turn: OwnedSemaphorePermit },
}

/// Completes when a request need not wait for a permit of this layer.
pub(super) async fn until_passed_on(context: &Context, destination: &Destination) -> Pass {
    let position = context.position();
    let scout = async {
        if let Ok(turn) = position.scout_turns(destination).acquire_owned().await
            && context.engine.read_note(&position.note_key(destination)).await.is_some()
        {
            return Pass::Scout { _turn: turn };
        }
        pending().await
    };

    tokio::select! {
        biased;
        () = position.finds_inner_layer(destination) => {
            tell_fleet(context, destination);
            Pass::Known
        }
        scout = scout => scout,
    }
}

/// Notes that a request has reached an inner layer.
pub(super) fn confirm(context: &Context, destination: &Destination) {
    context.position().confirm(destination);
    tell_fleet(context, destination);
}

/// Notes that a request has succeeded without an inner layer, so that its route sends no more scouts.
pub(super) fn end_scouting(context: &Context, destination: &Destination) {
    if context.config.limits_bypassed() {
        context.position().scout_turns(destination).close();
    }
}

fn tell_fleet(context: &Context, destination: &Destination) {
    let position = context.position();
    if context.config.limits_bypassed() && position.is_note_due(destination) {
        let key = position.note_key(destination);
        let engine = Arc::clone(&context.engine);
        tokio::spawn(async move { engine.leave_note(&key, Bytes::new(), NOTE_TTL, Tags::default()).await });
    }
}
