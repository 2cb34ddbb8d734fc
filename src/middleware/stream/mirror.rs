//! The spool of a replica that follows the stream of another one. All its clients share it.

use std::{
    collections::HashMap,
    pin::pin,
    sync::{Arc, Mutex},
    time::Duration,
};

use http_body::SizeHint;
use tokio::{
    sync::watch,
    time::{Instant, MissedTickBehavior, interval_at, sleep},
};

use super::{
    head::StreamHead,
    outlet::LINGER,
    pace::WINDOW,
    packet::{self, Assembly, Header, Piece, Want},
    sender::FREE,
};
use crate::{
    backend::transport::{Address, Arrival, Port, Transport},
    engine::{Budget, Reservation},
    key::Key,
    middleware::body::{
        spool::{Hold, Spool, reader::Reader},
        storage::Space,
    },
    sync::lock,
};

/// The time between two reports to the sender. If nothing has arrived in between, it repeats the rest.
const TICK: Duration = Duration::from_millis(500);

/// The number of ticks without progress after which a stream counts as broken, whatever the store says.
const MAX_IDLE_TICKS: u32 = 30;

/// The bytes that all mirrors of a replica together may have asked for.
const MAX_CREDIT: usize = 64 << 20;

/// The bytes that each mirror may ask for, however many there are.
const MIN_CREDIT: usize = 64 << 10;

/// What the store knows about a sender from which nothing arrives.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Silence {
    /// It has never answered. No client has a head yet, so giving up costs nothing.
    Unanswered,
    /// It is not connected, so it has probably died.
    Absent,
    /// The store does not answer. It may be restarting or failing over.
    Unreachable,
    /// It is connected, so it may only be busy.
    Connected,
}

impl Silence {
    /// Returns the number of ticks in a row after which the stream counts as broken. Ticks, because a late runtime must not count.
    fn patience(self) -> u32 {
        match self {
            Self::Unanswered => 2,
            Self::Absent => 4,
            Self::Unreachable => 10,
            Self::Connected => 20,
        }
    }
}

/// The mirrors of a replica.
#[derive(Default)]
pub(crate) struct Mirrors {
    /// Those that accept further readers, by the address of their outlet.
    joinable: Mutex<HashMap<Address, Joinable>>,
    running: Arc<Budget>,
}

struct Joinable {
    hold: Hold,
    /// Becomes `true` when the sender has answered, and closes without that if it never does.
    has_answer: watch::Receiver<bool>,
}

impl Mirrors {
    /// Returns a reader of the offered body, or `None` if its leader does not answer.
    pub(crate) async fn follow(
        self: &Arc<Self>,
        (transport, key): (Arc<dyn Transport>, &Key),
        head: &StreamHead,
        space: Space,
        join_window: Duration,
    ) -> Option<Reader> {
        let (reader, mut has_answer, task) = {
            let mut joinable = lock(&self.joinable);
            let mut task = None;
            let mirror = joinable.entry(head.outlet).or_insert_with(|| {
                let hold = Hold::new(head.length.map_or_else(SizeHint::new, SizeHint::with_exact));
                let (answered, has_answer) = watch::channel(false);
                let mut running = self.running.reserve_nothing();
                running.grow(1, usize::MAX);
                let entry = Entry {
                    mirrors: Arc::clone(self),
                    outlet: head.outlet,
                    spool: Arc::clone(hold.spool()),
                    _running: running,
                };
                task = Some(Mirror::start(entry, (transport, key.clone()), head.length, answered, space, join_window));
                Joinable { hold, has_answer }
            });
            (mirror.hold.reader(), mirror.has_answer.clone(), task)
        };
        // Without the lock, which the task takes when it is dropped.
        drop(task.map(tokio::spawn));

        let is_answered = has_answer.wait_for(|has_answer| *has_answer).await.is_ok();
        is_answered.then_some(reader)
    }
}

/// The place of a mirror among the others. Dropping it stops the spool, unless that is complete.
struct Entry {
    mirrors: Arc<Mirrors>,
    outlet: Address,
    spool: Arc<Spool>,
    _running: Reservation,
}

impl Entry {
    /// Lets later requests start another mirror.
    fn close(&self) {
        let mut joinable = lock(&self.mirrors.joinable);
        if joinable.get(&self.outlet).is_some_and(|mirror| Arc::ptr_eq(mirror.hold.spool(), &self.spool)) {
            joinable.remove(&self.outlet);
        }
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        // First, so that a reader which tries again does not find this mirror.
        self.close();
        self.spool.stop(SizeHint::new());
    }
}

/// Receives a body.
struct Mirror {
    entry: Entry,
    transport: Arc<dyn Transport>,
    key: Key,
    port: Port,
    /// The length of the body, if it is known.
    length: Option<u64>,
    answered: watch::Sender<bool>,
    assembly: Assembly,
    /// The sender may send up to this position.
    limit: u64,
    /// The position in the last report.
    reported: u64,
    /// The number of ticks since the last progress.
    idle_ticks: u32,
    /// The kind of the last silence, and its number of ticks.
    silence: (Silence, u32),
}

/// Why a mirror has stopped receiving.
#[derive(PartialEq, Eq)]
enum End {
    Complete,
    Broken,
    Unread,
}

impl Mirror {
    async fn start(
        entry: Entry,
        (transport, key): (Arc<dyn Transport>, Key),
        length: Option<u64>,
        answered: watch::Sender<bool>,
        space: Space,
        join_window: Duration,
    ) {
        let Ok(port) = transport.listen(&key).await else { return };
        let assembly = Assembly::default();
        let mut mirror = Self {
            entry,
            transport,
            key,
            port,
            length,
            answered,
            assembly,
            limit: 0,
            reported: 0,
            idle_ticks: 0,
            silence: (Silence::Unanswered, 0),
        };

        let end = mirror.receive(&space, join_window).await;
        tokio::spawn(mirror.send(Header::Close));
        if end == End::Complete {
            // Other requests may have received the same offer, and not have run yet.
            sleep(LINGER).await;
        }
    }

    async fn receive(&mut self, space: &Space, join_window: Duration) -> End {
        self.limit = self.credit();
        let _ = self.report(true).await;

        let spool = Arc::clone(&self.entry.spool);
        let mut unread = pin!(spool.until_unshared());
        let mut closing = pin!(tokio::time::timeout(join_window, spool.until_closing()));
        let mut is_joinable = true;
        // It outlives the other branches, because it may be writing to the disk.
        let mut demand = pin!(spool.demand(space));
        let mut ticks = interval_at(Instant::now() + TICK, TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let needs_credit = self.needs_credit();
            let end = tokio::select! {
                biased;
                () = &mut unread => Some(End::Unread),
                _ = &mut closing, if is_joinable => {
                    is_joinable = false;
                    self.entry.close();
                    None
                }
                () = &mut demand, if needs_credit => {
                    demand.set(spool.demand(space));
                    self.limit = self.assembly.received + self.credit();
                    tokio::spawn(self.report(false));
                    None
                }
                _ = ticks.tick() => self.tick().await,
                arrival = self.port.next() => self.arrived(arrival).await,
            };
            if let Some(end) = end {
                return end;
            }
        }
    }

    fn needs_credit(&self) -> bool {
        self.limit.saturating_sub(self.assembly.received) <= self.credit() / 2
    }

    /// Returns how many bytes this mirror may ask for in advance.
    fn credit(&self) -> u64 {
        (MAX_CREDIT / self.entry.mirrors.running.used().max(1)).clamp(MIN_CREDIT, WINDOW) as u64
    }

    async fn arrived(&mut self, arrival: Arrival) -> Option<End> {
        let packet = match arrival {
            Arrival::Packet(packet) => packet,
            Arrival::Parcel(number) => self.transport.fetch(&self.key, self.port.address, number).await.ok()??,
        };
        let (header, payload) = packet::decode(self.port.address, &packet)?;
        if header == Header::HeldUp {
            self.entry.spool.set_held_up_elsewhere();
        }
        let piece = self.assembly.accept(header, payload)?;
        self.idle_ticks = 0;

        let (spool, received) = (&self.entry.spool, self.assembly.received);
        let end = match piece {
            Piece::Data(data) if data.is_empty() => None,
            Piece::Data(data) => {
                let remaining = self.length.and_then(|length| length.checked_sub(received));
                spool.push(data, remaining.map_or_else(SizeHint::new, SizeHint::with_exact));
                None
            }
            Piece::End(trailers) => {
                trailers.into_iter().for_each(|trailers| spool.push_trailers(trailers));
                spool.complete();
                Some(End::Complete)
            }
            Piece::Broken => return Some(End::Broken),
        };
        self.answered.send_if_modified(|has_answer| !std::mem::replace(has_answer, true));

        // A sender without a share of the budget waits for this, and any sender times its parcels by it.
        if received - self.reported >= FREE as u64 / 4 {
            tokio::spawn(self.report(false));
        }
        end
    }

    async fn tick(&mut self) -> Option<End> {
        self.idle_ticks += 1;
        // The first tick after any progress says nothing about a whole period.
        if self.idle_ticks == 1 && *self.answered.borrow() {
            self.silence.1 = 0;
            tokio::spawn(self.report(false));
            return None;
        }

        let is_connected = self.report(true).await;
        let silence = match is_connected {
            _ if !*self.answered.borrow() => Silence::Unanswered,
            Some(true) => Silence::Connected,
            Some(false) => Silence::Absent,
            None => Silence::Unreachable,
        };
        // Each kind counts anew: after an outage of the store, the sender is absent until it has connected again.
        let ticks = if self.silence.0 == silence { self.silence.1 + 1 } else { 1 };
        self.silence = (silence, ticks);
        (ticks >= silence.patience() || self.idle_ticks > MAX_IDLE_TICKS).then_some(End::Broken)
    }

    fn report(&mut self, is_stalled: bool) -> impl Future<Output = Option<bool>> + use<> {
        self.reported = self.assembly.received;
        self.send(Header::Want(Want {
            from: self.port.address,
            received: self.reported,
            limit: self.limit,
            is_stalled,
            is_held_up: self.needs_credit() && self.entry.spool.has_waiting_reader(),
        }))
    }

    /// Returns whether the sender is connected, or `None` if the store has not answered.
    fn send(&self, header: Header) -> impl Future<Output = Option<bool>> + use<> {
        let to = self.assembly.sender.unwrap_or(self.entry.outlet);
        let (transport, key) = (Arc::clone(&self.transport), self.key.clone());
        async move { transport.send(&key, to, 0, packet::encode(to, header, &[])).await.ok() }
    }
}
