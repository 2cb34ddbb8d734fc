//! The number of exchanges of a mutex.

use tower_singleflight::{Mutex, MutexGuard};

use crate::support::{
    LONG, Proxy, Server,
    fleet::until,
    locks::{lock_keys, waiters},
    patient,
};

/// One process: its mutex, and a proxy in front of each server.
struct Process {
    mutex: Mutex,
    proxies: Vec<Proxy>,
}

/// The traffic between a process and one server: the number of exchanges, and the names of the commands.
type Paid = (usize, Vec<String>);

impl Process {
    async fn start(servers: &[Server]) -> Self {
        let (mut handles, mut proxies) = (Vec::new(), Vec::new());
        for server in servers {
            let proxy = Proxy::start(server.port()).await;
            let redis = patient("paid").connect(&proxy.url()).await.unwrap();
            // Sends the scripts to each server, even if it is not needed for a quorum.
            Mutex::new(redis.clone(), "scripts").ttl(LONG).lock().await.unwrap().unlock().await.unwrap();
            handles.push(redis);
            proxies.push(proxy);
        }
        Self { mutex: Mutex::new(handles, "exchanges").ttl(LONG).auto_renew(false), proxies }
    }

    fn paid(&self) -> Vec<Paid> {
        self.proxies.iter().map(|proxy| (proxy.exchanges(), proxy.commands())).collect()
    }

    /// Checks that each server has received exactly `times` commands since then.
    async fn paid_since(&self, before: &[Paid], times: usize) {
        let since = || {
            let now = self.paid().into_iter().zip(before);
            now.map(|(now, before)| (now.0 - before.0, now.1[before.1.len()..].to_vec())).collect::<Vec<_>>()
        };
        // A quorum has answered. The other servers may follow.
        until(true, async || since().iter().all(|(_, commands)| commands.len() >= times)).await;
        for (exchanges, commands) in since() {
            assert_eq!(commands, vec!["EVALSHA"; times]);
            assert!(exchanges <= times);
        }
    }

    /// Waits for the lock on all servers.
    async fn wait(&self, servers: &[Server]) -> impl Future<Output = MutexGuard> + use<> {
        let mutex = self.mutex.clone();
        let waiting = tokio::spawn(async move { mutex.lock().await.unwrap() });
        let [name, _] = lock_keys("paid", "exchanges");
        for server in servers {
            until(1, async || waiters(server, &name).await).await;
        }
        async { waiting.await.unwrap() }
    }
}

fn servers(count: usize) -> Vec<Server> {
    (0..count).map(|_| Server::start()).collect()
}

/// Fails if a lock and its release need more than one command each per node, once the nodes know the scripts.
#[tokio::test]
async fn lock_and_unlock_need_one_command_each() {
    for nodes in [1, 3] {
        let servers = servers(nodes);
        let process = Process::start(&servers).await;
        let before = process.paid();
        for _ in 0..10 {
            process.mutex.lock().await.unwrap().unlock().await.unwrap();
        }
        process.paid_since(&before, 20).await;
    }
}

/// Fails if a waiting caller needs more commands than one for the request and one for the release: the grant is a
/// message.
///
/// Uses one node. On several, a slow answer can cost a caller its place in a queue, and the number of commands varies.
#[tokio::test]
async fn waiting_needs_no_further_command() {
    let servers = servers(1);
    let both = [Process::start(&servers).await, Process::start(&servers).await];
    let before = both.each_ref().map(Process::paid);
    let rounds = 10;
    let mut held = both[0].mutex.lock().await.unwrap();
    both[0].paid_since(&before[0], 1).await;
    for round in 1..=rounds {
        let next = both[round % 2].wait(&servers).await;
        held.unlock().await.unwrap();
        held = next.await;
    }
    held.unlock().await.unwrap();
    // One process acquired the lock first and last.
    for ((process, before), times) in both.iter().zip(&before).zip([rounds + 2, rounds]) {
        process.paid_since(before, times).await;
    }
}
