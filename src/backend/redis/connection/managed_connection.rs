//! A connection for commands that is replaced when it is lost.
//!
//! The client library has a connection manager of this kind. It is not used, because it stops after six failed attempts
//! until the next command, and reconnects twice under load.

use std::{
    convert::Infallible,
    mem,
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicU64, Ordering},
    },
    time::Duration,
};

use redis::{Value, aio::MultiplexedConnection};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep},
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    endpoint::{Commands, Endpoint, Opened, ping},
    link::Link,
    pulse::Pulse,
    reconnect::{ConnectionState, DisconnectReason, ReconnectBackoff, connect_before, connected_unless},
};
use crate::backend::{
    ErrorKind, patient_timeout,
    redis::error::{CommandOutcome, Failure},
};

/// The number of timeouts in a row after which a connection is replaced. A hung server shows in nothing else.
const MAX_TIMEOUTS: u32 = 3;

/// The time between two pings on a connection that is not always in use. They keep a server or a NAT from closing it.
const HEARTBEAT: Duration = Duration::from_secs(1);

/// The pause after a silent connection has turned out to work. It limits the connections that a slow server receives.
const FALSE_ALARM_PAUSE: Duration = Duration::from_secs(1);

/// What a connection is used for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Purpose {
    /// The value of the label `connection` in metrics.
    pub(crate) name: &'static str,
    /// The time without a reply after which the connection may have been dropped silently.
    pub(crate) patience: Duration,
    /// The same after a large command.
    pub(crate) upload_patience: Duration,
    /// False if something else sends a command every second.
    pub(crate) needs_heartbeat: bool,
}

/// A multiplexed connection that a background task replaces when it is lost.
#[derive(Debug)]
pub(crate) struct ManagedConnection {
    state: watch::Receiver<ConnectionState<OpenConnection>>,
    signals: Arc<Signals>,
    max_wait: Duration,
    pulse: Pulse,
    _task: AbortOnDropHandle<()>,
}

/// An open connection with its generation, which increases with each replacement.
#[derive(Clone, Debug)]
pub(crate) struct OpenConnection {
    pub(crate) connection: MultiplexedConnection,
    pub(crate) link: Arc<Link>,
    generation: u64,
}

/// Signals from the users of a connection to the task that replaces it.
#[derive(Debug)]
struct Signals {
    /// A caller needs the connection. It is not made before.
    needed: Notify,
    /// The greatest generation that was found broken, with its failure.
    broken: watch::Sender<(u64, Option<Failure>)>,
    /// A copy of that generation, which is read without a lock.
    broken_generation: AtomicU64,
    /// Timeouts in a row.
    timeouts: AtomicU32,
}

impl ManagedConnection {
    /// Prepares a connection. It is made when it is first needed.
    pub(crate) fn new(endpoint: Endpoint, purpose: Purpose) -> Self {
        let signals = Arc::new(Signals {
            needed: Notify::new(),
            broken: watch::Sender::new((0, None)),
            broken_generation: AtomicU64::new(0),
            timeouts: AtomicU32::new(0),
        });
        let (publish, state) = watch::channel(ConnectionState::Connecting);
        let max_wait = endpoint.command_timeout;
        let pulse = endpoint.events.pulse.clone();
        let task = AbortOnDropHandle::new(tokio::spawn(supervise(endpoint, purpose, publish, Arc::clone(&signals))));
        Self { state, signals, max_wait, pulse, _task: task }
    }

    /// Returns the connection if it is open.
    pub(crate) fn current(&self) -> Option<OpenConnection> {
        self.state.borrow().connection().filter(|open| !self.is_broken(open)).cloned()
    }

    /// Returns the open connection. Waits for it while it is being made.
    pub(crate) async fn open(&self) -> Result<OpenConnection, Failure> {
        self.open_within(self.max_wait).await
    }

    /// Returns the open connection. Waits for it up to `max_wait`.
    pub(crate) async fn open_within(&self, max_wait: Duration) -> Result<OpenConnection, Failure> {
        self.signals.needed.notify_one();
        connected_unless(&self.state, &self.pulse, max_wait, |open| self.is_broken(open)).await
    }

    /// A retry must not use the connection that has just failed, although the task may not have replaced it yet.
    fn is_broken(&self, open: &OpenConnection) -> bool {
        open.generation <= self.signals.broken_generation.load(Ordering::Relaxed)
    }

    /// Records how a command on `open` ended, and has the connection replaced if the failure requires it.
    pub(crate) fn record(&self, open: &OpenConnection, mut failure: Option<&mut Failure>) {
        let timed_out = failure.as_ref().is_some_and(|failure| failure.outcome == CommandOutcome::TimedOut);
        let timeouts = &self.signals.timeouts;
        let hung = if timed_out {
            timeouts.fetch_add(1, Ordering::Relaxed) + 1 >= MAX_TIMEOUTS
        } else {
            // Reading before writing keeps the cache line shared between cores.
            if timeouts.load(Ordering::Relaxed) > 0 {
                timeouts.store(0, Ordering::Relaxed);
            }
            false
        };

        let Some(failure) = failure.as_mut().filter(|failure| hung || failure.replace) else { return };
        timeouts.store(0, Ordering::Relaxed);
        if self.state.has_changed().is_err() {
            failure.message = Failure::runtime_ended().message;
            failure.is_explained_later = false;
        }

        self.signals.broken_generation.fetch_max(open.generation, Ordering::Relaxed);
        let is_first = self.signals.broken.send_if_modified(|(broken, reason)| {
            let is_first = *broken < open.generation;
            if is_first {
                (*broken, *reason) = (open.generation, Some(failure.clone()));
            }
            is_first
        });

        // All commands in flight fail when a connection breaks. Only the first failure counts against the server: one lost
        // connection is no series of failures.
        if !is_first && failure.replace {
            failure.outcome = CommandOutcome::Dropped;
        }
    }
}

async fn supervise(
    endpoint: Endpoint,
    purpose: Purpose,
    publish: watch::Sender<ConnectionState<OpenConnection>>,
    signals: Arc<Signals>,
) {
    signals.needed.notified().await;
    let mut backoff = ReconnectBackoff::new(endpoint.events.clone(), endpoint.monitor(purpose.name));
    let mut switched = endpoint.events.switched.subscribe();
    let connect = || endpoint.connect();
    let mut may_have_moved = false;
    let mut successor = None;
    for generation in 1.. {
        let (((connection, link), ends), since) = match successor.take() {
            Some(opened) => (opened, Instant::now()),
            None => {
                let attempt = || {
                    // This attempt finds the new server.
                    switched.mark_unchanged();
                    connect()
                };
                backoff.connect(&publish, attempt).await
            }
        };

        let mut lost = endpoint.events.lost.subscribe();
        let open = OpenConnection { connection, link: Arc::new(link), generation };
        publish.send_replace(ConnectionState::Connected(open.clone()));
        if mem::take(&mut may_have_moved) {
            endpoint.events.moved.send_replace(());
        }

        let mut broken = signals.broken.subscribe();
        let reason = tokio::select! {
            reason = reported_broken(&mut broken, generation) => reason,
            () = open.link.closed() => DisconnectReason::Closed,
            _ = switched.changed() => DisconnectReason::Moved,
            reason = fails_ping(&open, &mut lost, endpoint.command_timeout) => reason,
            never = heartbeat(&open), if purpose.needs_heartbeat => match never {},
            opened = outrun(&open.link, &endpoint, purpose) => {
                // Its commands in flight fail now, and are sent again on the successor.
                open.link.close();
                backoff.replaced();
                may_have_moved = true;
                successor = Some(opened);
                continue;
            }
            opened = connect_before(ends, since, &endpoint.events, connect) => {
                // Requests that were sent on the old connection keep it open until they are answered.
                successor = Some(opened);
                continue;
            }
        };

        drop(open);
        may_have_moved = matches!(reason, DisconnectReason::Refused(_));
        backoff.disconnected(&publish, since, &endpoint.address, reason).await;
    }
}

/// Sends a ping whenever the subscription is lost, and returns when one fails.
async fn fails_ping(open: &OpenConnection, lost: &mut watch::Receiver<()>, limit: Duration) -> DisconnectReason {
    loop {
        let _ = lost.changed().await;
        match patient_timeout(limit, ping(&open.connection)).await {
            Some(Ok(Value::SimpleString(_))) => {}
            Some(_) => return DisconnectReason::Closed,
            None => return DisconnectReason::NoAnswer,
        }
    }
}

/// Sends pings. The link notices if they fail.
async fn heartbeat(open: &OpenConnection) -> Infallible {
    loop {
        sleep(HEARTBEAT).await;
        drop(ping(&open.connection).await);
    }
}

/// Returns a new connection that the server has answered while it left this one without a single byte.
///
/// Silence alone does not tell a dropped connection from a slow server. But a slow server answers the earlier commands first.
async fn outrun(link: &Link, endpoint: &Endpoint, purpose: Purpose) -> Opened<Commands> {
    // The handshake took two round trips or more. Without this limit, each command to a distant server would raise an alarm.
    let patience = purpose.patience.max(link.age());
    loop {
        let silence = link.silent_for(patience, purpose.upload_patience).await;
        if let Ok(opened) = endpoint.connect().await
            && link.is_silent_since(silence)
        {
            return opened;
        }
        sleep(FALSE_ALARM_PAUSE).await;
    }
}

/// Waits until a command finds the connection of this generation broken.
async fn reported_broken(broken: &mut watch::Receiver<(u64, Option<Failure>)>, generation: u64) -> DisconnectReason {
    let broken = broken.wait_for(|(broken, _)| *broken >= generation).await;
    match broken.as_deref() {
        Ok((_, Some(failure))) if failure.outcome == CommandOutcome::TimedOut => DisconnectReason::NoAnswer,
        // An error reply: the server works, and refuses the command.
        Ok((_, Some(failure))) if failure.kind != ErrorKind::Unknown => DisconnectReason::Refused(failure.clone()),
        _ => DisconnectReason::Closed,
    }
}
