//! A primary with a replica, and the Sentinels that replace it.

use crate::{Proxy, Server, until};

/// The name of the primary in the configuration of the Sentinels.
const PRIMARY: &str = "shop";

pub struct Sentinels {
    /// The first is the primary at the start.
    pub servers: [Server; 2],
    sentinels: Vec<Server>,
}

impl Sentinels {
    /// Starts two servers and three Sentinels.
    pub async fn start() -> Self {
        let primary = Server::start();
        let port = primary.port().to_string();
        let replica = Server::start_with(&["--replicaof", "127.0.0.1", &port]);
        // A Sentinel that finds no replica at its start looks again only after 10 s.
        until(true, async || primary.run::<String>(&["INFO", "replication"]).await.contains("connected_slaves:1"))
            .await;
        let sentinels: Vec<_> = (0..3).map(|_| Server::start_with(&["--sentinel"])).collect();
        for sentinel in &sentinels {
            let () = sentinel.run(&["SENTINEL", "MONITOR", PRIMARY, "127.0.0.1", &port, "2"]).await;
            let () = sentinel.run(&["SENTINEL", "SET", PRIMARY, "failover-timeout", "3000"]).await;
        }
        let started = Self { servers: [primary, replica], sentinels };
        // They find each other, and the replica, through the primary.
        for sentinel in &started.sentinels {
            until(true, async || {
                let state: String = sentinel.run(&["INFO", "sentinel"]).await;
                state.contains("status=ok") && state.contains("slaves=1,sentinels=3")
            })
            .await;
        }
        until(true, async || {
            started.servers[1].run::<String>(&["INFO", "replication"]).await.contains("link_status:up")
        })
        .await;
        started
    }

    /// Returns the address with which an application connects.
    pub fn url(&self) -> String {
        url_of(self.sentinels.iter().map(Server::port))
    }

    /// Returns a proxy for the first Sentinel, and the address with which an application connects through it.
    pub async fn with_proxy(&self) -> (Proxy, String) {
        let proxy = Proxy::start(self.sentinels[0].port()).await;
        let url = url_of(self.sentinels[1..].iter().map(Server::port).chain([proxy.port()]));
        (proxy, url)
    }

    /// Keeps all further writes from the replica. The Sentinels still promote it.
    pub async fn cut_replication(&self) {
        let [primary, replica] = &self.servers;
        let () = replica.run(&["CONFIG", "SET", "masteruser", "nobody"]).await;
        let () = replica.run(&["CONFIG", "SET", "masterauth", "wrong"]).await;
        let _: u32 = primary.run(&["CLIENT", "KILL", "TYPE", "replica"]).await;
    }

    /// Lets the Sentinels replace a primary that does not answer. Otherwise they wait 30 s, so that a busy machine causes no failover.
    pub async fn detect_failures(&self) {
        self.set_down_after("1000").await;
    }

    async fn set_down_after(&self, milliseconds: &str) {
        for sentinel in &self.sentinels {
            let () = sentinel.run(&["SENTINEL", "SET", PRIMARY, "down-after-milliseconds", milliseconds]).await;
        }
    }

    /// Makes the replica the primary, while the old primary stays reachable.
    pub async fn switch(&self) {
        let () = self.sentinels[0].run(&["SENTINEL", "FAILOVER", PRIMARY]).await;
    }

    /// Waits until all Sentinels know that the second server is the primary.
    pub async fn until_switched(&self) {
        for sentinel in &self.sentinels {
            until(self.servers[1].port(), async || {
                sentinel.run::<(String, u16)>(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", PRIMARY]).await.1
            })
            .await;
        }
        self.set_down_after("30000").await;
    }
}

/// Returns the address of the Sentinels on these ports.
pub fn url_of(ports: impl IntoIterator<Item = u16>) -> String {
    let hosts: Vec<_> = ports.into_iter().map(|port| format!("127.0.0.1:{port}")).collect();
    format!("redis-sentinel://{}/{PRIMARY}", hosts.join(","))
}
