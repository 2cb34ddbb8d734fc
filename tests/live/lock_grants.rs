//! Locks in Redis that are passed to waiting callers by a message.
//!
//! Repeated on: versions.

use std::time::{Duration, Instant};

use tokio::time::timeout;
use tower_singleflight::{
    backend::contract::{Grants, LockName, LockReplica},
    protocol::lock::{Acquire, Acquired, Grant, MAX_WAITERS, Release},
};

use crate::support::{
    Proxy, Server,
    calls::{LONG, PATIENCE},
    fleet::until,
    forge,
    locks::{StoredLock, acquire, ask, back, floor_lifetime, floor_of, grant, lock_keys, waiters, waiting},
    patient,
};

/// The time by which floors outlive their leases in these tests, in milliseconds.
const STATE_RETENTION: i64 = 60_000;

async fn connect(server: &Server) -> LockReplica {
    patient("grants").connect(&server.url()).await.unwrap().into()
}

async fn sent_grant(grants: &mut Grants) -> Grant {
    timeout(PATIENCE, grants.next()).await.expect("a message arrives").expect("a grant")
}

/// Returns the number of replicas that receive messages.
async fn inboxes(server: &Server) -> usize {
    server.inboxes().await.len()
}

/// Returns all keys, sorted.
async fn names(server: &Server) -> Vec<String> {
    let mut names: Vec<String> = server.run(&["KEYS", "*"]).await;
    names.sort();
    names
}

/// Returns the content of a lock that is held.
async fn stored_lock(server: &Server, name: &str) -> StoredLock {
    StoredLock::read(server, name).await.expect("the lock is held")
}

/// Fails if a grant is sent to a wrong replica, names a wrong request, or leaves state behind.
#[tokio::test]
async fn release_grants_lock_in_fifo_order() {
    let server = Server::start();
    let (a, b, c) = (connect(&server).await, connect(&server).await, connect(&server).await);
    let lock = LockName::new("pass");
    let [name, floor] = lock_keys("grants", "pass");
    let (mut at_b, mut at_c) = (b.grants(&lock), c.grants(&lock));
    let fence = grant(&a, &lock, ask("a", LONG)).await;
    let mut held = StoredLock { token: "a".to_owned(), seq: 1, made_floor: true, metadata: None, waiters: Vec::new() };
    assert_eq!(stored_lock(&server, &name).await, held);
    acquire(&b, &lock, Acquire { seq: 5, ..waiting("b", 0) }).await;
    acquire(&c, &lock, Acquire { seq: 9, ..waiting("c", u64::MAX) }).await;
    held.waiters = vec![(0, "b".to_owned()), (u64::MAX, "c".to_owned())];
    assert_eq!(stored_lock(&server, &name).await, held);
    assert!(a.release(&lock, back("a")).await.unwrap());
    assert_eq!(sent_grant(&mut at_b).await, Grant { ticket: 0, seq: 5, fence: fence.next() });
    let waiters = held.waiters.split_off(1);
    assert_eq!(
        stored_lock(&server, &name).await,
        StoredLock { token: "b".to_owned(), seq: 5, made_floor: false, metadata: None, waiters }
    );
    assert_eq!(floor_of(&server, &floor).await, Some(fence.next()));
    assert!(b.release(&lock, Release { seq: 6, ..back("b") }).await.unwrap());
    assert_eq!(sent_grant(&mut at_c).await, Grant { ticket: u64::MAX, seq: 9, fence: fence.next().next() });
    let held = StoredLock { token: "c".to_owned(), seq: 9, made_floor: false, metadata: None, waiters: Vec::new() };
    assert_eq!(stored_lock(&server, &name).await, held);
    assert!(c.release(&lock, Release { seq: 10, ..back("c") }).await.unwrap());
    assert_eq!(names(&server).await, [floor.as_str()]);
    // Neither replica receives the grant of the other one.
    for grants in [&mut at_b, &mut at_c] {
        assert!(timeout(Duration::ZERO, grants.next()).await.is_err());
    }
}

/// Fails if a granted lock does not have the metadata, the lease and the floor of its request, or keeps some of the
/// previous holder.
#[tokio::test]
async fn granted_lock_has_values_of_its_request() {
    let server = Server::start();
    let a = connect(&server).await;
    let retention = Duration::from_secs(300);
    let b: LockReplica = patient("grants").state_retention(retention).connect(&server.url()).await.unwrap().into();
    for (number, single_node) in [true, false].into_iter().enumerate() {
        for (metadata, before) in [(Some("b \u{0}\r\n"), Some("a")), (Some(""), None), (None, Some("a"))] {
            let lock = LockName::new("asked");
            let [name, floor] = lock_keys("grants", "asked");
            let mut grants = b.grants(&lock);
            a.acquire(&lock, Acquire { single_node: false, ..ask("a", LONG) }, before).await.unwrap();
            let ttl = Duration::from_secs(7_000 + number as u64);
            b.acquire(&lock, Acquire { ttl, single_node, ..waiting("b", 7) }, metadata).await.unwrap();
            let (_, seen) = a.inspect(&lock).await.unwrap().expect("the lock is held");
            assert_eq!(seen.as_deref(), before);
            let released = Instant::now();
            a.release(&lock, back("a")).await.unwrap();
            let fence = sent_grant(&mut grants).await.fence;
            let (holder, seen) = a.inspect(&lock).await.unwrap().expect("the lock is held");
            assert_eq!((&*holder.token, holder.fence, seen.as_deref()), ("b", fence, metadata));
            let left: i64 = server.run(&["PTTL", &name]).await;
            let ms = i64::try_from(ttl.as_millis()).unwrap();
            let after = floor_lifetime(&server, &name).await;
            // Redis rounds the time that has passed.
            let passed = i64::try_from(released.elapsed().as_millis()).unwrap() + 10;
            assert!((ms - passed..=ms).contains(&left), "{left} after {passed} ms");
            if single_node {
                assert!((ms + 300_000 - passed..=ms + 300_000).contains(&after), "{after} after {passed} ms");
            } else {
                assert_eq!(after, -2);
            }
            // The undo of this attempt keeps the floor of the previous holder.
            b.release(&lock, Release { undo: true, ..back("b") }).await.unwrap();
            assert_eq!(names(&server).await, if single_node { vec![floor] } else { vec![] });
            let () = server.run(&["FLUSHALL"]).await;
        }
    }
}

/// Fails if a caller whose replica was dropped is granted the lock, leaves its metadata, lease or floor, or uses up a
/// fence.
#[tokio::test]
async fn release_skips_dropped_replicas() {
    let server = Server::start();
    let (a, b) = (connect(&server).await, connect(&server).await);
    let lock = LockName::new("gone");
    let [name, floor] = lock_keys("grants", "gone");
    let mut grants = b.grants(&lock);
    let many = Acquire { single_node: false, ..ask("a", LONG) };
    for is_reachable in [true, false] {
        let fence = grant(&a, &lock, many).await;
        let gone = connect(&server).await;
        let asks = Acquire { ttl: LONG / 2, ..waiting("gone", 1) };
        gone.acquire(&lock, asks, Some("gone")).await.unwrap();
        gone.acquire(&lock, Acquire { waiter: waiting("", 2).waiter, ..asks }, Some("gone")).await.unwrap();
        if is_reachable {
            acquire(&b, &lock, Acquire { single_node: false, ..waiting("b", 3) }).await;
        }
        drop(gone);
        until(2, async || inboxes(&server).await).await;
        a.release(&lock, back("a")).await.unwrap();
        if is_reachable {
            assert_eq!(sent_grant(&mut grants).await, Grant { ticket: 3, seq: 1, fence: fence.next() });
            let held =
                StoredLock { token: "b".to_owned(), seq: 1, made_floor: false, metadata: None, waiters: Vec::new() };
            assert_eq!(stored_lock(&server, &name).await, held);
            assert!(server.run::<i64>(&["PTTL", &name]).await > 3_000_000);
            b.release(&lock, back("b")).await.unwrap();
        }
        assert_eq!(names(&server).await, [""; 0], "{is_reachable}");
    }
    // The floor of the previous holder is unchanged.
    let fence = grant(&a, &lock, ask("a", LONG)).await;
    let gone = connect(&server).await;
    acquire(&gone, &lock, Acquire { ttl: 2 * LONG, ..waiting("gone", 1) }).await;
    drop(gone);
    until(2, async || inboxes(&server).await).await;
    a.release(&lock, back("a")).await.unwrap();
    assert_eq!(names(&server).await, [floor.as_str()]);
    assert_eq!(floor_of(&server, &floor).await, Some(fence));
    assert!(server.run::<i64>(&["PTTL", &floor]).await <= 3_600_000 + STATE_RETENTION);
}

/// Fails if the lock is written again for every skipped caller.
#[tokio::test]
async fn release_skips_many_callers_without_writes() {
    let server = Server::start();
    let (a, gone) = (connect(&server).await, connect(&server).await);
    let lock = LockName::new("many");
    let [_, floor] = lock_keys("grants", "many");
    grant(&a, &lock, ask("a", LONG)).await;
    for ticket in 1..=100 {
        acquire(&gone, &lock, waiting("gone", ticket)).await;
    }
    drop(gone);
    until(1, async || inboxes(&server).await).await;
    let () = server.run(&["CONFIG", "RESETSTAT"]).await;
    assert!(a.release(&lock, back("a")).await.unwrap());
    let stats: String = server.run(&["INFO", "commandstats"]).await;
    assert!(stats.contains("cmdstat_publish:calls=100,"), "{stats}");
    assert!(!stats.contains("cmdstat_set:"), "{stats}");
    assert_eq!(names(&server).await, [floor.as_str()]);
}

/// Fails if a server without free memory refuses to pass a lock on. It refuses new locks.
#[tokio::test]
async fn release_grants_lock_while_server_is_out_of_memory() {
    let server = Server::start();
    let (a, b) = (connect(&server).await, connect(&server).await);
    let lock = LockName::new("full");
    let mut grants = b.grants(&lock);
    for undo in [true, false] {
        let fence = grant(&a, &lock, Acquire { single_node: false, ..ask("a", LONG) }).await;
        acquire(&b, &lock, waiting("b", 1)).await;
        let () = server.run(&["CONFIG", "SET", "maxmemory", "1"]).await;
        a.acquire(&LockName::new("another"), ask("a", LONG), None).await.unwrap_err();
        assert!(a.release(&lock, Release { undo, ..back("a") }).await.unwrap());
        assert_eq!(sent_grant(&mut grants).await, Grant { ticket: 1, seq: 1, fence: fence.next() });
        assert!(b.release(&lock, back("b")).await.unwrap());
        let () = server.run(&["CONFIG", "SET", "maxmemory", "0"]).await;
    }
}

/// Fails if a process that was killed, and whose connection is closed, is granted the lock.
#[tokio::test]
async fn release_skips_caller_with_closed_connection() {
    let server = Server::start();
    let proxy = Proxy::start(server.port()).await;
    let (a, b) = (connect(&server).await, connect(&server).await);
    let dead: LockReplica = patient("grants").connect(&proxy.url()).await.unwrap().into();
    let lock = LockName::new("cut");
    let mut grants = b.grants(&lock);
    grant(&a, &lock, ask("a", LONG)).await;
    acquire(&dead, &lock, waiting("dead", 1)).await;
    acquire(&b, &lock, waiting("b", 2)).await;
    proxy.refuse(true);
    proxy.cut();
    until(2, async || inboxes(&server).await).await;
    a.release(&lock, back("a")).await.unwrap();
    assert_eq!(sent_grant(&mut grants).await.ticket, 2);
}

/// Fails if a grant is replicated. A caller that listens on a former primary would hold a lock that the new primary has
/// granted to another one.
#[tokio::test]
async fn grant_is_not_sent_to_subscribers_of_redis_replicas() {
    let old = Server::start();
    let new = Server::start_with(&["--replicaof", "127.0.0.1", &old.port().to_string()]);
    until(true, async || old.run::<String>(&["INFO", "replication"]).await.contains("state=online")).await;
    let (before, waits) = (connect(&old).await, connect(&old).await);
    let lock = LockName::new("moved");
    let fence = grant(&before, &lock, ask("a", LONG)).await;
    let mut grants = waits.grants(&lock);
    acquire(&waits, &lock, waiting("b", 1)).await;
    let [name, _] = lock_keys("grants", "moved");
    until(1, async || waiters(&new, &name).await).await;
    let () = new.run(&["REPLICAOF", "NO", "ONE"]).await;
    let () = old.run(&["REPLICAOF", "127.0.0.1", &new.port().to_string()]).await;
    until(true, async || new.run::<String>(&["INFO", "replication"]).await.contains("state=online")).await;
    let after = connect(&new).await;
    assert!(after.release(&lock, back("a")).await.unwrap());
    assert!(grant(&after, &lock, ask("c", LONG)).await > fence);
    // All earlier messages have arrived when this value has.
    until(Some("c".to_owned()), async || StoredLock::read(&old, &name).await.map(|lock| lock.token)).await;
    assert_eq!(inboxes(&old).await, 2, "both replicas still listen");
    let digest = lock.digest();
    let last = [&7_u64.to_be_bytes()[..], b"000000000000002a"].concat();
    old.publish_to_all("grants", &forge::message(6, digest, 9, &last)).await;
    assert_eq!(sent_grant(&mut grants).await.ticket, 42, "no other message arrived before");
}

/// Fails if the new holder or the floor is not replicated after a message was published.
#[tokio::test]
async fn grant_is_replicated_without_its_message() {
    let primary = Server::start();
    let follower = Server::start_with(&["--replicaof", "127.0.0.1", &primary.port().to_string()]);
    until(true, async || primary.run::<String>(&["INFO", "replication"]).await.contains("state=online")).await;
    let (a, b, gone) = (connect(&primary).await, connect(&primary).await, connect(&primary).await);
    let lock = LockName::new("replicated");
    let [name, floor] = lock_keys("grants", "replicated");
    let mut grants = b.grants(&lock);
    grant(&a, &lock, ask("a", LONG)).await;
    acquire(&gone, &lock, waiting("gone", 1)).await;
    acquire(&b, &lock, waiting("b", 2)).await;
    drop(gone);
    until(2, async || inboxes(&primary).await).await;
    a.release(&lock, back("a")).await.unwrap();
    let fence = sent_grant(&mut grants).await.fence;
    until(Some(fence), async || floor_of(&follower, &floor).await).await;
    let held = StoredLock { token: "b".to_owned(), seq: 1, made_floor: false, metadata: None, waiters: Vec::new() };
    assert_eq!(stored_lock(&follower, &name).await, held);
}

/// Fails if a late undo removes a newer request from the queue, or a late request changes its position or queues the
/// holder.
#[tokio::test]
async fn late_request_does_not_change_queue() {
    let server = Server::start();
    let (a, b, c) = (connect(&server).await, connect(&server).await, connect(&server).await);
    let lock = LockName::new("late");
    let [name, _] = lock_keys("grants", "late");
    let (mut at_b, mut at_c) = (b.grants(&lock), c.grants(&lock));
    let with = |seq, ticket| Acquire { seq, ..waiting("b", ticket) };
    grant(&a, &lock, Acquire { seq: 4, ..ask("a", LONG) }).await;
    acquire(&b, &lock, with(2, 1)).await;
    // An older request. The ticket keeps its inbox.
    acquire(&c, &lock, with(1, 1)).await;
    // Undoes only the older request.
    let give_up = |seq| Release { seq, undo: true, ticket: Some(1), ..back("b") };
    assert!(!b.release(&lock, give_up(1)).await.unwrap());
    assert_eq!(stored_lock(&server, &name).await.waiters, [(1, "b".to_owned())]);
    // A request of the holder, older than its lock.
    let late = Acquire { seq: 3, ..waiting("a", 2) };
    assert!(matches!(acquire(&a, &lock, late).await, Acquired::Taken(_)));
    assert_eq!(stored_lock(&server, &name).await.waiters, [(1, "b".to_owned())]);
    assert!(a.release(&lock, Release { seq: 4, ..back("a") }).await.unwrap());
    let Grant { ticket, seq, .. } = sent_grant(&mut at_b).await;
    assert_eq!((ticket, seq), (1, 2));
    assert!(timeout(Duration::ZERO, at_c.next()).await.is_err());
    // A newer request replaces all values of the ticket.
    acquire(&b, &lock, Acquire { seq: 5, ..waiting("c", 3) }).await;
    acquire(&c, &lock, Acquire { seq: 5, ttl: 3 * LONG, ..waiting("c", 3) }).await;
    assert!(b.release(&lock, Release { seq: 2, ..back("b") }).await.unwrap());
    assert_eq!(sent_grant(&mut at_c).await.ticket, 3);
    assert!(server.run::<i64>(&["PTTL", &name]).await > 7_200_000);
    acquire(&b, &lock, with(7, 1)).await;
    assert!(!b.release(&lock, give_up(7)).await.unwrap());
    assert_eq!(stored_lock(&server, &name).await.waiters, []);
}

/// Fails if the queue has no limit or is not in FIFO order, or if a request and its ticket are separated.
#[tokio::test]
async fn queue_is_limited_and_in_fifo_order() {
    let server = Server::start();
    let (a, replicas) = (connect(&server).await, [connect(&server).await, connect(&server).await]);
    let lock = LockName::new("queue");
    let [name, floor] = lock_keys("grants", "queue");
    let mut grants = replicas.each_ref().map(|replica| replica.grants(&lock));
    grant(&a, &lock, ask("0", LONG)).await;
    let at = |ticket: u64| usize::try_from(ticket % 2).unwrap();
    let full = u64::try_from(MAX_WAITERS).unwrap();
    for ticket in 1..=full + 10 {
        let token = ticket.to_string();
        let taken = acquire(&replicas[at(ticket)], &lock, waiting(&token, ticket)).await;
        assert!(matches!(taken, Acquired::Taken(left) if left > LONG / 2));
    }
    // A repeated request takes no second place.
    acquire(&replicas[1], &lock, waiting("1", 1)).await;
    assert_eq!(stored_lock(&server, &name).await.tickets(), (1..=full).collect::<Vec<_>>());
    // A caller that gives up makes room for one more at the end.
    a.release(&lock, Release { ticket: Some(7), ..back("7") }).await.unwrap();
    for ticket in [full + 11, full + 12] {
        acquire(&replicas[at(ticket)], &lock, waiting(&ticket.to_string(), ticket)).await;
    }
    let waiting: Vec<_> = (1..=full).filter(|ticket| *ticket != 7).chain([full + 11]).collect();
    assert_eq!(stored_lock(&server, &name).await.tickets(), waiting);
    let mut holder = "0".to_owned();
    for ticket in waiting {
        a.release(&lock, back(&holder)).await.unwrap();
        assert_eq!(sent_grant(&mut grants[at(ticket)]).await.ticket, ticket);
        holder = ticket.to_string();
    }
    assert_eq!(stored_lock(&server, &name).await.waiters, []);
    a.release(&lock, back(&holder)).await.unwrap();
    assert_eq!(names(&server).await, [floor.as_str()]);
}
