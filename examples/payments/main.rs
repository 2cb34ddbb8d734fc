//! One replica of a payment service, on which a retried payment is booked once. See README.md in this directory.

#[path = "../shutdown.rs"]
mod shutdown;

use std::{net::SocketAddr, time::Duration};

use axum::{
    BoxError, Extension, Router,
    body::Body,
    extract::{Path, State},
    http::{Response, StatusCode},
    response::IntoResponse,
    routing::post,
};
use clap::Parser;
use sqlx::{PgPool, Postgres, Transaction, postgres::PgConnectOptions};
use tokio::{net::TcpListener, time::timeout};
use tower_singleflight::{
    IdempotencyLayer,
    backend::Redis,
    idempotency::{IdempotencyHandle, IdempotencyKey, KeyState},
};

/// A real ledger also has `UNIQUE (account, key)`, in case Redis loses a key. This one does not, so that a duplicate would show.
const LEDGER: &str = "SELECT pg_advisory_xact_lock(1);
    CREATE TABLE IF NOT EXISTS ledger (id bigserial PRIMARY KEY, account bytea, key text, fence int8, cents int8)";

/// The lock lasts until the transaction ends, so that `reconcile` can wait for a commit that is still running.
const BOOK: &str = "INSERT INTO ledger (account, key, fence, cents)
    SELECT $1, $2, $3, $4 FROM pg_advisory_xact_lock(hashtext($2)) RETURNING id";

const STATEMENT_TIMEOUT: &str = "2s";

/// Limits the work before the commit. A commit that was given up could still succeed, so it has no timeout.
const BOOKING_TIMEOUT: Duration = Duration::from_secs(3);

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

/// Why a payment has no receipt. It travels in the extensions of the response.
#[derive(Clone, Copy)]
enum Failure {
    BadAmount,
    /// The commit was never sent, so a retry can safely run again.
    BeforeCommit,
    /// The commit may have succeeded, and only its reply be lost. The outcome stays unknown until `reconcile` settles it.
    InCommit,
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response<Body> {
        let (status, text) = match self {
            Self::BadAmount => (StatusCode::BAD_REQUEST, "send the amount in cents\n"),
            Self::BeforeCommit => (StatusCode::SERVICE_UNAVAILABLE, "nothing was booked: retry with the same key\n"),
            Self::InCommit => (StatusCode::BAD_GATEWAY, "the ledger has not confirmed the payment\n"),
        };
        (status, Extension(self), text).into_response()
    }
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let flags = Flags::parse();
    let options = flags.postgres.parse::<PgConnectOptions>()?.options([("statement_timeout", STATEMENT_TIMEOUT)]);
    let ledger = PgPool::connect_with(options).await?;
    sqlx::raw_sql(LEDGER).execute(&ledger).await?;
    let redis = Redis::connect_lazy(&flags.redis, "payments")?;

    // The header stands for the account that your authentication has verified.
    let idempotency = IdempotencyLayer::new(redis.clone(), "payments", |head| head.headers.get("x-account").cloned())
        .require_key(true)
        .exempt(|head| matches!(head.extensions.get(), Some(Failure::BadAmount | Failure::BeforeCommit)));
    let app = Router::new()
        .route("/reconcile/{account}/{key}", post(reconcile).layer(Extension(idempotency.handle())))
        .route("/payments", post(pay).layer(idempotency))
        .with_state(ledger);

    let stop = shutdown::signal();
    let listener = TcpListener::bind(flags.listen).await?;
    println!("listening on http://{}", listener.local_addr()?);
    axum::serve(listener, app).with_graceful_shutdown(stop).await?;
    // Handlers whose clients have left may still run.
    redis.drain(Duration::from_secs(10)).await;
    Ok(())
}

async fn pay(
    State(ledger): State<PgPool>,
    Extension(key): Extension<IdempotencyKey>,
    body: String,
) -> Result<Response<String>, Failure> {
    let cents = body.trim().parse().map_err(|_| Failure::BadAmount)?;

    let Ok(Ok((transaction, id))) = timeout(BOOKING_TIMEOUT, book(&ledger, &key, cents)).await else {
        return Err(Failure::BeforeCommit);
    };
    transaction.commit().await.map_err(|_| Failure::InCommit)?;
    Ok(receipt(id))
}

/// Returns the id of the payment, and the transaction that has yet to commit it.
async fn book(
    ledger: &PgPool,
    key: &IdempotencyKey,
    cents: i64,
) -> sqlx::Result<(Transaction<'static, Postgres>, i64)> {
    let mut transaction = ledger.begin().await?;
    let insert =
        sqlx::query_scalar(BOOK).bind(key.scope()).bind(key.key()).bind(key.fence().0.cast_signed()).bind(cents);
    let id = insert.fetch_one(&mut *transaction).await?;
    Ok((transaction, id))
}

/// Settles an unknown outcome by the ledger. It is for operators, once the replica that ran the payment has answered or is gone.
async fn reconcile(
    State(ledger): State<PgPool>,
    Extension(keys): Extension<IdempotencyHandle>,
    Path((account, key)): Path<(String, String)>,
) -> Result<&'static str, StatusCode> {
    let wait_for_commit = sqlx::query("SELECT pg_advisory_xact_lock(hashtext($1))").bind(&key);
    wait_for_commit.execute(&ledger).await.map_err(|_| StatusCode::BAD_GATEWAY)?;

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
