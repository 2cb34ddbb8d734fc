//! Helpers for tests of locks.

use std::time::Duration;

pub use support::locks::*;
use tower_singleflight::{
    backend::{
        Fence,
        contract::{LockName, LockReplica},
    },
    protocol::{
        lease::Inbox,
        lock::{Acquire, Acquired, LockWaiter, Release},
    },
};

use super::{Server, calls::LONG};

/// Returns the floor of a lock.
pub async fn floor_of(server: &Server, name: &str) -> Option<Fence> {
    let bytes: Option<[u8; 8]> = server.run(&["GET", name]).await;
    bytes.map(|bytes| Fence(u64::from_be_bytes(bytes)))
}

/// Returns the milliseconds until the floor of a lock expires, or -2 if there is none. While it has no TTL, the lock's copy says that.
pub async fn floor_lifetime(server: &Server, lock: &str) -> i64 {
    server.run(&["EVAL", FLOOR_LIFETIME, "2", &format!("{lock}:f"), &format!("{lock}:c")]).await
}

const FLOOR_LIFETIME: &str = "
    local left, time = redis.call('PTTL', KEYS[1]), redis.call('TIME')
    if left == -1 then
        return math.floor((struct.unpack('>I8', redis.call('GET', KEYS[2]), 9) - time[1] * 1000000 - time[2]) / 1000)
    end
    return left
";

/// A request that does not wait, for a lock with a single node.
pub fn ask(token: &str, ttl: Duration) -> Acquire<&str> {
    Acquire { token, seq: 1, ttl, waiter: None, single_node: true, retention: Duration::ZERO }
}

/// A request that waits. The replica replaces the inbox.
pub fn waiting(token: &str, ticket: u64) -> Acquire<&str> {
    Acquire { waiter: Some(LockWaiter { ticket, inbox: Inbox([0; 12]) }), ..ask(token, LONG) }
}

pub fn back(token: &str) -> Release<&str> {
    Release { token, seq: 1, undo: false, ticket: None }
}

pub async fn acquire(redis: &LockReplica, lock: &LockName, ask: Acquire<&str>) -> Acquired {
    redis.acquire(lock, ask, None).await.unwrap().0
}

pub async fn grant(redis: &LockReplica, lock: &LockName, ask: Acquire<&str>) -> Fence {
    match acquire(redis, lock, ask).await {
        Acquired::Granted(fence) => fence,
        other => panic!("expected a grant, got {other:?}"),
    }
}
