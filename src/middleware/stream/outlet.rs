//! The port at which other replicas ask a leader for its body.

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{
    sync::{Notify, watch},
    time::sleep,
};

use super::{
    head::StreamHead,
    packet::{self, Header},
    sender::{Sender, Shared},
};
use crate::{
    backend::{
        Fence, Lifetimes, Record, Tags, TraceId,
        transport::{Address, Arrival, Offered, Port, Transport},
    },
    engine::{Budget, Engine},
    key::Key,
    middleware::{
        body::spool::{Hold, reader::Reader},
        response::stored::StoredResponse,
    },
    sync::lock,
};

/// The time for which the port stays open after the flight, for replicas that have received the offer in its last moment.
pub(super) const LINGER: Duration = Duration::from_millis(250);

/// The port lingers this many times as long if a replica that has the offer has not asked yet. It may be busy.
const MAX_LINGERS: u32 = 8;

/// The open ports of this replica.
///
/// A flight that begins during a write can leave the local table and still take the lease. Later requests here then receive its offer
/// from the store, but their bodies need not depend on the store.
#[derive(Default)]
pub(crate) struct Outlets(Mutex<HashMap<Address, (Hold, Arc<Notify>)>>);

impl Outlets {
    /// Returns a reader of the offered body, if this replica produces it.
    pub(crate) fn reader(&self, head: &StreamHead) -> Option<Reader> {
        let (hold, read_here) = lock(&self.0).get(&head.outlet).cloned()?;
        let reader = hold.reader();
        read_here.notify_one();
        Some(reader)
    }

    fn insert(self: &Arc<Self>, address: Address, hold: Hold) -> Entry {
        let read_here = Arc::default();
        lock(&self.0).insert(address, (hold, Arc::clone(&read_here)));
        Entry { outlets: Arc::clone(self), address, read_here }
    }
}

/// The place of a port among the [`Outlets`].
struct Entry {
    outlets: Arc<Outlets>,
    address: Address,
    read_here: Arc<Notify>,
}

impl Drop for Entry {
    fn drop(&mut self) {
        // The last hold can drop the application's body, which must not happen under the lock.
        let _hold = lock(&self.outlets.0).remove(&self.address);
    }
}

/// The offer of a leader. Dropping it closes the port, and the replicas that have asked continue to receive the body.
pub(crate) struct Outlet {
    shared: Arc<Shared>,
    fence: Fence,
    head: StreamHead,
    tags: Tags,
    trace: Option<TraceId>,
    /// The number of replicas that have asked.
    served: watch::Receiver<usize>,
    /// The number of replicas that have followed the flight.
    followers: watch::Sender<usize>,
}

impl Outlet {
    /// Opens the port. Returns `None` if the store cannot be reached.
    pub(crate) async fn open(
        engine: &Engine<StoredResponse>,
        outlets: &Arc<Outlets>,
        (transport, key, fence): (Arc<dyn Transport>, &Key, Fence),
        response: &StoredResponse,
        (tags, trace): (Tags, Option<TraceId>),
        hold: Hold,
        (in_store, max_delay): (Arc<Budget>, Duration),
    ) -> Option<Self> {
        let port = transport.listen(key).await.ok()?;
        let length = hold.size_hint().exact();
        let head = StreamHead { outlet: port.address, length, response: response.clone() };

        let shared = Arc::new(Shared::new(engine, transport, key, response, (in_store, max_delay)));
        let (count, served) = watch::channel(0);
        let (followers, followed) = watch::channel(0);
        let entry = outlets.insert(port.address, hold.clone());
        tokio::spawn(listen(Arc::clone(&shared), port, entry, hold, count, followed));
        Some(Self { shared, fence, head, tags, trace, served, followers })
    }

    /// Offers the body to the replicas that follow and have not asked yet, `elapsed` after its head. Returns `None` if that has failed.
    pub(crate) async fn offer(&self, elapsed: Duration) -> Option<Offered> {
        let payload = StreamHead { response: self.head.response.aged(elapsed), ..self.head }.encode().ok()?;
        let (tags, trace) = (self.tags.clone(), self.trace);
        let head = Record { lifetimes: Lifetimes::default(), cost: Duration::ZERO, trace, tags, payload };

        let served = *self.served.borrow();
        let offered = self.shared.transport.offer(&self.shared.key, self.fence, head, served).await.ok()?;
        self.followers.send_replace(offered.followers);
        Some(offered)
    }

    /// Waits until as many replicas have asked as had followed at the last offer.
    pub(crate) async fn all_served(&mut self) {
        let followers = *self.followers.borrow();
        let _ = self.served.wait_for(|served| *served >= followers).await;
    }
}

/// Starts a sender for each mirror that asks.
async fn listen(
    shared: Arc<Shared>,
    mut port: Port,
    entry: Entry,
    hold: Hold,
    served: watch::Sender<usize>,
    mut followers: watch::Receiver<usize>,
) {
    let accept = async {
        let mut mirrors = HashSet::new();
        let mut replicas = HashSet::new();
        loop {
            let arrival = tokio::select! {
                biased;
                () = entry.read_here.notified() => {
                    replicas.insert(entry.address.replica);
                    served.send_replace(replicas.len());
                    continue;
                }
                arrival = port.next() => arrival,
            };
            let Arrival::Packet(packet) = arrival else { continue };
            if let Some((Header::Want(want), _)) = packet::decode(port.address, &packet)
                && mirrors.insert(want.from)
            {
                Sender::spawn(Arc::clone(&shared), &hold, want);
                replicas.insert(want.from.replica);
                served.send_replace(replicas.len());
            }
        }
    };
    let closed = async {
        while followers.changed().await.is_ok() {}
        for _ in 0..MAX_LINGERS {
            sleep(LINGER).await;
            // The port keeps the start of the body, which stops all its readers if there is no room for more.
            if *followers.borrow() <= *served.borrow() || hold.spool().is_out_of_room() {
                return;
            }
        }
    };

    tokio::select! {
        biased;
        () = accept => {}
        () = closed => {}
    }
}
