//! Proves to a [near cache](crate::protocol::near) that the changes on one server reach this replica.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

use super::{
    Connection, endpoint::Endpoint, identity::Generation, probes::WriteProbe, reconnect::ConnectionState, reply::body,
};
use crate::{
    backend::{
        ErrorKind,
        near_cache::{NearCache, Suspension},
        redis::{
            data::{lags::record_lag, message::proof},
            error::{Failure, Redirect},
            local::Local,
            script,
        },
    },
    protocol::{
        lease::Inbox,
        near::{BOUND, ProofKind, is_lag_held},
        time,
    },
};

/// The time between two periodic proofs. Some can be late before copies become unusable.
const PAUSE: Duration = BOUND.checked_div(4).unwrap();

/// Sends the proofs for one server.
pub(crate) struct Prover {
    near: Arc<NearCache>,
    local: Local,
    commands: Arc<Connection>,
    writes: Arc<WriteProbe>,
    /// The server whose scripts are known to publish.
    probed: Option<Generation>,
    /// Set while they are known not to. It outlasts the connection, because an outage is when the copies would be served.
    suspension: Option<Suspension>,
}

impl Prover {
    pub(crate) fn new(near: Arc<NearCache>, local: Local, commands: Arc<Connection>, writes: Arc<WriteProbe>) -> Self {
        Self { near, local, commands, writes, probed: None, suspension: None }
    }

    /// Sends messages to the own inbox, until its subscription is dropped. They prove to a near cache that all earlier messages have arrived.
    pub(crate) async fn run(self, inbox: watch::Receiver<ConnectionState<Inbox>>, endpoint: Endpoint) {
        tokio::select! {
            biased;
            () = self.send_requested(inbox.clone()) => {}
            () = self.send_periodically(inbox, endpoint) => {}
        }
    }

    /// Sends the proofs that hits ask for, one at a time. The periodic ones must not delay them, because those need three round trips.
    fn send_requested(&self, inbox: watch::Receiver<ConnectionState<Inbox>>) -> impl Future<Output = ()> + use<> {
        let near = Arc::clone(&self.near);
        let names = Arc::clone(&self.local.names);
        let commands = Arc::clone(&self.commands);
        async move {
            loop {
                near.proof_requested().await;
                let connected = inbox.borrow().connection().copied();
                if let (Some(inbox), Ok(())) = (connected, commands.health.check_reads()) {
                    // Without this proof, hits ask Redis, and report its failure.
                    let _ =
                        publish(&commands, &names.inbox(inbox), ProofKind::Requested, near.local(Instant::now())).await;
                }
            }
        }
    }

    /// Sends proofs as long as there is a subscription and the server accepts invalidations.
    async fn send_periodically(mut self, mut inbox: watch::Receiver<ConnectionState<Inbox>>, endpoint: Endpoint) {
        loop {
            let connected = inbox.borrow_and_update().connection().copied();
            // Without an answer there is no proof either. The user may also have lost a permission, so the server is probed again.
            if let (Some(inbox), Ok(())) = (connected, self.commands.health.check_reads())
                && (self.probe(&endpoint).await.is_err() || self.send(inbox).await.is_err())
            {
                self.probed = None;
            }
            if let Ok(Err(_)) = timeout(PAUSE, inbox.changed()).await {
                return;
            }
        }
    }

    /// Fails unless scripts can publish. With sharded pub/sub, a proof arrives although the messages of invalidations never do.
    async fn probe(&mut self, endpoint: &Endpoint) -> Result<(), Failure> {
        let generation = Some(self.commands.identity.generation());
        if self.probed == generation {
            return Ok(());
        }
        // A node without slots has no records.
        let Some(key) = self.writes.key() else { return Ok(()) };

        let mut probe = redis::cmd("EVAL");
        probe.arg(&*script::PROBE_CHANNELS).arg(1).arg(key).arg(self.local.names.channel());
        let reply = match self.commands.uncounted(&probe).await {
            Err(failure) if is_migrating(&failure) && self.suspension.is_none() => return Ok(()),
            reply => reply?,
        };
        let Some(error) = body(reply) else {
            self.probed = generation;
            if self.suspension.take().is_some() {
                endpoint.events.monitor.publishes_again(&endpoint.address);
            }
            return Ok(());
        };

        // Any other kind is a passing refusal, and the copies are there for such an outage.
        let failure = Failure::in_script("channels", &String::from_utf8_lossy(&error));
        if failure.kind == ErrorKind::Config {
            endpoint.events.monitor.count_failure(failure.kind.label());
            if self.suspension.is_none() {
                self.suspension = Some(Suspension::new(&self.near));
                endpoint.events.monitor.cannot_publish(&endpoint.address, &failure.message);
            }
        }
        Err(failure)
    }

    async fn send(&self, inbox: Inbox) -> Result<(), Failure> {
        let Self { near, local, commands, writes, .. } = self;
        let name = local.names.inbox(inbox);
        let started = near.local(Instant::now());
        // On a cluster, messages come from all servers, and the list of purges is on one of them.
        if let Some(head) = &local.purges.head {
            // Either write fails if another server has become the primary.
            match near.lag() {
                Some(lag) => commands.uncounted(&record_lag(&local.names, lag)).await?,
                None => commands.uncounted(redis::cmd("PEXPIRE").arg(&name).arg(1)).await?,
            };
            // Hits in the near cache do not notice that Redis has lost its data.
            let gaps = local.purges.gaps();
            local.purges.compare(body(commands.uncounted(redis::cmd("GET").arg(head)).await?), gaps);
        } else if let Some(key) = writes.key() {
            // A node that has restarted publishes seconds before it serves its slots.
            match commands.uncounted(redis::cmd("PEXPIRE").arg(key).arg(1)).await {
                Err(failure) if !is_migrating(&failure) => return Err(failure),
                _ => {}
            }
        }
        let now = near.local(Instant::now());
        if near.lag().is_some() && !is_lag_held(started, now) {
            return Ok(());
        }
        publish(commands, &name, ProofKind::Periodic, now).await
    }
}

async fn publish(
    commands: &Connection,
    inbox: &str,
    kind: ProofKind,
    now: time::Instant<time::Local>,
) -> Result<(), Failure> {
    commands.uncounted(redis::cmd("PUBLISH").arg(inbox).arg(proof(kind, now))).await.map(drop)
}

/// Returns whether the slot of a probe's key is in migration. Only a primary that serves its slots says so, and one slot that stays open
/// must not end the copies of all others.
fn is_migrating(failure: &Failure) -> bool {
    matches!(failure.redirect, Some(Redirect::Ask(_)))
}
