//! "In a request handler" in `docs/locks.md`.

use std::time::Duration;

use axum::{
    BoxError,
    extract::{Path, State},
    http::StatusCode,
};
use sqlx::{PgPool, query, query_scalar};
use tokio::time::timeout;
use tokio_util::task::TaskTracker;
use tower_singleflight::{Mutex, MutexGuard, backend::Redis};

#[derive(Clone)]
pub(crate) struct Shop {
    pub(crate) pool: PgPool,
    pub(crate) redis: Redis,
    pub(crate) tasks: TaskTracker,
}

pub(crate) async fn buy(State(shop): State<Shop>, Path(id): Path<i64>) -> StatusCode {
    // The handler waits without a connection, and leaves the queue if its client does.
    let mutex = Mutex::new(shop.redis, format!("stock:{id}"));
    let Ok(guard) = mutex.lock().await else { return StatusCode::SERVICE_UNAVAILABLE };

    // The task owns the guard, so the lock is held until the commit has ended.
    match shop.tasks.spawn(async move { sell(&shop.pool, id, &guard).await }).await {
        Ok(Ok(true)) => StatusCode::CREATED,
        Ok(Ok(false)) => StatusCode::CONFLICT,
        failed => {
            eprintln!("the sale has failed: {failed:?}");
            StatusCode::INTERNAL_SERVER_ERROR
        }
    }
}

async fn sell(pool: &PgPool, id: i64, guard: &MutexGuard) -> Result<bool, BoxError> {
    let fence = i64::try_from(guard.fence().await?.0)?;
    let mut tx = pool.begin().await?;
    // Neither a hung query nor a paused process may hold up the next buyer for ever.
    query("SET LOCAL statement_timeout = '5s'").execute(&mut *tx).await?;
    query("SET LOCAL idle_in_transaction_session_timeout = '5s'").execute(&mut *tx).await?;

    // Finds no row if a later holder has been here.
    let read = query_scalar("UPDATE stock SET fence = $1 WHERE id = $2 AND fence <= $1 RETURNING items");
    let items: i64 = read.bind(fence).bind(id).fetch_one(&mut *tx).await?;
    if items > 0 {
        query("UPDATE stock SET items = $1 WHERE id = $2").bind(items - 1).bind(id).execute(&mut *tx).await?;
        query("INSERT INTO sales (item) VALUES ($1)").bind(id).execute(&mut *tx).await?;
    }
    tx.commit().await?;
    Ok(items > 0)
}

/// Call this after the server has stopped, which does not wait for spawned tasks.
pub(crate) async fn finish(shop: &Shop) {
    shop.tasks.close();
    let _ = timeout(Duration::from_secs(20), shop.tasks.wait()).await;
    shop.redis.drain(Duration::from_secs(5)).await; // waits for the releases
}
