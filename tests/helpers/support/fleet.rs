//! Replicas with a real Redis.

use crate::{Server, replica::Replica, until};

/// Replicas that share a private server. They are processes of the example `axum`, unless `R` says otherwise.
pub struct Fleet<R = Replica> {
    pub replicas: Vec<R>,
    pub server: Server,
}

impl<R> Fleet<R> {
    /// Starts `size` replicas for a server, which may be down. `start` receives the position of each.
    pub async fn start(server: Server, size: usize, start: impl AsyncFn(&Server, usize) -> R) -> Self {
        let mut replicas = Vec::new();
        for position in 0..size {
            replicas.push(start(&server, position).await);
        }
        Self { replicas, server }
    }

    /// Waits until all replicas receive messages. The examples connect in the background.
    pub async fn connected(self) -> Self {
        until(self.replicas.len(), async || self.server.inboxes().await.len()).await;
        self
    }
}

impl Fleet {
    /// Returns how often the handlers of all replicas were called.
    pub async fn executions(&self) -> u64 {
        let mut all = 0;
        for replica in &self.replicas {
            all += replica.executions().await;
        }
        all
    }
}
