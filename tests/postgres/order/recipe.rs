//! The order of layers in `docs/layers.md`.

use std::time::Duration;

use axum::{
    Extension, Router,
    extract::{Request, State},
    http::{StatusCode, request::Parts},
    middleware::{map_request_with_state, map_response},
    response::{IntoResponse, Response},
};
use sqlx::{
    PgPool, Postgres,
    error::DatabaseError,
    postgres::{PgConnectOptions, PgPoolOptions},
};
use tower_http::timeout::TimeoutLayer;
use tower_singleflight::{IdempotencyLayer, Identity, Invalidation, SingleflightLayer, backend::Redis};

/// Handlers take this extractor, and never commit it themselves.
pub type Tx = axum_sqlx_tx::Tx<Postgres>;
pub type TxState = axum_sqlx_tx::State<Postgres>;

const STATEMENT_TIMEOUT: &str = "2s";
const HANDLER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the login waits for a connection.
const POOL_TIMEOUT: Duration = Duration::from_secs(6);
const CLIENT_TIMEOUT: Duration = Duration::from_secs(15);

pub fn connect(options: PgConnectOptions, connections: u32) -> PgPool {
    let options = options.options([("statement_timeout", STATEMENT_TIMEOUT)]);
    PgPoolOptions::new().max_connections(connections).acquire_timeout(POOL_TIMEOUT).connect_lazy_with(options)
}

/// Keep both layers for their handles. `keys` is the Redis for idempotency keys.
pub fn layers(redis: Redis, keys: Redis) -> (SingleflightLayer, IdempotencyLayer) {
    // Without a rule, even the replay of a payment would empty the cache. List every page that a payment changes.
    let invalidation = Invalidation::new().route("POST /payments", ["/payments"]);
    let cache = SingleflightLayer::new(redis, "shop")
        .ttl(Duration::from_secs(60))
        .invalidation(invalidation)
        .identity(Identity::new().partition_by_extension(|head, _: &User| user(head)));
    let idempotency =
        IdempotencyLayer::new(keys, "payments", user).exempt(|head| head.extensions.get::<RolledBack>().is_some());
    (cache, idempotency)
}

pub fn stack(routes: Router<TxState>, pool: PgPool, cache: SingleflightLayer, idempotency: IdempotencyLayer) -> Router {
    let (state, transaction) = Tx::config(pool.clone()).layer_error::<CommitError>().setup();

    // A tuple lists its layers from the outside in.
    let layers = (
        TimeoutLayer::with_status_code(StatusCode::GATEWAY_TIMEOUT, CLIENT_TIMEOUT),
        map_request_with_state(pool, login),
        cache.key(|key| key.part("login")),
        idempotency,
        transaction,
        map_response(mark_rolled_back),
        TimeoutLayer::with_status_code(StatusCode::GATEWAY_TIMEOUT, HANDLER_TIMEOUT),
    );
    routes.route_layer(layers).with_state(state)
}

#[derive(Clone)]
pub struct User(pub String);

/// If names are unique only within a tenant, add the tenant.
pub fn user(head: &Parts) -> Option<String> {
    head.extensions.get().map(|User(name)| name.clone())
}

/// Returns its connection to the pool before the request goes on, because the cache may have to wait.
pub async fn login(State(pool): State<PgPool>, mut request: Request) -> Result<Request, StatusCode> {
    let token = request.headers().get("authorization").and_then(|token| token.to_str().ok()?.strip_prefix("Bearer "));
    let query = sqlx::query_scalar("SELECT name FROM sessions WHERE token = $1").bind(token);
    let name = query.fetch_optional(&pool).await.map_err(|_| StatusCode::SERVICE_UNAVAILABLE)?;
    request.extensions_mut().insert(User(name.ok_or(StatusCode::UNAUTHORIZED)?));
    Ok(request)
}

/// Marks a response whose request has had no effect, so that a retry with its key runs the handler again.
#[derive(Clone)]
struct RolledBack;

/// The transaction's middleware rolls back after these statuses, including the 504 of the handler's timeout.
async fn mark_rolled_back(response: Response) -> impl IntoResponse {
    let has_failed = response.status().is_client_error() || response.status().is_server_error();
    (has_failed.then_some(Extension(RolledBack)), response)
}

struct CommitError(sqlx::Error);

impl From<sqlx::Error> for CommitError {
    fn from(error: sqlx::Error) -> Self {
        Self(error)
    }
}

impl IntoResponse for CommitError {
    fn into_response(self) -> Response {
        let code = self.0.as_database_error().and_then(DatabaseError::code).unwrap_or_default();
        match &*code {
            // A serialization failure or a deadlock, and a deferred constraint.
            "40001" | "40P01" => (StatusCode::SERVICE_UNAVAILABLE, Extension(RolledBack)).into_response(),
            _ if code.starts_with("23") => (StatusCode::UNPROCESSABLE_ENTITY, Extension(RolledBack)).into_response(),
            // Any other commit may have succeeded, so its outcome is unknown.
            _ => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
        }
    }
}
