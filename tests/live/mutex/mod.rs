//! Mutexes on real servers, tested through the public API.
//!
//! Leases outlast the tests, so a lock that ends was released. `tests/paused` checks expiry, renewal and the cost of faults.
//!
//! Repeated on: managed.

mod contention;
mod fences;
mod guards;
mod held;
mod nodes;
mod processes;

use tower_singleflight::{LockError, Mutex, MutexGuard};

use crate::support::{
    LONG, Server,
    fleet::APP,
    locks::{StoredLock, lock_keys, waiters},
    patient, until,
};

/// The name of most locks.
const NAME: &str = "job";

fn servers<const N: usize>() -> [Server; N] {
    std::array::from_fn(|_| Server::start())
}

/// Returns a mutex with new handles, like that of another process.
async fn process(servers: &[Server]) -> Mutex {
    let mut nodes = Vec::new();
    for server in servers {
        nodes.push(patient(APP).command_timeout(LONG).connect(&server.url()).await.unwrap());
    }
    Mutex::new(nodes, NAME).ttl(LONG).auto_renew(false)
}

/// Returns the token that holds the lock on a server.
async fn holder(server: &Server, name: &str) -> Option<String> {
    StoredLock::read(server, &lock_keys(APP, name)[0]).await.map(|laid| laid.token)
}

/// Waits until the servers have released the lock. Its floor may remain.
async fn gone(servers: &[Server], name: &str) {
    for server in servers {
        until(0, async || server.run::<usize>(&["EXISTS", &lock_keys(APP, name)[0]]).await).await;
    }
}

/// Waits until the servers have no data of locks.
///
/// After an outage, a handle checks its server with a flight. If a fault interrupts that, the state of the flight stays for a minute.
async fn empty(servers: &[Server]) {
    for server in servers {
        let names = async || {
            let names: Vec<String> = server.run(&["KEYS", "*"]).await;
            names.into_iter().filter(|name| !name.ends_with("}:s")).collect()
        };
        until(Vec::new(), names).await;
    }
}

/// Waits until this number of callers is queued on a server.
async fn waiting(server: &Server, name: &str, callers: usize) {
    until(callers, async || waiters(server, &lock_keys(APP, name)[0]).await).await;
}

/// Returns a guard that can lose any one node. `lock` returns with a majority, and the next caller may reach the last node first.
async fn lock_on_every_node(mutex: &Mutex, servers: &[Server]) -> MutexGuard {
    let mut complete = None;
    until(servers.len(), async || {
        let guard = mutex.lock().await.unwrap();
        let mut nodes = 0;
        for server in servers {
            nodes += usize::from(holder(server, NAME).await.as_deref() == Some(guard.token().as_str()));
        }
        if nodes == servers.len() {
            complete = Some(guard);
        } else {
            guard.unlock().await.unwrap();
            empty(servers).await;
        }
        nodes
    })
    .await;
    complete.unwrap()
}

fn is_taken<T>(outcome: Result<T, LockError>) -> bool {
    matches!(outcome, Err(LockError::Taken(_)))
}
