//! Proves to a [near cache](crate::protocol::near) that the changes on one server reach this replica.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

use super::{Connection, probes::WriteProbe, reconnect::ConnectionState, reply::body};
use crate::{
    backend::{
        near_cache::NearCache,
        redis::{data::message::proof, error::Failure, local::Local},
    },
    protocol::{lease::Inbox, near::BOUND},
};

/// The time between two messages. Some can be late before copies become unusable.
const PAUSE: Duration = BOUND.checked_div(4).unwrap();

/// Sends messages to the own inbox through one server, as long as there is a subscription and the server accepts invalidations. They prove
/// to a near cache that all earlier messages have arrived.
pub(crate) async fn prove(
    near: Arc<NearCache>,
    local: Local,
    mut inbox: watch::Receiver<ConnectionState<Inbox>>,
    commands: Arc<Connection>,
    writes: Arc<WriteProbe>,
) {
    loop {
        let connected = inbox.borrow_and_update().connection().copied();
        if let (Some(inbox), Ok(())) = (connected, commands.health.check_reads()) {
            // Without an answer there is no proof either.
            let _ = send(&near, &local, inbox, &commands, &writes).await;
        }
        if let Ok(Err(_)) = timeout(PAUSE, inbox.changed()).await {
            return;
        }
    }
}

async fn send(
    near: &NearCache,
    local: &Local,
    inbox: Inbox,
    commands: &Connection,
    writes: &WriteProbe,
) -> Result<(), Failure> {
    let name = local.names.inbox(inbox);
    // On a cluster, messages come from all servers, and the list of purges is on one of them.
    if let Some(head) = &local.purges.head {
        // Changes nothing, but fails if another server has become the primary.
        commands.uncounted(redis::cmd("PEXPIRE").arg(&name).arg(1)).await?;
        // Hits in the near cache do not notice that Redis has lost its data.
        let gaps = local.purges.gaps();
        local.purges.compare(body(commands.uncounted(redis::cmd("GET").arg(head)).await?), gaps);
    } else if let Some(key) = writes.key() {
        // A node that has restarted publishes seconds before it serves its slots.
        commands.uncounted(redis::cmd("PEXPIRE").arg(key).arg(1)).await?;
    }
    commands.uncounted(redis::cmd("PUBLISH").arg(&name).arg(proof(near.local(Instant::now())))).await.map(drop)
}
