//! The listener in `docs/database.md`.

use std::{collections::HashSet, convert::Infallible, error::Error, iter, time::Duration};

use sqlx::{Executor, postgres::PgListener};
use tokio::time::{sleep, timeout};
use tower_singleflight::Handle;

const HEARTBEAT: Duration = Duration::from_secs(3);

/// `tokio::spawn(purge_on_notify(url, layer.handle()))`
pub(super) async fn purge_on_notify(url: String, cache: Handle) {
    loop {
        let Err(error) = listen(&url, &cache).await;
        eprintln!("not listening to PostgreSQL, reconnecting: {error}");
        sleep(Duration::from_secs(1)).await;
    }
}

async fn listen(url: &str, cache: &Handle) -> Result<Infallible, Box<dyn Error + Send + Sync>> {
    let mut listener = PgListener::connect(url).await?;
    listener.eager_reconnect(false);
    timeout(HEARTBEAT, listener.listen("purge")).await??;
    // Notifications were lost until now. A purge that fails is retried in the background.
    let _ = cache.purge_all().await;
    loop {
        // `recv` would reconnect silently, and hide the gap.
        let first = match timeout(HEARTBEAT, listener.try_recv()).await {
            Ok(received) => Some(received?.ok_or("connection closed")?),
            Err(_) => None,
        };
        // A query buffers all pending notifications, and reveals a connection that the network has dropped.
        timeout(HEARTBEAT, listener.execute("SELECT 1")).await??;
        let batch = first.into_iter().chain(iter::from_fn(|| listener.next_buffered()));
        let tags: HashSet<_> = batch.map(|notification| notification.payload().to_owned()).collect();

        if tags.contains("*") {
            let _ = cache.purge_all().await;
        } else if !tags.is_empty() {
            let _ = cache.purge_tags(tags).await;
        }
    }
}
