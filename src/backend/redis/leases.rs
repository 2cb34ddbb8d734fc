//! The upkeep of running flights: leaders renew their leases, and followers check their leaders.
//!
//! A process with many flights sends these in batches. It asks about each leading replica instead of each flight, and about a
//! flight only before its lease would end. With thousands of flights, leases also get longer.

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use redis::{Cmd, Value};
use tokio::{
    sync::{oneshot, watch},
    time::{Instant, sleep},
};

use super::{
    connection::{Connection, reconnect::ConnectionState, reply::number, subscription::Subscription},
    data::{
        names::{Names, hex},
        record,
    },
    error::Failure,
    local::Local,
    script::{self, Script},
};
use crate::{
    backend::{Fence, LeaderSign, Owner, Renewed},
    key::Key,
    protocol::lease::Inbox,
    sync::lock,
};

/// The number of flights in a process from which they use batches. Fewer cost Redis little, and notice a lost notice sooner.
pub(super) const MANY_FLIGHTS: usize = 128;

/// The time that each flight of a process adds to the interval of upkeep. This bounds renewals and checks at 4000 a second, which take
/// about a tenth of a core. With fixed intervals, enough flights saturate the process, and then all of them lose their leases.
pub(super) const UPKEEP: Duration = Duration::from_micros(250);

/// The time for which a batch is collected.
pub(super) const LINGER: Duration = Duration::from_millis(100);

/// The greatest number of flights in one script, which then takes a few milliseconds.
const MAX_BATCH: usize = 256;

/// The time for which a sign of life from a replica counts for all its flights.
const ALIVE: Duration = Duration::from_millis(400);

/// The flights on one server.
#[derive(Debug)]
pub(super) struct Leases {
    names: Arc<Names>,
    /// The retention of a state in microseconds, as scripts receive it.
    pub(super) retention: String,
    inbox: watch::Receiver<ConnectionState<Inbox>>,
    /// On a cluster, each flight has its own script and round trip, because each may be redirected.
    is_cluster: bool,
    /// The server has refused a script with keys of several slots: it has several shards behind one address.
    is_sharded: AtomicBool,
    renewals: Mutex<Vec<Queued>>,
    checks: Mutex<Vec<Queued>>,
    replicas: Mutex<HashMap<Arc<str>, Replica>>,
}

/// What a script receives about one flight.
#[derive(Debug)]
pub(super) struct Item {
    state: String,
    family: Option<String>,
    args: Vec<String>,
}

type Queued = (Item, oneshot::Sender<Result<Value, Failure>>);

/// Another replica that leads flights.
#[derive(Debug)]
struct Replica {
    /// It was alive at this time, or later.
    seen: Instant,
    /// The last time that a flight went to ask about it.
    asked: Instant,
}

impl Replica {
    /// Returns whether a flight whose lease lasts `until` then need not ask.
    fn vouches(&mut self, now: Instant, until: Instant) -> bool {
        if until <= now + ALIVE || now >= self.seen + ALIVE {
            return false;
        }

        // One flight asks in time for all others.
        let asks = now >= self.asked + LINGER;
        if asks {
            self.asked = now;
        }
        !asks
    }
}

#[derive(Clone, Copy)]
enum Kind {
    Renewal,
    Check,
}

impl Leases {
    pub(super) fn new(local: &Local, subscription: &Subscription) -> Self {
        Self {
            names: Arc::clone(&local.names),
            retention: record::micros(local.settings.state_retention).to_string(),
            inbox: subscription.state.clone(),
            is_cluster: local.is_cluster(),
            is_sharded: AtomicBool::new(false),
            renewals: Mutex::default(),
            checks: Mutex::default(),
            replicas: Mutex::default(),
        }
    }

    /// Renews a lease. With `may_wait`, it shares a script with others.
    pub(super) async fn renew(
        self: &Arc<Self>,
        connection: &Arc<Connection>,
        renewal: Item,
        may_wait: bool,
    ) -> Result<Renewed, Failure> {
        let reply = self.ask(connection, Kind::Renewal, renewal, may_wait).await?;
        Ok(if number(&reply, 0)? == 1 { Renewed::Held } else { Renewed::Lost })
    }

    pub(super) fn renewal(&self, key: &Key, owner: Owner, lease: Duration) -> Item {
        self.item(key, vec![hex(&owner.0.to_be_bytes()), record::micros(lease).to_string()])
    }

    /// Returns whether a script may have the keys of several slots.
    pub(super) fn can_batch(&self) -> bool {
        !self.is_cluster && !self.is_sharded.load(Ordering::Relaxed)
    }

    /// Disables multi-key scripts after a cross-slot error. Returns whether `failure` is such an error.
    pub(super) fn stops_batches(&self, failure: &Failure) -> bool {
        self.is_sharded.fetch_or(failure.crosses_slots, Ordering::Relaxed);
        failure.crosses_slots
    }

    /// Returns the commands for these renewals, to be sent on one connection in this order.
    pub(super) fn renew_commands(&self, renewals: &[Item]) -> Vec<Cmd> {
        // Each shard behind an address may have its own cache of scripts.
        let is_sharded = self.is_sharded.load(Ordering::Relaxed);
        let batches = renewals.chunks(if self.can_batch() { MAX_BATCH } else { 1 });
        batches.enumerate().map(|(index, batch)| self.command(Kind::Renewal, batch, index == 0 || is_sharded)).collect()
    }

    fn command(&self, kind: Kind, items: &[Item], has_source: bool) -> Cmd {
        let (script, keys, args) = self.script(kind, items);
        let args: Vec<_> = args.iter().map(String::as_bytes).collect();
        let call = script.call(&keys, &args);
        if has_source { call.by_source() } else { call.by_hash() }
    }

    /// Returns whether a flight need not ask: its lease lasts, and its leader's replica has just been seen.
    pub(super) fn vouches_for(&self, sign: &LeaderSign) -> bool {
        lock(&self.replicas).get_mut(&sign.replica).is_some_and(|replica| replica.vouches(Instant::now(), sign.until))
    }

    /// Asks whether the flight with this fence still runs, and lists this replica as waiting.
    pub(super) async fn check(
        self: &Arc<Self>,
        connection: &Arc<Connection>,
        key: &Key,
        fence: Fence,
    ) -> Option<LeaderSign> {
        let asked = Instant::now();
        let reply = self.ask(connection, Kind::Check, self.item(key, vec![fence.to_string()]), true).await.ok()?;
        let (left, inbox): (u64, String) = redis::from_redis_value(reply).ok()?;

        let replica: Arc<str> = inbox.into();
        let mut replicas = lock(&self.replicas);
        replicas.retain(|_, replica| replica.seen.elapsed() < ALIVE);
        let known = replicas.entry(Arc::clone(&replica)).or_insert(Replica { seen: asked, asked });
        known.seen = known.seen.max(asked);
        Some(LeaderSign { replica, until: asked + Duration::from_micros(left) })
    }

    fn item(&self, key: &Key, args: Vec<String>) -> Item {
        Item { state: self.names.state(key), family: self.names.family(key), args }
    }

    /// Returns the reply about one flight.
    async fn ask(
        self: &Arc<Self>,
        connection: &Arc<Connection>,
        kind: Kind,
        item: Item,
        may_wait: bool,
    ) -> Result<Value, Failure> {
        if !may_wait || self.is_cluster {
            return self.send_alone(connection, kind, item).await;
        }

        let (sender, reply) = oneshot::channel();
        let is_first = {
            let mut queue = self.queue(kind);
            queue.push((item, sender));
            queue.len() == 1
        };

        if is_first {
            tokio::spawn(Batch { leases: Arc::clone(self), kind, is_sent: false }.send(Arc::clone(connection)));
        }
        reply.await.unwrap_or_else(|_| Err(Failure::runtime_ended()))
    }

    async fn send_alone(&self, connection: &Connection, kind: Kind, item: Item) -> Result<Value, Failure> {
        Ok(self.send(connection, kind, &[item]).await?.swap_remove(0))
    }

    /// Sends a batch in one round trip, and answers its callers.
    async fn send_batch(self: Arc<Self>, connection: Arc<Connection>, kind: Kind, batch: Vec<Queued>) {
        let (items, senders): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
        let replies = match self.replies(&connection, kind, &items).await {
            Ok(replies) => replies,
            Err(failure) => return senders.into_iter().for_each(|to| drop(to.send(Err(failure.clone())))),
        };

        for ((item, to), reply) in items.into_iter().zip(senders).zip(replies) {
            if let Some(reply) = reply {
                drop(to.send(Ok(reply)));
            } else {
                let leases = Arc::clone(&self);
                let connection = Arc::clone(&connection);
                tokio::spawn(async move { drop(to.send(leases.send_alone(&connection, kind, item).await)) });
            }
        }
    }

    /// Returns the reply for each item, or `None` if its shard has refused it, for example because it lacks the script.
    async fn replies(
        &self,
        connection: &Connection,
        kind: Kind,
        items: &[Item],
    ) -> Result<Vec<Option<Value>>, Failure> {
        if self.can_batch() {
            match self.send(&connection.for_batch(), kind, items).await {
                Err(failure) if self.stops_batches(&failure) => {}
                replies => return Ok(replies?.into_iter().map(Some).collect()),
            }
        }

        let scripts = items.chunks(1).enumerate().map(|(index, item)| self.command(kind, item, index == 0));
        let replies = connection.commands(scripts.collect::<Vec<_>>()).await?;
        Ok(replies.into_iter().map(|reply| reply.into_sequence().ok()?.pop()).collect())
    }

    /// Runs one script, and returns a reply for each item.
    async fn send(&self, connection: &Connection, kind: Kind, items: &[Item]) -> Result<Vec<Value>, Failure> {
        let (script, keys, args) = self.script(kind, items);
        let args: Vec<_> = args.iter().map(String::as_bytes).collect();
        match connection.run(&script.call(&keys, &args)).await? {
            Value::Array(replies) if replies.len() == items.len() => Ok(replies),
            reply => Err(Failure::unexpected_reply(&reply)),
        }
    }

    /// Returns a script with its keys and arguments.
    fn script<'a>(&self, kind: Kind, items: &'a [Item]) -> (&'static Script, Vec<&'a str>, Vec<String>) {
        let (script, first): (&'static Script, _) = match kind {
            Kind::Renewal => (&script::RENEW, self.retention.clone()),
            Kind::Check => (&script::LEADERS, self.names.channel().to_owned()),
        };
        let inbox = self.inbox.borrow().connection().map_or_else(String::new, |inbox| hex(&inbox.0));

        let mut keys = Vec::new();
        let mut args = vec![first, inbox];
        for item in items {
            keys.push(&*item.state);
            keys.extend(item.family.as_deref());
            args.extend(item.args.iter().cloned());
            args.push(u8::from(item.family.is_some()).to_string());
        }
        (script, keys, args)
    }

    fn queue(&self, kind: Kind) -> MutexGuard<'_, Vec<Queued>> {
        lock(match kind {
            Kind::Renewal => &self.renewals,
            Kind::Check => &self.checks,
        })
    }
}

/// The task that sends a queue.
struct Batch {
    leases: Arc<Leases>,
    kind: Kind,
    is_sent: bool,
}

impl Batch {
    async fn send(mut self, connection: Arc<Connection>) {
        sleep(LINGER).await;
        let mut queue = std::mem::take(&mut *self.leases.queue(self.kind));
        self.is_sent = true;

        while !queue.is_empty() {
            let batch = queue.drain(..queue.len().min(MAX_BATCH)).collect();
            tokio::spawn(Arc::clone(&self.leases).send_batch(Arc::clone(&connection), self.kind, batch));
        }
    }
}

impl Drop for Batch {
    /// If the task ends with its runtime, the next item must find the queue empty and start another one.
    fn drop(&mut self) {
        if !self.is_sent {
            self.leases.queue(self.kind).clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Other flights have always just seen the leader's replica. A flight that has missed its result finds it only by asking.
    ///
    /// Fails if it asks before its last check within the lease, or not even then.
    #[test]
    fn flight_among_many_asks_before_its_lease_ends() {
        let start = Instant::now();
        let until = start + Duration::from_secs(5);
        let mut checks = (1..).map(|check| start + check * Duration::from_millis(400));

        let first_question = checks.find(|&now| !Replica { seen: now, asked: now }.vouches(now, until));
        assert_eq!(first_question, Some(start + Duration::from_millis(4800)));
    }
}
