//! "Lists and tags" in `docs/group.md`.

use std::time::Duration;

use sqlx::PgTransaction;
use tokio::time::timeout;
use tokio_util::task::TaskTracker;
use tower_singleflight::{Group, backend::Redis};
use uuid::Uuid;

pub(crate) async fn commit_note(
    tasks: &TaskTracker,
    notes: Group<Option<String>>,
    id: Uuid,
    tx: PgTransaction<'static>,
) -> sqlx::Result<()> {
    let task = tasks.spawn(async move {
        let committed = notes.write(id.as_bytes(), tx.commit()).await;
        // Purge after an error too, because the commit may have succeeded. A failed purge is retried in the background.
        let _ = notes.purge_tag("lists").await;
        committed
    });
    task.await.expect("the task does not panic")
}

/// Call this after the server has stopped, which does not wait for spawned tasks.
pub(crate) async fn finish(tasks: &TaskTracker, redis: &Redis) {
    tasks.close();
    let _ = timeout(Duration::from_secs(20), tasks.wait()).await;
    redis.drain(Duration::from_secs(5)).await;
}
