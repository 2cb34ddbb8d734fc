//! Commands from the background that find out about the [health](super::health) of a server.

use std::{sync::Mutex, time::Duration};

use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until},
};

use super::{Connection, endpoint::Endpoint};
use crate::{
    backend::redis::{data::purge_copy::PurgeCopy, error::Failure},
    monitor::BackendMonitor,
    sync::lock,
};

/// The time between two probes.
const INTERVAL: Duration = Duration::from_secs(1);

/// The time between two probes of a server that is slow, or has refused one.
const SHORT_INTERVAL: Duration = Duration::from_millis(250);

/// The number of accepted probes after which reads resume. Meanwhile, the writers retry their invalidations.
const RECOVERY: u32 = 4;

/// A script, because invalidations are scripts, and servers refuse other things there. A full server accepts it.
const SCRIPT: &str = "return redis.call('PEXPIRE', KEYS[1], 1)";

/// A server that answers reads and refuses writes must not serve hits, because no invalidation can reach it.
///
/// A replica whose requests are all hits would never notice. So it sends a write without an effect every second, which is also the
/// heartbeat of the connection.
#[derive(Debug)]
pub(crate) struct WriteProbe {
    /// The name of a key that does not exist. `None` for a node of a cluster without slots.
    key: Mutex<Option<String>>,
}

impl WriteProbe {
    pub(crate) fn new(key: Option<String>) -> Self {
        Self { key: Mutex::new(key) }
    }

    /// Sets a key in one of the slots that the server has now.
    pub(crate) fn set_key(&self, key: String) {
        *lock(&self.key) = Some(key);
    }

    pub(crate) fn key(&self) -> Option<String> {
        lock(&self.key).clone()
    }

    /// Sends probes, until it is dropped.
    pub(crate) async fn run(&self, connection: &Connection, monitor: &BackendMonitor) {
        let send = || async {
            let key = self.key();
            let mut probe = redis::cmd(if key.is_some() { "EVAL" } else { "PING" });
            if let Some(key) = key {
                probe.arg(SCRIPT).arg(1).arg(key);
            }
            connection.uncounted(&probe).await.map(drop)
        };
        let set_refusal = |refusal: Option<Failure>| {
            refusal.iter().for_each(|refusal| refusal.report(monitor));
            connection.health.set_refusal(refusal);
        };
        repeat_probe(send, set_refusal).await;
    }
}

/// Sends probes for ever. Reports each refusal, and `None` when the server has recovered.
async fn repeat_probe<F: Future<Output = Result<(), Failure>>>(
    send: impl Fn() -> F,
    set_refusal: impl Fn(Option<Failure>),
) {
    let mut missing = 0;
    loop {
        match send().await {
            Err(failure) if failure.refuses_writes => {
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
        sleep(if missing > 0 { SHORT_INTERVAL } else { INTERVAL }).await;
    }
}

/// Retries the restart check each time that the server has refused it, until it is dropped.
///
/// A restarted server often does: a node of a cluster waits two seconds for the others, and a primary may wait for its replicas.
pub(crate) async fn retry_restart_check(connection: &Connection, endpoint: &Endpoint, purges: &PurgeCopy) {
    loop {
        connection.health.was_unchecked.notified().await;
        sleep(SHORT_INTERVAL).await;

        let reply = connection.uncounted(&endpoint.restart_check).await;
        match endpoint.finish_restart_check(&endpoint.address, reply) {
            Ok(()) => {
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

    use tokio::time::timeout;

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

        timeout(Duration::from_secs(20), repeat_probe(send, set_refusal)).await.unwrap_err();

        let mut changes = changes.into_inner();
        changes.dedup_by_key(|(is_refused, _)| *is_refused);
        assert_eq!(changes, [(true, 1500), (false, 7000)]);
    }
}
