use std::convert::Infallible;

use axum::{BoxError, Router, error_handling::HandleErrorLayer, http::StatusCode, response::Response};
use tower::util::MapResultLayer;
use tower_singleflight::{IdempotencyLayer, backend::Backend, idempotency::IdempotencyHandle};

/// Replace this with the type that your login middleware, outside this layer, adds to each request.
#[derive(Clone)]
pub struct User(pub String);

/// Add `Extension(RolledBack)` to each failure or timeout before the commit, so that a retry runs the handler again.
#[derive(Clone)]
pub struct RolledBack;

/// Returns the protected routes, and the handle that resolves unknown outcomes. Keep reads out of `payments`, because
/// their 5xx would become an empty 500 too.
pub fn idempotent(payments: Router, redis: impl Backend) -> (Router, IdempotencyHandle) {
    let layer = IdempotencyLayer::new(redis, "payments", |head| head.extensions.get().map(|User(id)| id.clone()))
        .require_key(true)
        .exempt(|head| {
            // Handlers must send these statuses only before they write anything.
            let is_rejected = matches!(head.status.as_u16(), 400 | 401 | 415 | 422 | 429);
            is_rejected || head.extensions.get::<RolledBack>().is_some()
        });
    let handle = layer.handle();

    // A tuple lists its layers from the outside in.
    let answer_error = HandleErrorLayer::new(async |_: BoxError| StatusCode::INTERNAL_SERVER_ERROR);
    (payments.route_layer((answer_error, layer, MapResultLayer::new(fail_if_unconfirmed))), handle)
}

/// Any other 5xx may have committed. It would be replayed, whereas an `Err` leaves the outcome for you to resolve.
fn fail_if_unconfirmed(result: Result<Response, Infallible>) -> Result<Response, BoxError> {
    let response = result?;
    if response.status().is_server_error() && response.extensions().get::<RolledBack>().is_none() {
        return Err("the commit was not confirmed".into());
    }
    Ok(response)
}
