//! A replica whose packets are delayed, lost, repeated and damaged, and whose store can be cut off.

use std::{
    collections::HashSet,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use tokio::{sync::Mutex, time::sleep};
use tower_singleflight::{
    Key,
    backend::{
        AnyBackend, Backend, BackendError, Begin, Begun, Completed, ErrorKind, Extras, Fence, Found, Memory, Owner,
        ProcessState, Reason, Record, Renewed,
        transport::{Address, Offered, Port, Sent, Transport},
    },
};

use crate::net::Net;

/// What the store does to packets.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Packets {
    Delivered,
    /// As by a store that evicts, is flushed or loses connections.
    Mangled,
    /// It has no memory for large ones.
    Refused,
    /// The link of each replica carries this many bytes per second.
    Slow(u32),
}

#[derive(Clone)]
pub struct Replica {
    store: Memory,
    net: Arc<Net>,
    packets: Packets,
    is_cut_off: Arc<AtomicBool>,
    /// The store says that nobody receives its packets, because their recipient has not connected again yet.
    is_alone: Arc<AtomicBool>,
    /// Is locked while a packet is on the link. Has the recipient and the position of each parcel so far.
    link: Arc<Mutex<HashSet<(Address, u64)>>>,
    repeated: Arc<AtomicUsize>,
}

impl Replica {
    pub fn new(store: &Memory, net: &Arc<Net>, packets: Packets) -> Self {
        Self {
            store: store.replica(),
            net: Arc::clone(net),
            packets,
            is_cut_off: Arc::default(),
            is_alone: Arc::default(),
            link: Arc::default(),
            repeated: Arc::default(),
        }
    }

    /// Returns the number of parcels that it has sent more than once over a slow link.
    pub fn repeated(&self) -> usize {
        self.repeated.load(Ordering::Relaxed)
    }

    pub fn cut_off(&self, is_cut_off: bool) {
        self.is_cut_off.store(is_cut_off, Ordering::Relaxed);
    }

    pub fn leave_alone(&self, is_alone: bool) {
        self.is_alone.store(is_alone, Ordering::Relaxed);
    }

    async fn reach(&self) -> Result<&Memory, BackendError> {
        sleep(Duration::from_millis(self.net.below(3))).await;
        let error = || BackendError::new(ErrorKind::Unavailable, "not connected");
        (!self.is_cut_off.load(Ordering::Relaxed)).then_some(&self.store).ok_or_else(error)
    }
}

impl Backend for Replica {
    fn process_state(&self) -> &ProcessState {
        self.store.process_state()
    }

    fn into_any_backend(self) -> AnyBackend {
        AnyBackend::new(self.clone(), self)
    }

    async fn begin(&self, key: &Key, begin: Begin) -> Result<Begun, BackendError> {
        self.reach().await?.begin(key, begin).await
    }

    async fn renew(&self, key: &Key, owner: Owner, lease: Duration) -> Result<Renewed, BackendError> {
        self.reach().await?.renew(key, owner, lease).await
    }

    async fn complete(&self, key: &Key, owner: Owner, fence: Fence, record: Record) -> Result<Completed, BackendError> {
        self.reach().await?.complete(key, owner, fence, record).await
    }

    async fn abort(&self, key: &Key, owner: Owner, reason: Reason) -> Result<(), BackendError> {
        self.reach().await?.abort(key, owner, reason).await
    }

    async fn invalidate(&self, key: &Key) -> Result<(), BackendError> {
        self.reach().await?.invalidate(key).await
    }

    async fn put(&self, key: &Key, record: Record) -> Result<(), BackendError> {
        self.reach().await?.put(key, record).await
    }

    async fn get(&self, key: &Key) -> Result<Option<Found>, BackendError> {
        self.reach().await?.get(key).await
    }
}

impl Extras for Replica {
    fn transport(&self) -> Option<Arc<dyn Transport>> {
        Some(Arc::new(self.clone()))
    }
}

impl Transport for Replica {
    fn listen<'a>(&'a self, key: &'a Key) -> Sent<'a, Port> {
        self.store.listen(key)
    }

    fn offer<'a>(&'a self, key: &'a Key, fence: Fence, head: Record, served: usize) -> Sent<'a, Offered> {
        Box::pin(async move { self.reach().await?.offer(key, fence, head, served).await })
    }

    fn send<'a>(&'a self, key: &'a Key, to: Address, number: u64, packet: Bytes) -> Sent<'a, bool> {
        Box::pin(async move {
            let store = self.reach().await?;
            if self.is_alone.load(Ordering::Relaxed) {
                return Ok(false);
            }
            if self.packets == Packets::Refused && packet.len() > 8 << 10 {
                return Err(BackendError::new(ErrorKind::Refused, "out of memory"));
            }

            if let Packets::Slow(rate) = self.packets
                && packet.len() > 1 << 10
            {
                let mut link = self.link.lock().await;
                self.repeated.fetch_add(usize::from(!link.insert((to, number))), Ordering::Relaxed);
                sleep(Duration::from_secs(packet.len() as u64) / rate).await;
            }

            match (self.packets, self.net.below(30)) {
                (Packets::Mangled, 0) => return Ok(true),
                (Packets::Mangled, 1) => {
                    let mut damaged = packet.to_vec();
                    damaged[self.net.below(packet.len() as u64) as usize] ^= 1;
                    return store.send(key, to, number, damaged.into()).await;
                }
                (Packets::Mangled, 2) => {
                    let (store, key, packet) = (store.clone(), key.clone(), packet.clone());
                    let delay = Duration::from_millis(self.net.below(2000));
                    tokio::spawn(async move {
                        sleep(delay).await;
                        store.send(&key, to, number, packet).await
                    });
                }
                _ => {}
            }
            store.send(key, to, number, packet).await
        })
    }

    fn fetch<'a>(&'a self, key: &'a Key, at: Address, number: u64) -> Sent<'a, Option<Bytes>> {
        self.store.fetch(key, at, number)
    }

    fn discard<'a>(&'a self, key: &'a Key, at: Address, numbers: Vec<u64>) -> Sent<'a, ()> {
        self.store.discard(key, at, numbers)
    }
}
