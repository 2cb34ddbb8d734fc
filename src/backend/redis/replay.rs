//! Replays the recent writes of this process after a reconnect, because a failover or a restart can undo acknowledged ones.
//!
//! Each write is replayed with the number that Redis gave it, and removes only what is older. So a replay changes nothing on a server
//! that has lost nothing.

use std::sync::{Arc, Weak};

use tokio::{sync::watch, task::JoinSet, time::timeout};

use super::{client::Client, data::recent_writes::Write, topology::on_server};
use crate::backend::Backoff;

/// The number of keys that are replayed concurrently.
const CONCURRENT: usize = 128;

/// Replays the recent writes after each new connection, until the handle is dropped.
pub(super) async fn replay_writes(client: Weak<Client>, mut connections: watch::Receiver<u64>) {
    // The first connection may have been made already.
    connections.mark_changed();
    while connections.changed().await.is_ok() {
        let mut backoff = Backoff::STORE;
        let mut failed: Option<(u64, Vec<Write>)> = None;
        let mut _unfinished;
        loop {
            let Some(client) = client.upgrade() else { return };
            let count = *connections.borrow_and_update();
            // After yet another connection, those that have succeeded may be lost again.
            let left = failed.take().filter(|(then, _)| *then == count);
            let writes = left.map_or_else(|| client.recent_writes.all(), |(_, writes)| writes);
            _unfinished = (!writes.is_empty()).then(|| client.process_state.unfinished.token());

            let (left, has_copied) = tokio::join!(replay(&client, writes), client.purges.copy_recent_purges());
            if left.is_empty() && has_copied {
                client.recent_writes.set_replayed(count);
                break;
            }

            failed = Some((count, left));
            drop(client);
            let _ = timeout(backoff.pause(), connections.changed()).await;
        }
    }
}

/// Replays writes, the newest first. Returns those that have failed.
async fn replay(client: &Arc<Client>, writes: Vec<Write>) -> Vec<Write> {
    let mut keys = Vec::new();
    let mut tags = Vec::new();
    let mut failed = Vec::new();
    for write in writes {
        match write {
            Write::Key(key, fence) => keys.push((key, fence)),
            Write::Tag(tag, number) => tags.push((tag, number)),
        }
    }

    if client.purges.replay_purges(&tags).await.is_err() {
        failed.extend(tags.into_iter().map(|(tag, number)| Write::Tag(tag, number)));
    }

    for batch in keys.rchunks(CONCURRENT) {
        let replays = batch.iter().cloned().map(|(key, fence)| {
            let client = Arc::clone(client);
            async move {
                let replayed = on_server!(client.route(&key), |server| server.invalidate(&key, Some(fence)));
                replayed.is_err().then_some(Write::Key(key, fence))
            }
        });
        failed.extend(replays.collect::<JoinSet<_>>().join_all().await.into_iter().flatten());
    }
    failed
}
