//! The permits of [`Memory`]: the pure model with a clock and messages.

use std::future::ready;

use super::{Memory, store::Store};
use crate::{
    backend::{
        permits::{PermitStore, Reply, Report},
        transport::{Arrival, Port, Sent},
    },
    key::Key,
};

impl PermitStore for Memory {
    fn port(&self) -> Port {
        self.ports.open(self.inbox.0)
    }

    fn report<'a>(&'a self, limit: &'a Key, port: u64, report: &'a Report) -> Sent<'a, Reply> {
        let mut store = self.store();
        let now = store.now();
        let Store { pools, replicas, .. } = &mut *store;
        let is_connected = |(inbox, _)| Some(replicas.get(&inbox).is_some_and(|replica| replica.watches.is_held()));
        let (reply, messages) =
            pools.entry(limit.clone()).or_default().report(now, (self.inbox, port), report, is_connected);

        for ((inbox, port), grant) in messages {
            if let Some(replica) = replicas.get(&inbox) {
                replica.ports.deliver(port, Arrival::Packet(grant.encode().into()));
            }
        }
        Box::pin(ready(Ok(reply)))
    }
}
