//! "Leader election" in `docs/locks.md`.
use crate::handle_next_message;

use std::{convert::Infallible, error::Error, time::Duration};

use sqlx::{PgPool, query};
use tokio::time::{sleep, timeout};
use tower_singleflight::{Mutex, backend::Redis};

type BoxError = Box<dyn Error + Send + Sync>;

/// The time limit for one message. A leader that exceeds it steps down, and the message is tried again.
const MAX_STEP: Duration = Duration::from_secs(10);

/// Every replica runs this, and awaits it before `main` returns.
pub(crate) async fn run_consumer(redis: Redis, pool: PgPool, shutdown: impl Future<Output = ()>) {
    let mutex = Mutex::new(redis.clone(), "consumer");
    let campaign = async {
        loop {
            let Err(error) = lead(&mutex, &pool).await;
            eprintln!("this replica does not lead: {error}");
            sleep(Duration::from_secs(1)).await;
        }
    };
    tokio::select! {
        () = shutdown => {} // drops the guard
        _ = campaign => {}
    }
    redis.drain(Duration::from_secs(5)).await; // waits for the release
}

async fn lead(mutex: &Mutex, pool: &PgPool) -> Result<Infallible, BoxError> {
    let guard = mutex.lock().await?;
    let fence = i64::try_from(guard.fence().await?.0)?;
    loop {
        tokio::select! {
            biased; // after a pause, both branches can be ready, and the loss must win
            () = guard.lost() => return Err("the lock was lost".into()),
            step = timeout(MAX_STEP, consume(pool, fence)) => step??,
        }
    }
}

/// The table `leader` has one row, whose `fence` starts at 0.
async fn consume(pool: &PgPool, fence: i64) -> Result<(), BoxError> {
    let mut tx = pool.begin().await?;
    // Otherwise a paused leader would block its successor with the following row lock.
    query("SELECT set_config('idle_in_transaction_session_timeout', $1, true)")
        .bind(MAX_STEP.as_millis().to_string())
        .execute(&mut *tx)
        .await?;
    let claim = query("UPDATE leader SET fence = $1 WHERE fence <= $1").bind(fence).execute(&mut *tx).await?;
    if claim.rows_affected() == 0 {
        return Err("a later leader has written".into());
    }

    let had_message = handle_next_message(&mut tx).await?; // your code
    tx.commit().await?;
    if !had_message {
        sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}
