//! Replays the recent writes of this process when another server may answer, because a failover or a restart can undo acknowledged ones.
//!
//! Each write is replayed with the number that Redis gave it, and removes only what is older. So a replay changes nothing on a server
//! that has lost nothing.

use std::sync::{Arc, Weak};

use tokio::{sync::watch, task::JoinSet, time::timeout};

use super::{
    client::Client,
    topology::{Servers, on_server, slot::slot_of},
};
use crate::backend::{Backoff, write_log::AcknowledgedWrite};

/// The number of keys that are replayed in one script, or concurrently if the server is sharded.
const CONCURRENT: usize = 128;

/// Replays the writes that may be lost whenever that is `due`, until the handle is dropped.
pub(super) async fn replay_writes(client: Weak<Client>, mut due: watch::Receiver<()>) {
    // The first connection may have been made already.
    due.mark_changed();
    while due.changed().await.is_ok() {
        let mut backoff = Backoff::STORE;
        let mut failed = Vec::new();
        let mut lacks_purges = false;
        let mut _unfinished;
        loop {
            let Some(client) = client.upgrade() else { return };
            due.mark_unchanged();
            let slot_of_purges = slot_of(&client.local.names.purges()[0]);
            let (writes, suspect) = client.local.ledger.log.take_due(failed, |write| match write {
                AcknowledgedWrite::Key(key, ..) => client.slot(key),
                AcknowledgedWrite::Tag(..) => slot_of_purges,
            });
            _unfinished = (!writes.is_empty())
                .then(|| (client.process_state.unfinished.token(), client.local.ledger.log.on_their_way(writes.len())));

            let needs_purges = lacks_purges || suspect.contains(|| slot_of_purges);
            let copy = async { needs_purges && client.purges.copy_recent_purges().await.is_err() };
            (failed, lacks_purges) = tokio::join!(replay(&client, writes), copy);
            if failed.is_empty() && !lacks_purges {
                client.local.ledger.log.set_replayed();
                break;
            }

            drop(client);
            let _ = timeout(backoff.pause(), due.changed()).await;
        }
    }
}

/// Replays writes, the newest first. Returns those that have failed.
async fn replay(client: &Arc<Client>, writes: Vec<AcknowledgedWrite>) -> Vec<AcknowledgedWrite> {
    let mut keys = Vec::new();
    let mut tags = Vec::new();
    let mut failed = Vec::new();
    for write in writes {
        match write {
            AcknowledgedWrite::Key(key, fence, kind) => keys.push((key, fence, kind)),
            AcknowledgedWrite::Tag(tag, number, kind) => tags.push((tag, number, kind)),
        }
    }

    if client.purges.replay_purges(&tags).await.is_err() {
        failed.extend(tags.into_iter().map(|(tag, number, kind)| AcknowledgedWrite::Tag(tag, number, kind)));
    }

    for batch in keys.rchunks(CONCURRENT) {
        if let Servers::Single(server) = &*client.servers
            && server.leases.can_batch()
        {
            let writes: Vec<_> = batch.iter().map(|(key, fence, kind)| (key, Some((*fence, *kind)))).collect();
            // After a failure each key is sent alone, so that one that is refused does not hold back the others.
            match server.invalidate_all(&server.commands.for_batch(), &writes).await {
                Ok(_) => continue,
                Err(failure) => _ = server.leases.stops_batches(&failure),
            }
        }

        let replays = batch.iter().cloned().map(|(key, fence, kind)| {
            let client = Arc::clone(client);
            async move {
                let replayed = on_server!(client.route(&key), |server| server.invalidate(&key, Some((fence, kind))));
                replayed.is_err().then_some(AcknowledgedWrite::Key(key, fence, kind))
            }
        });
        // `join_all` would panic when a runtime that shuts down cancels them.
        let mut replays: JoinSet<_> = replays.collect();
        while let Some(replayed) = replays.join_next().await {
            failed.extend(replayed.ok().flatten());
        }
    }
    failed
}
