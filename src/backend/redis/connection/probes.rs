//! Commands from the background that find out about the [health](super::health) of a server.

use std::{
    mem,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use redis::Cmd;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, sleep_until, timeout},
};

use super::{Connection, endpoint::Endpoint, reconnect::ConnectionEvents, reply::body};
use crate::{
    backend::redis::{
        data::{names::Names, purge_copy::PurgeCopy},
        error::{Failure, Redirect},
        roster::Roster,
        script,
    },
    sync::lock,
};

/// The time between two probes.
const INTERVAL: Duration = Duration::from_secs(1);

/// The time between two probes of a server that is slow, or has refused one.
const SHORT_INTERVAL: Duration = Duration::from_millis(250);

/// The number of accepted probes after which reads resume. Meanwhile, the writers retry their invalidations.
const RECOVERY: u32 = 4;

/// A server that answers reads and refuses writes must not serve hits, because no invalidation can reach it.
///
/// A replica whose requests are all hits would never notice. So it sends a write without an effect every second, which is also the
/// heartbeat of the connection. The reply shows [which server](super::identity) has answered. On the server with the list of
/// purges, the probe also renews this process in the [`Roster`].
#[derive(Debug)]
pub(crate) struct WriteProbe {
    /// The name of a key that does not exist. `None` for a node of a cluster without slots.
    key: Mutex<Option<String>>,
    /// Scripts can ask for the id of the server.
    has_info: AtomicBool,
    /// The probe for a server where they cannot, by hash and by source. The nodes of a cluster have none.
    mark: Option<[Cmd; 2]>,
    roster: Arc<Roster>,
}

impl WriteProbe {
    /// `names` is `None` for a node of a cluster.
    pub(crate) fn new(names: Option<&Names>, roster: Arc<Roster>) -> Self {
        let key = Mutex::new(names.map(|_| roster.probe_key()));
        Self { key, has_info: AtomicBool::new(true), mark: names.map(mark_commands), roster }
    }

    /// Sets a key in one of the slots that the server has now.
    pub(crate) fn set_key(&self, key: String) {
        *lock(&self.key) = Some(key);
    }

    pub(crate) fn key(&self) -> Option<String> {
        lock(&self.key).clone()
    }

    /// Sends probes, until it is dropped.
    pub(crate) async fn run(&self, connection: &Connection, events: &ConnectionEvents) {
        let set_refusal = |refusal: Option<Failure>| {
            refusal.iter().for_each(|refusal| events.report(refusal));
            connection.health.set_refusal(refusal);
        };
        let send = || async {
            let result = self.send(connection).await;
            // An idle replica would otherwise not learn that the list of purges has moved.
            if let Err(Failure { redirect: Some(Redirect::Moved(_)), .. }) = result {
                events.failed.notify_one();
            }
            result
        };
        let due = &connection.identity.forgotten;
        let hurry = async {
            let mut registration = self.roster.registration.subscribe();
            while registration.changed().await.is_ok() {
                due.notify_one();
            }
        };
        tokio::join!(biased; hurry, repeat_probe(send, set_refusal, due));
    }

    async fn send(&self, connection: &Connection) -> Result<(), Failure> {
        let Some(key) = self.key() else { return connection.uncounted(&redis::cmd("PING")).await.map(drop) };
        let generation = connection.identity.generation();

        let has_info = self.has_info.load(Ordering::Relaxed);
        let roll_call = (key == self.roster.probe_key()).then(|| self.roster.roll_call(has_info));
        let reply = match roll_call {
            Some(roll_call) => {
                let reply = connection.uncounted(&roll_call.command).await?;
                roll_call.finish(reply)?
            }
            None => connection.uncounted(redis::cmd("EVAL").arg(&*script::PROBE).arg(1).arg(key).arg(has_info)).await?,
        };
        let mut id = body(reply).unwrap_or_default();
        // Redis 6 would add each further attempt to its ACL log.
        self.has_info.store(!id.is_empty(), Ordering::Relaxed);

        if let Some([by_hash, by_source]) = self.mark.as_ref().filter(|_| id.is_empty()) {
            let reply = match connection.uncounted(by_hash).await {
                Err(failure) if failure.is_unknown_script() => connection.uncounted(by_source).await,
                reply => reply,
            };
            id = body(reply?).unwrap_or_default();
        }

        connection.identity.has_id(generation, id);
        Ok(())
    }
}

fn mark_commands(names: &Names) -> [Cmd; 2] {
    let keys = names.probe_with_mark();
    let source = script::probe_mark(&keys[2], names.database());
    [("EVALSHA", redis::Script::new(&source).get_hash()), ("EVAL", &source)]
        .map(|(name, script)| redis::cmd(name).arg(script).arg(keys.len()).arg(&keys).arg(name == "EVAL").clone())
}

/// Sends probes for ever, and an early one when that is `due`. Reports each refusal, and `None` when the server has recovered.
async fn repeat_probe<F: Future<Output = Result<(), Failure>>>(
    send: impl Fn() -> F,
    set_refusal: impl Fn(Option<Failure>),
    due: &Notify,
) {
    let mut missing = 0;
    let mut was_refused = false;
    loop {
        let result = send().await;
        let is_repeated = mem::replace(&mut was_refused, result.as_ref().is_err_and(|failure| failure.refuses_writes));
        match result {
            // After a first `READONLY`, the next connection usually reaches the new primary.
            Err(failure) if failure.refuses_writes && (is_repeated || !failure.replace) => {
                missing = RECOVERY;
                set_refusal(Some(failure));
            }
            Ok(()) if missing > 0 => {
                missing -= 1;
                if missing == 0 {
                    set_refusal(None);
                }
            }
            _ => {}
        }

        if missing > 0 {
            sleep(SHORT_INTERVAL).await;
        } else {
            let _ = timeout(INTERVAL, due.notified()).await;
        }
    }
}

/// Treats each change of the server behind open connections like a new connection, until it is dropped.
pub(crate) async fn follow_changes(connection: &Connection, endpoint: &Endpoint, purges: &PurgeCopy) {
    loop {
        connection.identity.changed.notified().await;
        purges.set_outdated();
        endpoint.events.purge_source.forget();
        endpoint.events.write_log.connected();
        connection.health.was_unchecked.notify_one();
    }
}

/// Repeats the restart check each time that the server has changed or has refused it, until it is dropped.
///
/// A restarted server often refuses: a node of a cluster waits two seconds for the others, and a primary may wait for its replicas.
pub(crate) async fn retry_restart_check(connection: &Connection, endpoint: &Endpoint, purges: &PurgeCopy) {
    loop {
        connection.health.was_unchecked.notified().await;
        sleep(SHORT_INTERVAL).await;

        let reply = connection.uncounted(&endpoint.restart_check).await;
        match endpoint.finish_restart_check(&endpoint.address, reply) {
            Ok(_) => {
                // The check of this or another replica may have purged everything, and the message may arrive after the next read.
                purges.set_outdated();
                connection.health.set_checked();
            }
            Err(failure) => connection.health.set_unchecked(failure),
        }
    }
}

/// Sends pings while the server is slow, and after each new connection, until it is dropped.
pub(crate) async fn send_pings(connection: &Connection, mut connected: watch::Receiver<()>) {
    loop {
        tokio::select! {
            () = connection.health.was_late.notified() => {}
            Ok(()) = connected.changed() => {}
        }

        loop {
            connected.mark_unchanged();
            let sent = Instant::now();
            tokio::select! {
                _ = connection.ping() => {}
                // The ping was sent on the connection before.
                Ok(()) = connected.changed() => continue,
            }
            if !connection.health.needs_pings() {
                break;
            }
            tokio::select! {
                () = sleep_until(sent + SHORT_INTERVAL) => {}
                Ok(()) = connected.changed() => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;
    use crate::backend::ErrorKind;

    /// The server refuses writes from just after a probe until 5.1 s, and each reply takes the whole default budget.
    ///
    /// Fails if hits continue for 2 s, or resume before the writers have had a second for their retries.
    #[tokio::test(start_paused = true)]
    async fn refused_probe_ends_hits_within_two_seconds() {
        let start = Instant::now();
        let send = || async {
            let is_refused = (1..5100).contains(&start.elapsed().as_millis());
            sleep(Duration::from_millis(250)).await;
            if is_refused {
                Err(Failure { refuses_writes: true, ..Failure::new(ErrorKind::Refused, "OOM") })
            } else {
                Ok(())
            }
        };
        let changes = RefCell::new(Vec::new());
        let set_refusal =
            |refusal: Option<Failure>| changes.borrow_mut().push((refusal.is_some(), start.elapsed().as_millis()));

        timeout(Duration::from_secs(20), repeat_probe(send, set_refusal, &Notify::new())).await.unwrap_err();

        let mut changes = changes.into_inner();
        changes.dedup_by_key(|(is_refused, _)| *is_refused);
        assert_eq!(changes, [(true, 1500), (false, 7000)]);
    }
}
