//! One replica of a payment service, on which a retried payment is booked once. See README.md in this directory.

use std::{net::SocketAddr, time::Duration};

use axum::{
    BoxError, Extension, Router,
    extract::{Path, State},
    http::{Response, StatusCode},
    routing::post,
};
use clap::Parser;
use sqlx::PgPool;
use tokio::{net::TcpListener, signal::ctrl_c};
use tower_singleflight::{
    IdempotencyLayer,
    backend::Redis,
    idempotency::{IdempotencyHandle, IdempotencyKey, KeyState},
};

/// A real ledger also has `UNIQUE (account, key)`, in case Redis loses a key. This one does not, so that a duplicate would show.
const LEDGER: &str = "SELECT pg_advisory_xact_lock(1);
    CREATE TABLE IF NOT EXISTS ledger (id bigserial PRIMARY KEY, account bytea, key text, fence int8, cents int8)";

#[derive(Parser)]
struct Flags {
    /// Address to listen on. Port 0 selects a free port.
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:3000")]
    listen: SocketAddr,
    #[arg(long, value_name = "URL", default_value = "redis://127.0.0.1/")]
    redis: String,
    #[arg(long, value_name = "URL")]
    postgres: String,
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let flags = Flags::parse();
    let ledger = PgPool::connect(&flags.postgres).await?;
    sqlx::raw_sql(LEDGER).execute(&ledger).await?;
    let redis = Redis::connect_lazy(&flags.redis, "payments")?;

    // The header stands for the account that your authentication has verified.
    let idempotency = IdempotencyLayer::new(redis.clone(), "payments", |head| head.headers.get("x-account").cloned())
        .require_key(true)
        .exempt(|head| head.status == StatusCode::BAD_REQUEST);
    let app = Router::new()
        .route("/reconcile/{account}/{key}", post(reconcile).layer(Extension(idempotency.handle())))
        .route("/payments", post(pay).layer(idempotency))
        .with_state(ledger);

    let listener = TcpListener::bind(flags.listen).await?;
    println!("listening on http://{}", listener.local_addr()?);
    axum::serve(listener, app).with_graceful_shutdown(async { drop(ctrl_c().await) }).await?;
    // Handlers whose clients have left may still run.
    redis.drain(Duration::from_secs(10)).await;
    Ok(())
}

async fn pay(
    State(ledger): State<PgPool>,
    Extension(key): Extension<IdempotencyKey>,
    body: String,
) -> Result<Response<String>, (StatusCode, &'static str)> {
    let cents: i64 = body.trim().parse().map_err(|_| (StatusCode::BAD_REQUEST, "send the amount in cents\n"))?;

    let id = sqlx::query_scalar("INSERT INTO ledger (account, key, fence, cents) VALUES ($1, $2, $3, $4) RETURNING id")
        .bind(key.scope())
        .bind(key.key())
        .bind(key.fence().0.cast_signed())
        .bind(cents)
        .fetch_one(&ledger)
        .await
        .map_err(|_| (StatusCode::BAD_GATEWAY, "the ledger has not confirmed the payment\n"))?;
    Ok(receipt(id))
}

/// Settles an unknown outcome by the ledger. It is for operators, once the replica that ran the payment is known to be gone.
async fn reconcile(
    State(ledger): State<PgPool>,
    Extension(keys): Extension<IdempotencyHandle>,
    Path((account, key)): Path<(String, String)>,
) -> Result<&'static str, StatusCode> {
    let id = sqlx::query_scalar("SELECT id FROM ledger WHERE account = $1 AND key = $2")
        .bind(account.as_bytes())
        .bind(&key)
        .fetch_optional(&ledger)
        .await
        .map_err(|_| StatusCode::BAD_GATEWAY)?;

    let previous = match id {
        Some(id) => keys.resolve(&account, &key, receipt(id)).await,
        None => keys.release(&account, &key).await,
    };
    match previous.map_err(|_| StatusCode::SERVICE_UNAVAILABLE)? {
        KeyState::Unknown => Ok("settled\n"),
        _ => Ok("the outcome was not unknown\n"),
    }
}

fn receipt(id: i64) -> Response<String> {
    let response = Response::builder().status(StatusCode::CREATED).header("location", format!("/payments/{id}"));
    response.body(format!("payment {id}\n")).expect("the header is valid")
}
