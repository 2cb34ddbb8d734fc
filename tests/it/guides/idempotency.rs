use axum::{
    BoxError, Router, body::Body, error_handling::HandleErrorLayer, extract::Request, http::StatusCode,
    response::Response, routing::Route,
};
use tower::{ServiceExt, layer::layer_fn, service_fn};
use tower_singleflight::{
    IdempotencyLayer,
    backend::Backend,
    idempotency::{IdempotencyHandle, IdempotencyKey},
    middleware::RequestBody,
};

/// Replace this with the type that your login middleware, outside this layer, adds to each request.
#[derive(Clone)]
pub struct User(pub String);

/// Add `Extension(RolledBack)` to each failure or timeout before the commit, so that a retry runs the handler again.
#[derive(Clone)]
pub struct RolledBack;

/// Returns the protected routes, and the handle that resolves unknown outcomes.
pub fn idempotent(payments: Router, redis: impl Backend) -> (Router, IdempotencyHandle) {
    let layer = IdempotencyLayer::new(redis, "payments", |head| head.extensions.get().map(|User(id)| id.clone()))
        .require_key(true)
        .exempt(|head| {
            // Handlers must send these statuses only before they write anything.
            let is_rejected = matches!(head.status.as_u16(), 400 | 401 | 415 | 422 | 429);
            is_rejected || head.extensions.get::<RolledBack>().is_some()
        });
    let handle = layer.handle();

    let answer_error = HandleErrorLayer::new(async |_: BoxError| StatusCode::INTERNAL_SERVER_ERROR);
    let confirm = layer_fn(|route: Route| service_fn(move |request| fail_if_unconfirmed(route.clone(), request)));
    // A tuple lists its layers from the outside in.
    (payments.route_layer((answer_error, layer, confirm)), handle)
}

/// Any other 5xx may have committed. It would be replayed, whereas an `Err` leaves the outcome for you to resolve.
async fn fail_if_unconfirmed(route: Route, request: Request<RequestBody<Body>>) -> Result<Response, BoxError> {
    let has_key = request.extensions().get::<IdempotencyKey>().is_some();
    let response = route.oneshot(request).await?;
    if has_key && response.status().is_server_error() && response.extensions().get::<RolledBack>().is_none() {
        return Err("the commit was not confirmed".into());
    }
    Ok(response)
}
