//! Packets between two replicas, through the store. They carry the bodies that are too large or too slow for a record.
//!
//! A packet can be lost or duplicated. The middleware builds a reliable stream on top, the same for all backends.

use std::{
    collections::HashMap,
    fmt,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard},
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use super::{BackendError, Fence, Record};
use crate::{key::Key, sync::lock};

/// The largest packet that travels within a message. A larger one is a *parcel*: the store keeps it until its recipient fetches it.
pub(crate) const MAX_INLINE: usize = 8 << 10;

/// The number of packets that may wait at a port. Further ones are lost.
const BACKLOG: usize = 1024;

/// The answer of a store.
pub type Sent<'a, T> = Pin<Box<dyn Future<Output = Result<T, BackendError>> + Send + 'a>>;

/// The way to other replicas. `key` selects the server.
pub trait Transport: Send + Sync {
    /// Opens a port, which closes when it is dropped.
    fn listen<'a>(&'a self, key: &'a Key) -> Sent<'a, Port>;

    /// Gives `head` to the replicas that follow the flight with this fence, now or later. `served` of them have it already.
    fn offer<'a>(&'a self, key: &'a Key, fence: Fence, head: Record, served: usize) -> Sent<'a, Offered>;

    /// Sends a packet. `number` names it, if it becomes a parcel. Returns `false` if the recipient seems to be gone.
    fn send<'a>(&'a self, key: &'a Key, to: Address, number: u64, packet: Bytes) -> Sent<'a, bool>;

    /// Removes a parcel from the store, and returns it.
    fn fetch<'a>(&'a self, key: &'a Key, at: Address, number: u64) -> Sent<'a, Option<Bytes>>;

    /// Removes parcels that will not be fetched.
    fn discard<'a>(&'a self, key: &'a Key, at: Address, numbers: Vec<u64>) -> Sent<'a, ()>;
}

/// The state of a flight that has made an offer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Offered {
    /// It was not superseded.
    pub is_current: bool,
    /// The number of replicas that have followed it.
    pub followers: usize,
}

/// The name of a port. Unlike an inbox, it outlasts the connections of its replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Address {
    pub(crate) replica: [u8; 12],
    pub(crate) port: u64,
}

/// What arrives at a port.
#[derive(Debug)]
pub(crate) enum Arrival {
    Packet(Bytes),
    /// The number of a parcel in the store.
    #[cfg_attr(not(feature = "redis"), expect(dead_code, reason = "`Memory` has no parcels"))]
    Parcel(u64),
}

/// The open ports of one replica. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ports(Arc<Mutex<Table>>);

#[derive(Debug, Default)]
struct Table {
    open: HashMap<u64, mpsc::Sender<Arrival>>,
    last: u64,
}

impl Ports {
    pub(crate) fn open(&self, replica: [u8; 12]) -> Port {
        let (sender, arrivals) = mpsc::channel(BACKLOG);
        let mut table = self.table();
        table.last += 1;
        let port = table.last;
        table.open.insert(port, sender);
        Port { address: Address { replica, port }, arrivals, ports: self.clone(), connection: None }
    }

    pub(crate) fn deliver(&self, port: u64, arrival: Arrival) {
        let sender = self.table().open.get(&port).cloned();
        // The recipient asks again for what it misses.
        let _ = sender.map(|sender| sender.try_send(arrival));
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        lock(&self.0)
    }
}

/// Receives the packets for one address.
pub struct Port {
    pub(crate) address: Address,
    arrivals: mpsc::Receiver<Arrival>,
    ports: Ports,
    #[cfg_attr(not(feature = "redis"), expect(dead_code, reason = "`Memory` has no connections"))]
    connection: Option<Arc<dyn Send + Sync>>,
}

impl Port {
    /// Keeps the connection on which its packets arrive.
    #[cfg(feature = "redis")]
    pub(crate) fn keep(&mut self, connection: Arc<dyn Send + Sync>) {
        self.connection = Some(connection);
    }

    /// Returns whether nothing has arrived that was not taken yet.
    pub(crate) fn is_empty(&self) -> bool {
        self.arrivals.is_empty()
    }

    /// Cancel safe.
    pub(crate) async fn next(&mut self) -> Arrival {
        self.arrivals.recv().await.expect("the table has a sender until the port is dropped")
    }
}

impl Drop for Port {
    fn drop(&mut self) {
        self.ports.table().open.remove(&self.address.port);
    }
}

impl fmt::Debug for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Port").field(&self.address).finish()
    }
}
