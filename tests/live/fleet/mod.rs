//! Replicas in separate processes that are killed, paused and stopped while clients wait for them.
//!
//! A request can be late for the flight that it should join, so most tests cache the result. `tests/paused` has the exact outcomes and times.
//!
//! Repeated on: topologies, managed.

mod bursts;
mod failing;
mod killed;
mod leaving;
mod lists;
mod outage;
mod paused;
mod rules;
mod settle;
mod streams;
mod warm_up;

use crate::support::{
    Fleet, Server,
    example::{PATIENT, within},
    replica::{Client, Pending, Replica, Reply},
};

const CACHED: &str = "--result-ttl-ms=3600000";

/// Starts the replica `r0`, `r1`, ...
async fn replica(server: &Server, position: usize, args: &[&str]) -> Replica {
    Replica::start(&format!("r{position}"), &server.url(), &[args, &[PATIENT]].concat()).await
}

/// Starts a server and replicas with the same arguments, and waits until they are connected.
async fn start(size: usize, args: &[&str]) -> Fleet {
    let fleet = Fleet::start(Server::start(), size, async |server, position| replica(server, position, args).await);
    fleet.await.connected().await
}

/// Opens this many connections to each replica.
async fn clients(replicas: &[Replica], each: usize) -> Vec<Client> {
    let mut clients = Vec::new();
    for replica in replicas {
        clients.extend(replica.clients(each).await);
    }
    clients
}

/// Sends the same request from all clients.
async fn send_all(clients: &mut [Client], target: &str) -> Vec<Pending> {
    let mut pending = Vec::new();
    for client in clients {
        pending.push(client.send(target).await);
    }
    pending
}

/// Returns all responses. Fails if a connection closes before its response.
async fn replies(pending: Vec<Pending>) -> Vec<Reply> {
    let mut replies = Vec::new();
    for pending in pending {
        replies.push(pending.await.unwrap().expect("the connection closed before the response"));
    }
    replies
}

/// Returns the number of responses with this outcome.
fn count(replies: &[Reply], outcome: &str) -> usize {
    replies.iter().filter(|reply| reply.outcome == outcome).count()
}
