//! Sends a body to one mirror, and repeats what gets lost.
//!
//! The sender keeps no copy. It has two readers of the spool: one at the position that the mirror has confirmed, and one that runs ahead.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::{
    task::coop::consume_budget,
    time::{Instant, interval_at, sleep, sleep_until},
};
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::{
    pace::Pace,
    packet::{self, Header, OVERHEAD, Want},
};
use crate::{
    backend::{
        ErrorKind,
        transport::{Address, Arrival, MAX_INLINE, Port, Transport},
    },
    engine::{Budget, Engine, Reservation},
    key::Key,
    middleware::{
        body::spool::{
            Hold,
            reader::{Next, Reader},
        },
        response::stored::{StoredResponse, encode_trailers},
    },
    monitor::{StreamEvent, stream},
};

/// The largest payload. Redis rounds a string up to the next size of its allocator, so a packet stays just below a power of two.
const MAX_PAYLOAD: usize = (1 << 20) - 2 * OVERHEAD;

/// The most bytes that all senders of a replica have in the store, so that downloads cannot evict the cache.
const MAX_IN_STORE: usize = 16 << 20;

/// The bytes that each sender may have there beyond that, so that none of them starves.
pub(super) const FREE: usize = 32 << 10;

/// The time after which a mirror that has sent nothing is given up.
const MAX_SILENCE: Duration = Duration::from_secs(15);

/// The same if it holds up other readers, and has never reported to this sender. A mirror that has given up before the first packet
/// knows no address for its `Close`.
const FIRST_SILENCE: Duration = Duration::from_secs(2);

/// The number of bytes that are sent without parcels after the store has refused or lost them.
const WITHOUT_PARCELS: u64 = 1 << 20;

/// A mirror learns that its clients are held up here when that has lasted for this time.
const HELD_UP: Duration = Duration::from_secs(1);

/// The time for the flight to end before that, so that they do not join it again.
const CLOSING: Duration = Duration::from_millis(50);

/// The time in which a mirror receives a packet that is in the store, or at least begins to. An earlier report cannot mean a loss.
const DELIVERY: Duration = Duration::from_millis(250);

/// What the senders of one body share.
pub(super) struct Shared {
    pub(super) transport: Arc<dyn Transport>,
    pub(super) key: Key,
    response: StoredResponse,
    /// The bytes that all senders of this replica have in the store.
    in_store: Arc<Budget>,
    /// The time that a slow path may cost.
    max_delay: Duration,
    /// Other replicas wait for the body, so the process should not exit.
    _unfinished: TaskTrackerToken,
}

impl Shared {
    pub(super) fn new(
        engine: &Engine<StoredResponse>,
        transport: Arc<dyn Transport>,
        key: &Key,
        response: &StoredResponse,
        (in_store, max_delay): (Arc<Budget>, Duration),
    ) -> Self {
        Self {
            transport,
            key: key.clone(),
            response: response.clone(),
            in_store,
            max_delay,
            _unfinished: engine.tasks().token(),
        }
    }
}

pub(super) struct Sender {
    shared: Arc<Shared>,
    port: Port,
    mirror: Address,
    confirmed: Reader,
    ahead: Reader,
    /// The mirror has room up to this position.
    limit: u64,
    /// The trailers, until the end is sent.
    trailers: Bytes,
    has_sent_end: bool,
    /// The positions of the parcels that the mirror has not confirmed.
    parcels: VecDeque<u64>,
    /// Pays for the bytes between the two readers.
    reservation: Reservation,
    /// The budget had room for the last packet.
    is_paid: bool,
    /// The position from which the body was last repeated.
    repeated_from: Option<u64>,
    /// No parcels are sent before this position.
    inline_until: u64,
    /// The store has had the first unconfirmed packet at least since then.
    stored_at: Option<Instant>,
    pace: Pace,
    /// The path has once been too slow.
    is_slow: bool,
    /// The time at which the mirror learns that it is held up, if it still is.
    tell_at: Option<Instant>,
}

impl Sender {
    pub(super) fn spawn(shared: Arc<Shared>, hold: &Hold, first: Want) {
        let confirmed = hold.batch_reader(MAX_PAYLOAD);
        tokio::spawn(async move {
            let Ok(port) = shared.transport.listen(&shared.key).await else { return };
            let mut sender = Self {
                port,
                mirror: first.from,
                ahead: confirmed.fork(),
                confirmed,
                limit: 0,
                trailers: Bytes::new(),
                has_sent_end: false,
                parcels: VecDeque::new(),
                reservation: shared.in_store.reserve_nothing(),
                is_paid: true,
                repeated_from: None,
                inline_until: 0,
                stored_at: None,
                pace: Pace::new(),
                is_slow: false,
                tell_at: None,
                shared,
            };
            sender.run(first).await;
            sender.discard_parcels().await;
        });
    }

    /// Returns when the mirror needs nothing more, or is gone.
    async fn run(&mut self, first: Want) {
        // Its clients would otherwise use up their attempts to resume on the body that has already broken off.
        if self.confirmed.is_stopped() {
            return self.send_end(Header::Broken).await;
        }

        self.wanted(first).await;
        let mut silence = std::pin::pin!(sleep_until(Instant::now() + MAX_SILENCE));
        let mut looks = interval_at(Instant::now() + FIRST_SILENCE, DELIVERY);
        let mut has_report = false;
        loop {
            let room = self.room(0);
            tokio::select! {
                biased;
                arrival = self.port.next() => {
                    let Arrival::Packet(packet) = arrival else { continue };
                    match packet::decode(self.port.address, &packet) {
                        Some((Header::Want(want), _)) => self.wanted(want).await,
                        Some((Header::Close, _)) => return,
                        _ => continue,
                    }
                    has_report = true;
                    silence.as_mut().reset(Instant::now() + MAX_SILENCE);
                }
                () = &mut silence => return,
                _ = looks.tick(), if !has_report => if self.confirmed.is_held_up() {
                    return self.send_end(Header::Broken).await;
                },
                // The budget is only taken for data that is there, so the first piece is one that needs none.
                next = self.ahead.next(room.min(FREE)), if room > 0 && !self.has_sent_end => match next {
                    Next::Data(first) => self.send_data(first).await,
                    Next::Trailers(trailers) => {
                        self.trailers = encode_trailers(&self.shared.response.freshness().shared_headers(&trailers));
                    }
                    Next::End => self.send_end(Header::End { length: self.ahead.position() }).await,
                    Next::Stopped | Next::Lost => self.send_end(Header::Broken).await,
                },
            }
            consume_budget().await;
        }
    }

    fn unconfirmed(&self) -> usize {
        (self.ahead.position() - self.confirmed.position()) as usize
    }

    /// Returns how many bytes can be added to a payload that has `taken` bytes. Pays for those that are there.
    fn room(&mut self, taken: usize) -> usize {
        let position = self.ahead.position();
        let window = self.pace.window();
        let largest = if position - (taken as u64) < self.inline_until { MAX_INLINE - OVERHEAD } else { MAX_PAYLOAD };
        let payload = largest.min(self.pace.packet() - 2 * OVERHEAD);
        let credit = usize::try_from(self.limit.saturating_sub(position)).unwrap_or(usize::MAX);
        let room = payload.saturating_sub(taken).min(credit).min(window.saturating_sub(self.unconfirmed()));

        let available = self.ahead.unread().min(room as u64) as usize;
        self.is_paid = self.reservation.resize(self.unconfirmed() + available, MAX_IN_STORE);
        if self.is_paid {
            if taken == 0 { room } else { available }
        } else {
            room.min(FREE.saturating_sub(self.unconfirmed()))
        }
    }

    /// Handles the state of the mirror.
    async fn wanted(&mut self, want: Want) {
        self.limit = self.limit.max(want.limit);
        let has_advanced = want.received > self.confirmed.position();
        self.confirmed.skip_to(want.received);
        let confirmed = self.confirmed.position();
        // Packets from before a repetition can still arrive.
        if self.ahead.position() < confirmed {
            self.ahead = self.confirmed.fork();
        }
        if has_advanced {
            self.stored_at = (self.unconfirmed() > 0).then(Instant::now);
            // Without a share of the budget, this is one of hundreds of senders, and its own rate says nothing about the path.
            let is_busy = self.is_paid && self.ahead.unread() > 0 && self.ahead.position() < self.limit;
            self.pace.confirmed(Instant::now(), confirmed, is_busy);
        }
        self.parcels.retain(|position| *position >= confirmed);
        self.tell_if_held_up().await;
        // Only while the mirror's own limit keeps this sender from sending what is there.
        if want.is_held_up && self.ahead.unread() > 0 {
            self.confirmed.excuse();
        }
        // On a slow link, reports pile up while a packet is sent.
        let is_outdated =
            !self.port.is_empty() || self.stored_at.is_some_and(|stored_at| stored_at.elapsed() < DELIVERY);
        if !want.is_stalled || is_outdated {
            return;
        }

        if self.unconfirmed() == 0 && !self.has_sent_end {
            let sign_of_life = Header::Data { from: self.port.address, position: confirmed };
            self.send(confirmed, sign_of_life, &[]).await;
        } else {
            // A store that evicts may lose parcels again and again.
            let is_second = self.repeated_from.replace(confirmed) == Some(confirmed);
            self.repeat(is_second).await;
        }
    }

    /// Tells the mirror, once a second, that its clients may be faster with an execution of their own.
    async fn tell_if_held_up(&mut self) {
        let now = Instant::now();
        if !self.is_slow && self.pace.delay(self.ahead.size_hint().lower()) > self.shared.max_delay {
            stream(StreamEvent::SlowPath);
            self.ahead.close_spool();
            sleep(CLOSING).await;
            (self.is_slow, self.tell_at) = (true, Some(now));
        }

        if !self.is_slow && !self.ahead.is_held_up() {
            self.tell_at = None;
        } else if *self.tell_at.get_or_insert(now + HELD_UP) <= now {
            self.tell_at = None;
            self.send(self.confirmed.position(), Header::HeldUp, &[]).await;
        }
    }

    /// Goes back to the position that the mirror has confirmed.
    async fn repeat(&mut self, without_parcels: bool) {
        self.discard_parcels().await;
        self.ahead = self.confirmed.fork();
        self.has_sent_end = false;
        self.stored_at = None;
        self.pace.lost();
        if without_parcels {
            self.inline_until = self.confirmed.position() + WITHOUT_PARCELS;
        }
    }

    /// Sends `first`, and as much of the data after it as is there and fits.
    async fn send_data(&mut self, first: Bytes) {
        let position = self.ahead.position() - first.len() as u64;
        let mut room = self.room(first.len());
        let mut payload = vec![first];
        while room > 0 && self.ahead.unread() > 0 {
            // After `Lost`, the next read returns it again.
            let Next::Data(data) = self.ahead.next(room).await else { break };
            room -= data.len();
            payload.push(data);
        }

        // A body that arrives slowly says nothing about the path.
        if self.ahead.unread() > 0 {
            self.pace.sent(Instant::now(), self.ahead.position());
        }
        let is_refused = !self.send(position, Header::Data { from: self.port.address, position }, &payload).await;
        self.stored_at.get_or_insert_with(Instant::now);
        // A full store still passes on messages.
        if is_refused && position >= self.inline_until {
            self.repeat(true).await;
        }
    }

    async fn send_end(&mut self, header: Header) {
        self.has_sent_end = true;
        let trailers = [std::mem::take(&mut self.trailers)];
        self.send(self.ahead.position(), header, &trailers).await;
    }

    /// Returns `false` if the store has refused the packet. After any other failure, the mirror asks again.
    async fn send(&mut self, position: u64, header: Header, payload: &[Bytes]) -> bool {
        let packet = packet::encode(self.mirror, header, payload);
        if packet.len() > MAX_INLINE {
            self.parcels.push_back(position);
        }
        let began = Instant::now();
        let sent = self.shared.transport.send(&self.shared.key, self.mirror, position, packet).await;
        if sent.is_ok() {
            self.pace.stored(began.elapsed());
        }
        !sent.is_err_and(|error| error.kind() == ErrorKind::Refused)
    }

    async fn discard_parcels(&mut self) {
        if !self.parcels.is_empty() {
            // They expire if this fails.
            let _ =
                self.shared.transport.discard(&self.shared.key, self.mirror, self.parcels.drain(..).collect()).await;
        }
    }
}
