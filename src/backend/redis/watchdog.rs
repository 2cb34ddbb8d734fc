//! Renews leases for a runtime that is too busy for that, such as one whose work blocks its threads.
//!
//! Flights renew their own leases. One thread per process looks for those that are overdue, and only then opens a connection. It ends with
//! its process and pauses with it, so a leader that is gone still loses its lease.

use std::{
    future::pending,
    sync::{Arc, LazyLock, Mutex, Weak},
    thread,
    time::Duration,
};

use tokio::{
    runtime::{Builder, Handle},
    time::{Instant, sleep, timeout},
};

use super::{
    connection::endpoint::{Commands, Endpoint},
    error::Failure,
    leases::Leases,
    local::RedisSettings,
};
use crate::{
    backend::{
        Backoff,
        kept_lease::{KeptLease, WatchedLease},
    },
    sync::lock,
};

/// The time between two looks at the leases.
const TICK: Duration = Duration::from_millis(50);

/// The time without an overdue lease after which the connection is closed, and without any after which the task ends.
const IDLE: Duration = Duration::from_secs(5);

/// The runtime of the thread, or `None` if the system has refused one.
static RUNTIME: LazyLock<Option<Handle>> = LazyLock::new(|| {
    let (sender, handle) = std::sync::mpsc::channel();
    let run = move || {
        if let Ok(runtime) = Builder::new_current_thread().enable_all().build() {
            let _ = sender.send(runtime.handle().clone());
            runtime.block_on(pending::<()>());
        }
    };
    thread::Builder::new().name("singleflight".into()).spawn(run).ok()?;
    handle.recv().ok()
});

/// Returns the runtime of the thread. That runs on the real clock, and nothing blocks a simulated runtime.
pub(super) fn runtime_for(settings: &RedisSettings) -> Option<&'static Handle> {
    if settings.is_simulated { None } else { RUNTIME.as_ref() }
}

/// Watches the leases on one server.
#[derive(Debug)]
pub(super) struct Watchdog {
    endpoint: Endpoint,
    leases: Arc<Leases>,
    settings: RedisSettings,
    /// `None` while no task runs.
    kept: Mutex<Option<Vec<Weak<WatchedLease>>>>,
}

impl Watchdog {
    pub(super) fn new(endpoint: Endpoint, leases: Arc<Leases>, settings: RedisSettings) -> Self {
        Self { endpoint, leases, settings, kept: Mutex::default() }
    }

    /// Watches a lease until it is dropped.
    pub(super) fn keep(self: &Arc<Self>, lease: &KeptLease) {
        let Some(runtime) = runtime_for(&self.settings) else { return };

        let mut kept = lock(&self.kept);
        if kept.is_none() {
            runtime.spawn(watch(Arc::downgrade(self)));
        }
        kept.get_or_insert_default().push(Arc::downgrade(&lease.0));
    }

    /// Returns the leases that are overdue, and whether there are any leases.
    fn overdue(&self) -> (Vec<Arc<WatchedLease>>, bool) {
        // Taken out, so that new flights do not wait for the search.
        let mut all = lock(&self.kept).as_mut().map(std::mem::take).unwrap_or_default();
        let has_any = !all.is_empty();
        all.retain(|lease| lease.strong_count() > 0);

        let now = Instant::now();
        let overdue = all.iter().filter_map(Weak::upgrade).filter(|lease| lease.is_overdue(now)).collect();
        lock(&self.kept).get_or_insert_default().append(&mut all);
        (overdue, has_any)
    }

    /// Returns the connection if the leases were renewed on it. Their flights find out by themselves if one was lost.
    async fn renew(&self, connection: Option<Commands>, overdue: Vec<Arc<WatchedLease>>) -> Option<Commands> {
        let (mut connection, link) = match connection {
            Some(commands) => commands,
            None => self.endpoint.connect_again().await?,
        };

        let sent = Instant::now();
        let lengths: Vec<_> = overdue.iter().map(|lease| lease.length()).collect();
        let renewal =
            |(lease, length): (&Arc<WatchedLease>, &Duration)| self.leases.renewal(&lease.key, lease.owner, *length);
        let renewals: Vec<_> = overdue.iter().zip(&lengths).map(renewal).collect();
        let pipeline = || {
            let mut pipeline = redis::pipe();
            for command in self.leases.renew_commands(&renewals) {
                pipeline.add_command(command);
            }
            pipeline
        };
        let stops_batches = |reply: &redis::Value| match reply {
            redis::Value::ServerError(error) => self.leases.stops_batches(&Failure::of_server(error.clone())),
            _ => false,
        };

        let batches = pipeline();
        let mut replies = connection.send_packed_commands(&batches, 0, batches.len()).await.ok()?;
        if replies.iter().any(stops_batches) {
            let singles = pipeline();
            replies = connection.send_packed_commands(&singles, 0, singles.len()).await.ok()?;
        }

        // The server may have become a replica. The next connection leads to its successor.
        if replies.iter().all(|reply| matches!(reply, redis::Value::ServerError(_))) {
            return None;
        }
        overdue.iter().zip(lengths).for_each(|(lease, length)| lease.renewed(sent, length));
        Some((connection, link))
    }
}

async fn watch(watchdog: Weak<Watchdog>) {
    let mut connection = None;
    let mut backoff = Backoff::STORE;
    let mut last_lease = Instant::now();
    let mut last_renewal = last_lease;
    loop {
        sleep(TICK).await;
        let Some(watchdog) = watchdog.upgrade() else { return };
        let (overdue, has_any) = watchdog.overdue();
        if has_any {
            last_lease = Instant::now();
        } else if last_lease.elapsed() > IDLE && lock(&watchdog.kept).take_if(|kept| kept.is_empty()).is_some() {
            return;
        }

        if overdue.is_empty() {
            connection.take_if(|_| last_renewal.elapsed() > IDLE);
            continue;
        }

        last_renewal = Instant::now();
        let limit = watchdog.endpoint.connect_timeout;
        connection = timeout(limit, watchdog.renew(connection, overdue)).await.ok().flatten();
        if connection.is_some() {
            backoff = Backoff::STORE;
        } else {
            sleep(backoff.jittered()).await;
        }
    }
}
