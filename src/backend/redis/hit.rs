//! Reads a record that is known to be fresh, in one round trip and without a script.
//!
//! Only a script can tell the age of a record. So a replica's first read of each record runs `begin.lua`, and the replica
//! [remembers](super::data::known_records) the fence and the age. Later reads only have to find the same fence.

use std::{pin::pin, sync::Arc};

use redis::Value;

use super::{
    client::Client,
    connection::reply::body,
    data::{known_records::KnownRecord, record},
    error::{Failure, label},
    server::{Server, epoch_in},
    topology::ServerRef,
};
use crate::{
    backend::{BackendError, Fence, Found},
    key::Key,
    monitor::time_round_trip,
};

/// Returns the record of `key` and its server, if the record should still be fresh and the server answers in time.
pub(super) fn known_fresh<'a>(client: &'a Client, key: &Key) -> Option<(KnownRecord, ServerRef<'a>)> {
    let known = client.local.known.fresh(key)?;
    let server = client.servers.owner(|| client.slot(key)).filter(|server| !server.health.is_slow())?;
    Some((known, server))
}

/// Returns the read of the record of `key`, if it is [known to be fresh](known_fresh).
pub(super) fn read_if_known_fresh(
    client: &Arc<Client>,
    key: &Key,
) -> Option<impl Future<Output = Result<Option<Found>, BackendError>> + Send> {
    let (known, server) = known_fresh(client, key)?;
    Some(async move {
        // Pinned here, because each wrapper would otherwise copy this large future.
        let read = pin!(read(client, &server, key, known));
        time_round_trip("get", read, label).await
    })
}

/// Returns the known record, or `None` if it has been replaced, invalidated or purged.
async fn read(
    client: &Arc<Client>,
    server: &Server,
    key: &Key,
    known: KnownRecord,
) -> Result<Option<Found>, BackendError> {
    server.health.check_reads()?;
    let near_read = client.local.start_near_read(key);
    let arrived = client.purges.head_reads.arrive();

    let (reply, epoch) = send(server, key, known.size).await?;
    server.health.check_restart()?;
    let found = body(reply).and_then(|body| record::read(body, key, known.fence));
    let found = found.filter(|found| found.fence > epoch).map(|found| Found { age: known.stored.elapsed(), ..found });
    let found = client.unless_purged(key, found, arrived).await?;

    client.local.keep_near_copy(key, near_read, found.as_ref());
    Ok(found)
}

/// Returns a record of about this size, and the fence up to which the variants of its key are invalidated.
///
/// On a single server, the same `MGET` reads the head of the list of purges, which shows whether this process has missed one.
async fn send(server: &Server, key: &Key, size: usize) -> Result<(Value, Fence), Failure> {
    let name = server.local.names.record(key);
    let in_flight = server.reads.start();
    // A variant needs a second command for its epoch, which a batch cannot carry.
    if !key.is_variant()
        && let Some(reply) = in_flight.in_batch(size, &name).await
    {
        return Ok((reply?, Fence::NONE));
    }

    let purges = &server.local.purges;
    let gaps = purges.gaps();
    let read = purges.read_with(&name);
    let connection = server.connection(size);
    let (reply, epoch) = match server.read_epoch(key) {
        None => (connection.command(&read).await?, Fence::NONE),
        Some(read_epoch) => {
            // Boxed, because it would enlarge the future of every hit.
            let [reply, epoch] = Box::pin(connection.reads([read, read_epoch])).await?;
            (reply, epoch_in(epoch))
        }
    };
    Ok((purges.record_in(reply, gaps), epoch))
}
