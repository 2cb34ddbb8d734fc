use axum::Router;
use tower_singleflight::{IdempotencyLayer, backend::Backend, idempotency::IdempotencyHandle};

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
    (payments.route_layer(layer), handle)
}
