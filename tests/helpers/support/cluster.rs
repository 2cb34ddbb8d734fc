//! A Redis Cluster of private servers, whose slots and primaries the test can move.

use std::time::Duration;

use redis::Value;

use crate::{LONG, Server, until};

/// The number of slots.
const SLOTS: u16 = 16_384;

/// Primaries with the same number of slots each, and replicas of them.
pub struct Cluster {
    /// The first ones were the primaries at the start.
    pub servers: Vec<Server>,
    pub primaries: usize,
}

impl Cluster {
    /// Starts a cluster with this many primaries, each with this many replicas.
    pub async fn start(primaries: usize, replicas: usize) -> Self {
        let servers: Vec<_> = (0..primaries * (1 + replicas)).map(|_| Server::start_node()).collect();
        let cluster = Self { servers, primaries };
        let first = cluster.servers[0].port().to_string();
        for (at, server) in cluster.servers.iter().enumerate() {
            // Nodes with the same epoch would have to agree on new ones first.
            let () = server.run(&["CLUSTER", "SET-CONFIG-EPOCH", &(at + 1).to_string()]).await;
            if at > 0 {
                let () = server.run(&["CLUSTER", "MEET", "127.0.0.1", &first]).await;
            }
            if at < primaries {
                let [begin, end] = [at, at + 1].map(|at| at * usize::from(SLOTS) / primaries);
                server.add_slots(begin..end).await;
            }
        }
        for server in &cluster.servers {
            until(cluster.servers.len(), async || {
                let nodes: String = server.run(&["CLUSTER", "NODES"]).await;
                nodes.lines().filter(|node| !node.contains("handshake")).count()
            })
            .await;
        }
        for (at, server) in cluster.servers.iter().enumerate().skip(primaries) {
            let () = server.run(&["CLUSTER", "REPLICATE", &cluster.id(at % primaries).await]).await;
        }
        cluster.until_ready().await;
        // The short timeout has made the nodes gossip quickly. From now on it would let a busy machine cause a failover.
        set_node_timeout(&cluster.servers, LONG).await;
        cluster
    }

    /// Kills the first primary, and waits until the cluster has promoted its replica and serves all slots again.
    pub async fn kill_and_replace(&mut self) {
        self.servers[0].kill();
        let survivors = &self.servers[1..];
        set_node_timeout(survivors, Duration::from_secs(1)).await;
        self.until_primary(self.primaries).await;
        for server in survivors {
            until(true, async || server.run::<String>(&["CLUSTER", "INFO"]).await.contains("cluster_state:ok")).await;
        }
        set_node_timeout(survivors, LONG).await;
    }

    /// Returns the address with which an application connects.
    pub fn url(&self) -> String {
        let hosts: Vec<_> = self.servers.iter().map(|server| format!("127.0.0.1:{}", server.port())).collect();
        format!("redis-cluster://{}", hosts.join(","))
    }

    /// Waits until all servers agree on their roles.
    pub async fn until_ready(&self) {
        for server in &self.servers {
            until(true, async || {
                let info: String = server.run(&["CLUSTER", "INFO"]).await;
                let nodes: String = server.run(&["CLUSTER", "NODES"]).await;
                info.contains("cluster_state:ok")
                    && nodes.lines().filter(|line| line.contains("master")).count() == self.primaries
            })
            .await;
        }
        for server in &self.servers[self.primaries..] {
            until(true, async || server.run::<String>(&["INFO", "replication"]).await.contains("link_status:up")).await;
        }
    }

    /// Waits until this server is a primary.
    pub async fn until_primary(&self, at: usize) {
        until(true, async || self.servers[at].run::<String>(&["INFO", "replication"]).await.contains("role:master"))
            .await;
    }

    pub async fn id(&self, at: usize) -> String {
        self.servers[at].run(&["CLUSTER", "MYID"]).await
    }

    /// Returns the position of the server that owns the slot of a key.
    pub async fn owner(&self, key: &str) -> usize {
        let slot = self.slot(key).await;
        let slots: Vec<Vec<Value>> = self.servers[1].run(&["CLUSTER", "SLOTS"]).await;
        let port = slots.iter().find_map(|range| {
            let number = |value: &Value| redis::from_redis_value::<u16>(value.clone()).unwrap();
            let Value::Array(primary) = &range[2] else { panic!("{range:?}") };
            (number(&range[0])..=number(&range[1])).contains(&slot).then(|| number(&primary[1]))
        });
        self.servers.iter().position(|server| Some(server.port()) == port).expect("the slot has an owner")
    }

    pub async fn slot(&self, key: &str) -> u16 {
        self.servers[1].run(&["CLUSTER", "KEYSLOT", key]).await
    }

    /// Moves the slot of a key to another primary with Valkey's `CLUSTER MIGRATESLOTS`.
    pub async fn migrate_slot(&self, key: &str, to: usize) {
        let slot = self.slot(key).await.to_string();
        let command = ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", &slot, &slot, "NODE", &self.id(to).await];
        let () = self.servers[self.owner(key).await].run(&command).await;
        until(to, async || self.owner(key).await).await;
    }

    /// Moves the slot of a key to another primary, key by key, as `redis-cli --cluster reshard` does. `between` runs while its
    /// first keys have moved.
    pub async fn move_slot(&self, key: &str, to: usize, between: impl AsyncFnOnce()) {
        let (slot, from) = (self.slot(key).await.to_string(), self.owner(key).await);
        let [source, target] = [self.id(from).await, self.id(to).await];
        let () = self.servers[to].run(&["CLUSTER", "SETSLOT", &slot, "IMPORTING", &source]).await;
        let () = self.servers[from].run(&["CLUSTER", "SETSLOT", &slot, "MIGRATING", &target]).await;
        let mut between = Some(between);
        loop {
            let keys: Vec<String> = self.servers[from].run(&["CLUSTER", "GETKEYSINSLOT", &slot, "1"]).await;
            let port = self.servers[to].port().to_string();
            for key in &keys {
                let () = self.servers[from].run(&["MIGRATE", "127.0.0.1", &port, key, "0", "60000"]).await;
            }
            if let Some(between) = between.take() {
                between().await;
            }
            if keys.is_empty() {
                break;
            }
        }
        for server in [to, from] {
            let () = self.servers[server].run(&["CLUSTER", "SETSLOT", &slot, "NODE", &target]).await;
        }
    }
}

async fn set_node_timeout(servers: &[Server], timeout: Duration) {
    for server in servers {
        let () = server.run(&["CONFIG", "SET", "cluster-node-timeout", &timeout.as_millis().to_string()]).await;
    }
}
