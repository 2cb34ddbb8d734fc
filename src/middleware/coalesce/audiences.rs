//! Asks the backend about the other audiences of a key: whether they still use it, and whether their refusals have made it uncacheable.
//!
//! `docs/internals/nesting.md` explains why each audience can need a [`Place`] of its own.

use std::{sync::Arc, time::Duration};

use http::{HeaderMap, StatusCode};

use crate::{
    backend::{BackendError, Tags},
    engine::WorkResult,
    key::Key,
    middleware::{
        context::Context,
        request::places::{NOTE_INTERVAL, Place},
        response::stored::StoredResponse,
    },
};

/// Outlasts the interval at which further results renew the note.
const NOTE_TTL: Duration = NOTE_INTERVAL.saturating_mul(2);

/// Returns to a key that another audience has left, as the old build does in a deploy. Replicas that start later never learn of that
/// audience, so the fleet would otherwise keep two copies for ever.
pub(super) async fn review_place(context: &Context, base: &Key, headers: &HeaderMap) {
    let places = &context.position().places;
    let Some((current, review)) = places.due_review(base) else { return };

    let review = review.get_or_init(|| async {
        places.settle(base, best_place(context, base, headers, current).await.unwrap_or(current));
    });
    // The copy for outages is in the current place.
    if context.engine.is_slow(base) || Box::pin(context.engine.within_budget(base, review)).await.is_none() {
        places.settle(base, current);
    }
}

/// Returns the place at which a new replica would arrive, unless that would give up the only stale copy.
async fn best_place(context: &Context, base: &Key, headers: &HeaderMap, current: Place) -> Result<Place, BackendError> {
    let access = context.access(base);
    let read = |place| async move {
        let stored = context.engine.get_at_any_age(&context.variant_at(place, base, headers)).await?;
        // A record can outlast its response, for the sake of slow followers.
        let stored = stored.filter(|stored| stored.stored_at.elapsed() < context.kept_for(stored.value.freshness()));
        Ok::<_, BackendError>(stored.map(|stored| stored.value))
    };

    let mut place = Place::Common;
    while place < current {
        match read(place).await? {
            Some(stored) if !stored.belongs_to(access) => place = place.next(stored.has_other_depth(access.depth)),
            None if read(current).await?.is_some() => return Ok(current),
            _ => break,
        }
    }
    Ok(place)
}

/// Tells the fleet which audience has had a `result` under `key`, if it could not be shared. The backend only counts such results.
///
/// A single one does no harm, and most keys have no second. But a refusal is likely to be repeated on another replica immediately.
pub(super) fn note_unshared(
    context: &Context,
    key: &Key,
    result: &WorkResult<StoredResponse>,
    status: Option<StatusCode>,
) {
    let is_refusal = match result {
        // A gRPC refusal has the status 200.
        WorkResult::Uncacheable { .. } => !status.is_some_and(|status| status.is_success()) || context.config.is_grpc(),
        WorkResult::Failed(_) if status.is_some_and(|status| status.is_client_error()) => false,
        _ => return,
    };

    let position = context.position();
    if position.places.is_note_due(key, || is_refusal && position.is_refusal_note_due(key)) {
        let name = context.access(key).name();
        let key = note_key(key);
        let engine = Arc::clone(&context.engine);
        tokio::spawn(async move { engine.leave_note(&key, name.into(), NOTE_TTL, Tags::default()).await });
    }
}

/// Leaves `key`, which is `base` or a variant of it, if the refusals of another audience keep it from being shared. Returns whether it has.
pub(super) async fn escape_refusals(context: &Context, base: &Key, key: &Key, waited: Duration) -> bool {
    let place = Place::of(key, base, context.access(key));
    let escapes = place != Place::Own && has_foreign_refusals(context, key).await;
    if escapes {
        context.position().places.move_on(base, place.next(context.depth() > 0), waited);
    }
    escapes
}

async fn has_foreign_refusals(context: &Context, key: &Key) -> bool {
    let engine = &context.engine;
    let note = note_key(key);
    let ask = || async { engine.read_note(&note).await.is_some_and(|name| name != context.access(key).name()) };

    let answer = context.position().places.blame(key);
    !engine.is_slow(&note) && engine.within_budget(&note, answer.get_or_init(ask)).await == Some(&true)
}

fn note_key(key: &Key) -> Key {
    Key::builder("refusal").part(key.sha256()).finish()
}
