//! The nodes of a cluster that a redirect has named, and that are not in the map of slots: new ones that receive their first keys.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use tokio::time::Instant;

use super::{address::Host, endpoint::Endpoint, local::Local, server::Server};
use crate::sync::lock;

/// The time after its last redirect for which a node is kept. It covers the pause between two renewals of a lock with the default TTL.
const KEPT: Duration = Duration::from_secs(10);

/// Each node with the time of its last redirect.
type Nodes = BTreeMap<Host, (Arc<Server>, Instant)>;

pub(super) struct Guests {
    endpoint: Endpoint,
    local: Local,
    nodes: Mutex<Nodes>,
}

impl Guests {
    /// `endpoint` has the settings for all nodes.
    pub(super) fn new(endpoint: Endpoint, local: Local) -> Self {
        Self { endpoint, local, nodes: Mutex::default() }
    }

    /// Returns a node, and connects to it if it is new.
    pub(super) fn get(&self, host: &Host) -> Arc<Server> {
        let new = || Arc::new(Server::new(self.local.clone(), self.endpoint.at_announced(host, None)));
        let mut nodes = self.nodes();
        let (server, used) = nodes.entry(host.clone()).or_insert_with(|| (new(), Instant::now()));
        *used = Instant::now();
        Arc::clone(server)
    }

    /// Removes a node that has slots now.
    pub(super) fn take(&self, host: &Host) -> Option<Arc<Server>> {
        self.nodes().remove(host).map(|(server, _)| server)
    }

    /// Disconnects from the nodes that never received a slot. They may have left the cluster.
    pub(super) fn remove_unused(&self) {
        self.nodes().retain(|_, (_, used)| used.elapsed() < KEPT);
    }

    fn nodes(&self) -> MutexGuard<'_, Nodes> {
        lock(&self.nodes)
    }
}

impl fmt::Debug for Guests {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.nodes().keys()).finish()
    }
}
