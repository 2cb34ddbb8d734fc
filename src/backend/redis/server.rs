//! One Redis server: the connections to it, and its state as far as this process knows it.

use std::{fmt, sync::Arc};

use tokio_util::task::AbortOnDropHandle;

use super::{
    batched_reads::BatchedReads,
    connection::Connection,
    deadline::TimeLimits,
    endpoint::Endpoint,
    error::Failure,
    health::{Health, Role},
    leases::Leases,
    local::Local,
    managed_connection::{ManagedConnection, Purpose},
    probes::{WriteProbe, send_pings},
    proofs::prove,
    reports::Reports,
    server_clock::ServerClock,
    slot::SLOTS,
    subscription::Subscription,
    watchdog::Watchdog,
};

/// Bodies above this size use a separate connection, because a small reply behind a large one takes much longer.
pub(super) const LARGE_BODY: usize = 64 * 1024;

/// A server that keeps keys. Clones share everything.
#[derive(Clone)]
pub(super) struct Server {
    pub(super) local: Local,
    pub(super) clock: Arc<ServerClock>,
    pub(super) subscription: Arc<Subscription>,
    #[cfg_attr(not(feature = "admin"), expect(dead_code, reason = "only the live page asks other replicas"))]
    pub(super) reports: Reports,
    pub(super) commands: Arc<Connection>,
    /// The connection of `commands`, with time for a large reply.
    pub(super) results: Connection,
    pub(super) bodies: Connection,
    /// For locks that wait for the replicas of Redis. `WAIT` blocks a connection, which then looks as if it had been dropped.
    pub(super) locks: Connection,
    pub(super) health: Arc<Health>,
    pub(super) leases: Arc<Leases>,
    pub(super) watchdog: Arc<Watchdog>,
    pub(super) writes: Arc<WriteProbe>,
    pub(super) reads: Arc<BatchedReads>,
    _probe: Arc<AbortOnDropHandle<()>>,
    _proofs: Option<Arc<AbortOnDropHandle<()>>>,
}

impl Server {
    /// Connects in the background.
    pub(super) fn new(local: Local, endpoint: Endpoint) -> Self {
        let settings = local.settings;
        let (pulse, monitor) = (endpoint.events.pulse.clone(), endpoint.events.monitor.clone());
        let address = Arc::clone(&endpoint.address);
        let health = Arc::new(Health::new(settings.budget, settings.breaker_pause, address, pulse, monitor));
        let connection = |purpose, limits| Connection {
            managed: Arc::new(ManagedConnection::new(endpoint.clone(), purpose)),
            health: Arc::clone(&health),
            limits,
            awaited: Arc::clone(&local.awaited),
            asks: false,
            role: Role::Routine,
        };

        // The other half of the budget is for a new connection, and the command on it.
        let patience = settings.budget / 2;
        let purpose =
            Purpose { name: "commands", upload_patience: settings.command_timeout, patience, needs_heartbeat: false };
        let commands = Arc::new(connection(purpose, TimeLimits::for_commands(&settings)));
        let results = Connection { limits: commands.limits.for_large_reply(), ..(*commands).clone() };
        let purpose =
            Purpose { name: "bodies", upload_patience: settings.body_timeout, patience, needs_heartbeat: true };
        let bodies = connection(purpose, TimeLimits::for_bodies(&settings));
        let purpose = Purpose { name: "locks", patience: settings.body_timeout / 2 + patience, ..purpose };
        let locks = connection(purpose, TimeLimits::for_waits(&settings));

        let writes = Arc::new(WriteProbe::new(local.purges.head.is_some().then(|| local.names.probe(0..=SLOTS))));
        let probe = {
            let (writes, commands) = (Arc::clone(&writes), Arc::clone(&commands));
            let (connected, monitor) = (endpoint.events.made.subscribe(), endpoint.events.monitor.clone());
            AbortOnDropHandle::new(tokio::spawn(async move {
                tokio::join!(send_pings(&commands, connected), writes.run(&commands, &monitor));
            }))
        };

        let reads = Arc::new(BatchedReads::new(&commands, &local.purges));
        let reports = Reports::new(&local, Arc::clone(&commands));
        let subscription = Arc::new(Subscription::new(endpoint.clone(), &local, reports.clone()));
        let leases = Arc::new(Leases::new(&local, &subscription));
        let watchdog = Arc::new(Watchdog::new(endpoint, Arc::clone(&leases)));
        let proofs = local.near.clone().map(|near| {
            let (inbox, commands) = (subscription.state.clone(), Arc::clone(&commands));
            Arc::new(AbortOnDropHandle::new(tokio::spawn(prove(
                near,
                local.clone(),
                inbox,
                commands,
                Arc::clone(&writes),
            ))))
        });
        let (clock, probe) = (Arc::default(), Arc::new(probe));
        Self {
            local,
            clock,
            subscription,
            reports,
            commands,
            results,
            bodies,
            locks,
            health,
            leases,
            watchdog,
            writes,
            reads,
            _probe: probe,
            _proofs: proofs,
        }
    }

    /// Waits until the connections that each request needs are made.
    pub(super) async fn connected(&self) -> Result<(), Failure> {
        let max_wait = self.local.settings.connect_timeout.saturating_mul(2);
        let (connection, inbox) =
            tokio::join!(self.commands.managed.open_within(max_wait), self.subscription.inbox_within(max_wait));
        connection?;
        inbox.map(drop)
    }

    /// Returns this server for keys that are on their way to it, and that it does not own yet.
    pub(super) fn asking(&self) -> Self {
        let asking = |connection: &Connection| Connection { asks: true, ..connection.clone() };
        let commands = Arc::new(asking(&self.commands));
        Self {
            commands,
            results: asking(&self.results),
            bodies: asking(&self.bodies),
            locks: asking(&self.locks),
            ..self.clone()
        }
    }

    /// Returns this server for commands that only test it.
    pub(super) fn tested(&self) -> Self {
        let tested = |connection: &Connection| Connection { role: Role::Check, ..connection.clone() };
        Self { commands: Arc::new(tested(&self.commands)), bodies: tested(&self.bodies), ..self.clone() }
    }

    /// Returns the connection for a command that transfers a body of `size` bytes.
    pub(super) fn connection(&self, size: usize) -> &Connection {
        if size > LARGE_BODY { &self.bodies } else { &self.commands }
    }
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Server").field("commands", &self.commands).finish_non_exhaustive()
    }
}
