//! Messages that a replica with a near cache sends to itself. They prove that all earlier messages have arrived.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

use super::{
    connection::Connection, error::Failure, local::Local, message::proof, probes::WriteProbe,
    reconnect::ConnectionState, reply::body,
};
use crate::{
    backend::near_cache::NearCache,
    protocol::{lease::Inbox, near::BOUND},
};

/// The time between two messages. Some can be late before copies become unusable.
const PAUSE: Duration = BOUND.checked_div(4).unwrap();

/// Sends messages through one server, as long as there is a subscription and the server accepts invalidations.
pub(super) async fn prove(
    near: Arc<NearCache>,
    local: Local,
    mut inbox: watch::Receiver<ConnectionState<Inbox>>,
    commands: Arc<Connection>,
    writes: Arc<WriteProbe>,
) {
    loop {
        let connected =
            if let ConnectionState::Connected(inbox) = *inbox.borrow_and_update() { Some(inbox) } else { None };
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
        let signs = local.purges.signs();
        local.purges.compare(body(commands.uncounted(redis::cmd("GET").arg(head)).await?), signs);
    } else if let Some(key) = writes.key() {
        // A node that has restarted publishes seconds before it serves its slots.
        commands.uncounted(redis::cmd("PEXPIRE").arg(key).arg(1)).await?;
    }
    commands.uncounted(redis::cmd("PUBLISH").arg(&name).arg(proof(near.local(Instant::now())))).await.map(drop)
}
