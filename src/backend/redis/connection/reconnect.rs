//! Reconnecting, with pauses that protect the server.

use std::{future::pending, sync::Arc, time::Duration};

use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, sleep_until},
};

use super::{address::Host, identity::ServerIdentity, pulse::Pulse};
use crate::{
    backend::{
        Backoff, ErrorKind, patient_timeout,
        redis::{
            data::purge_source::PurgeSource,
            error::{CommandOutcome, Failure},
        },
        write_log::WriteLog,
    },
    monitor::{BackendMonitor, ConnectionMonitor},
};

/// Callers wait for a connection that is made after such a pause.
const SHORT_PAUSE: Duration = Duration::from_millis(50);

/// The pause between two attempts to connect with new credentials.
const LONG_PAUSE: Duration = Duration::from_millis(500);

/// A connection that lasted this long is replaced without a pause.
const STABLE: Duration = Duration::from_secs(1);

/// The same for one that was merely closed. The server has worked until then, so a pause would only turn off the cache.
const STABLE_IF_CLOSED: Duration = Duration::from_millis(100);

/// The state of a connection that is replaced when it is lost.
#[derive(Clone, Debug)]
pub(crate) enum ConnectionState<T> {
    /// The connection is being made: callers wait for it.
    Connecting,
    /// The connection is usable.
    Connected(T),
    /// The last attempt failed: callers fail at once.
    Failed(Failure),
}

impl<T> ConnectionState<T> {
    pub(crate) fn connection(&self) -> Option<&T> {
        if let Self::Connected(connection) = self { Some(connection) } else { None }
    }
}

/// Returns the connection. Waits up to `max_wait` while it is being made.
pub(crate) async fn connected<T: Clone>(
    state: &watch::Receiver<ConnectionState<T>>,
    pulse: &Pulse,
    max_wait: Duration,
) -> Result<T, Failure> {
    if let ConnectionState::Connected(connection) = &*state.borrow() {
        return Ok(connection.clone());
    }
    // Boxed, because this case is rare and would enlarge the future of every command.
    Box::pin(connected_unless(state, pulse, max_wait, |_| false)).await
}

/// Like [`connected`], and also waits while the connection is one that has not been replaced yet although it `is_broken`.
pub(crate) async fn connected_unless<T: Clone>(
    state: &watch::Receiver<ConnectionState<T>>,
    pulse: &Pulse,
    max_wait: Duration,
    is_broken: impl Fn(&T) -> bool,
) -> Result<T, Failure> {
    let mut state = state.clone();
    // A busy runtime may be the only reason why no attempt has succeeded since. The next one decides.
    let mut is_outdated = matches!(*state.borrow(), ConnectionState::Failed(_)) && !pulse.is_steady();
    let settled = state.wait_for(|state| match (std::mem::take(&mut is_outdated), state) {
        (_, ConnectionState::Connecting) => false,
        (_, ConnectionState::Connected(connection)) => !is_broken(connection),
        (is_outdated, ConnectionState::Failed(_)) => !is_outdated,
    });

    match patient_timeout(max_wait, settled).await.as_ref().map(|state| state.as_deref()) {
        Some(Ok(ConnectionState::Connected(connection))) => Ok(connection.clone()),
        Some(Ok(ConnectionState::Failed(failure))) => {
            // The command was not sent, so its failure is `Unavailable`, except for wrong settings. It cost no time
            // either: counting it against the server would only delay callers after the server is back.
            let kind = if failure.kind == ErrorKind::Config { ErrorKind::Config } else { ErrorKind::Unavailable };
            Err(Failure { kind, outcome: CommandOutcome::Dropped, refuses_writes: false, ..failure.clone() })
        }
        Some(Err(_)) => Err(Failure::runtime_ended()),
        _ => Err(Failure::not_connected_yet()),
    }
}

/// Makes the next connection before the credentials of the one from `since` end. Without an end it waits forever.
pub(crate) async fn connect_before<T, F>(
    ends: Option<Instant>,
    since: Instant,
    events: &ConnectionEvents,
    mut connect: impl FnMut() -> F,
) -> T
where
    F: Future<Output = Result<T, Failure>>,
{
    let Some(ends) = ends else { return pending().await };
    // An earlier connection may be needed soon after that: the quarter is for failed attempts, and for answers on the way.
    sleep_until(since + (ends.saturating_duration_since(since) * 3 / 4).max(LONG_PAUSE)).await;
    loop {
        match connect().await {
            Ok(connection) => return connection,
            Err(failure) => {
                events.report(&failure);
                sleep(LONG_PAUSE).await;
            }
        }
    }
}

/// Events that the connections of one handle share, because all of them lead to the same server.
///
/// Each task that receives an event also holds its sender, so receiving never fails.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConnectionEvents {
    /// The subscription was lost. The other connections are probably broken as well.
    pub(crate) lost: watch::Sender<()>,
    /// A connection was made: the server is available, and pauses end.
    pub(crate) made: watch::Sender<()>,
    /// A connection replaced one that fell silent, or whose server refused commands. The address may lead to another server now.
    pub(crate) moved: watch::Sender<()>,
    /// The address leads to another server now.
    pub(crate) switched: watch::Sender<()>,
    pub(crate) identity: Arc<ServerIdentity>,
    pub(crate) monitor: Arc<BackendMonitor>,
    /// The address of the server if it is one of a cluster, so that warnings can name it.
    pub(crate) node: Option<Arc<str>>,
    /// A connection to one of the servers was lost, or cannot be made. Its slots may have moved.
    pub(crate) failed: Arc<Notify>,
    /// Learns of each connection to any of the servers, and of the changes of a cluster. Each may follow a loss of writes.
    pub(crate) write_log: Arc<WriteLog>,
    pub(crate) purge_source: Arc<PurgeSource>,
    /// The node of a cluster that has the list of purges.
    pub(crate) purge_node: watch::Sender<Option<Host>>,
    pub(crate) pulse: Pulse,
}

impl ConnectionEvents {
    /// Returns separate events for a node of a cluster, whose failures and connections are reported together with these.
    pub(crate) fn for_node(&self, address: Arc<str>) -> Self {
        let Self { monitor, failed, write_log, purge_source, purge_node, pulse, .. } = self.clone();
        Self { monitor, failed, write_log, purge_source, purge_node, pulse, node: Some(address), ..Self::default() }
    }

    pub(crate) fn report(&self, failure: &Failure) {
        failure.report(&self.monitor, self.node.as_deref());
    }
}

/// The reason why a connection ended.
#[derive(Debug)]
pub(crate) enum DisconnectReason {
    /// The connection was closed.
    Closed,
    /// This client ended the connection, because the address leads to another server now.
    Moved,
    /// The server did not answer in time.
    NoAnswer,
    /// The server refuses commands.
    Refused(Failure),
}

/// The pauses between attempts to connect. They double each time, with jitter, so that replicas do not reconnect in step.
///
/// One value is kept for all successive connections, because a server may accept a connection and close it at once.
#[derive(Debug)]
pub(crate) struct ReconnectBackoff {
    backoff: Backoff,
    events: ConnectionEvents,
    monitor: ConnectionMonitor,
}

impl ReconnectBackoff {
    pub(crate) fn new(events: ConnectionEvents, monitor: ConnectionMonitor) -> Self {
        Self { backoff: Backoff::STORE, events, monitor }
    }

    /// Repeats `attempt` until it succeeds. A pause ends early when another connection to the server was made.
    pub(crate) async fn connect<T, U, F>(
        &mut self,
        publish: &watch::Sender<ConnectionState<U>>,
        mut attempt: impl FnMut() -> F,
    ) -> (T, Instant)
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let mut made = self.events.made.subscribe();
        loop {
            made.mark_unchanged();
            match attempt().await {
                Ok(connection) => {
                    self.made();
                    return (connection, Instant::now());
                }
                Err(failure) => {
                    self.events.report(&failure);
                    self.monitor.lost(&failure.message);
                    self.events.failed.notify_one();
                    publish.send_replace(ConnectionState::Failed(failure))
                }
            };

            tokio::select! {
                () = sleep(self.backoff.jittered()) => {}
                _ = made.changed() => {}
            }
        }
    }

    /// Reports that a connection was lost and has been replaced already.
    pub(crate) fn replaced(&self) {
        self.monitor.lost("the connection fell silent");
        self.made();
    }

    fn made(&self) {
        self.monitor.made();
        self.events.made.send_replace(());
        self.events.identity.forget();
        self.events.write_log.connected();
    }

    /// Publishes the state after a connection made at `since` was lost, and waits until the next attempt is due.
    pub(crate) async fn disconnected<U>(
        &mut self,
        publish: &watch::Sender<ConnectionState<U>>,
        since: Instant,
        address: &str,
        reason: DisconnectReason,
    ) {
        self.events.failed.notify_one();
        let stable = match reason {
            DisconnectReason::Moved => Duration::ZERO,
            DisconnectReason::Closed => STABLE_IF_CLOSED,
            DisconnectReason::NoAnswer | DisconnectReason::Refused(_) => STABLE,
        };

        let pause = if since.elapsed() >= stable {
            self.backoff = Backoff::STORE;
            Duration::ZERO
        } else {
            self.backoff.jittered()
        };

        let state = match reason {
            DisconnectReason::NoAnswer => ConnectionState::Failed(Failure::no_answer_from(address)),
            _ if pause <= SHORT_PAUSE => ConnectionState::Connecting,
            DisconnectReason::Refused(failure) => ConnectionState::Failed(failure),
            DisconnectReason::Closed | DisconnectReason::Moved => ConnectionState::Failed(Failure::closed_by(address)),
        };

        match &state {
            ConnectionState::Failed(failure) => {
                self.events.report(failure);
                self.monitor.lost(&failure.message);
            }
            _ => self.monitor.lost("the connection was closed"),
        }
        publish.send_replace(state);
        sleep(pause).await;
    }
}
