//! Several servers, some of which are killed or hang.

use std::time::{Duration, Instant};

use tower_singleflight::{
    LockError,
    backend::Redis,
    mutex::{NodeOutcome, Retry},
};

use super::*;
use crate::support::{calls::PATIENCE, fleet::MS};

#[tokio::test]
async fn operations_succeed_while_one_of_three_nodes_is_killed() {
    let mut servers = servers::<3>();
    let (mutex, other) = (process(&servers).await, process(&servers).await);
    warm(&servers).await;
    let early = mutex.lock().await.unwrap();
    servers[1].kill();
    promptly("extending an earlier lock", early.extend()).await.unwrap();
    promptly("unlocking an earlier lock", early.unlock()).await.unwrap();
    all_goes_well(&mutex, &other).await.unlock().await.unwrap();
    gone(&servers[..1], NAME).await;
    gone(&servers[2..], NAME).await;
}

/// Fails if an operation waits for a node that hangs, or if that node keeps the lock when it continues.
#[tokio::test]
async fn operations_succeed_while_one_of_three_nodes_hangs() {
    let servers = servers::<3>();
    let (mutex, other) = (process(&servers).await, process(&servers).await);
    warm(&servers).await;
    servers[0].pause();
    let guard = all_goes_well(&mutex, &other).await;
    promptly("unlocking in the other process", guard.unlock()).await.unwrap();
    servers[0].resume();
    gone(&servers, NAME).await;
}

/// Fails if an operation without a quorum waits for further nodes or does not name the failed ones, or if a failed
/// renewal ends or prolongs a lock.
#[tokio::test]
async fn operations_fail_at_once_while_two_of_three_nodes_are_killed() {
    let mut servers = servers::<3>();
    let lease = Duration::from_secs(2);
    let nodes = handles(&servers).await;
    let held = mutex(&nodes, "held").ttl(lease).auto_renew(true).lock().await.unwrap();
    let contender = mutex(&nodes, NAME).fail_fast(true);
    servers[0].kill();
    servers[2].kill();
    let killed = Instant::now();
    let error = promptly("failing", contender.lock()).await.unwrap_err();
    let text = error.to_string();
    assert!((0..3).all(|node| text.contains(&format!("node {node} "))), "{text}");
    let outcomes = outcomes::<()>(Err(error));
    assert!(matches!(outcomes[..], [NodeOutcome::Failed(_), _, NodeOutcome::Failed(_)]), "{outcomes:?}");
    // Once the handles have noticed the outage, the error contains the addresses.
    let text = promptly("failing again", contender.lock()).await.unwrap_err().to_string();
    assert!([0, 2].iter().all(|node| text.contains(&servers[*node].public_port().to_string())), "{text}");
    assert!(matches!(promptly("looking", contender.is_locked()).await, Err(LockError::Quorum(_))));

    held.lost().await;
    let until = held.valid_until().into_std();
    assert!(until <= Instant::now() && until <= killed + lease, "no renewal succeeded after the outage");
    assert!(matches!(held.extend().await, Err(LockError::Expired)));
    drop(held);
    empty(&servers[1..2]).await;
}

/// Fails if an operation without a quorum takes much longer than the time limit of a node, or is not undone.
#[tokio::test]
async fn operations_time_out_while_two_of_three_nodes_hang() {
    let servers = servers::<3>();
    let limit = Duration::from_secs(3);
    let nodes = handles(&servers).await;
    let contender = mutex(&nodes, NAME).ttl(10 * limit);
    warm(&servers).await;
    let held = mutex(&nodes, "held").ttl(Duration::from_secs(2)).auto_renew(true).lock().await.unwrap();
    servers[0].pause();
    servers[1].pause();
    let paused = Instant::now();
    let outcomes = outcomes(contender.try_lock().await);
    println!("failing took {:?}, with a time limit of {limit:?}", paused.elapsed());
    assert!(paused.elapsed() >= limit && paused.elapsed() < limit + PATIENCE);
    assert!(matches!(outcomes[..2], [NodeOutcome::TimedOut, NodeOutcome::TimedOut]), "{outcomes:?}");
    assert!(matches!(outcomes[2], NodeOutcome::Done | NodeOutcome::TimedOut), "{outcomes:?}");
    held.lost().await;
    assert!(held.valid_until().into_std() <= paused + Duration::from_secs(2));
    assert!(matches!(held.extend().await, Err(LockError::Expired)));
    drop(held);
    servers[0].resume();
    servers[1].resume();
    empty(&servers).await;
    contender.lock().await.unwrap().unlock().await.unwrap();
    empty(&servers).await;
}

/// Fails if an operation waits for further nodes although half of an even number has failed.
#[tokio::test]
async fn operations_fail_at_once_while_half_of_nodes_is_killed() {
    let mut servers = servers::<4>();
    for count in [2, 4] {
        let mutex = process(&servers[..count]).await.fail_fast(true);
        warm(&servers[..count]).await;
        let (killed, hung) = servers[..count].split_at_mut(count / 2);
        killed.iter_mut().for_each(Server::kill);
        hung.iter().for_each(Server::pause);
        let outcomes = outcomes(promptly(&format!("failing on {count} nodes"), mutex.lock()).await);
        let failed = |outcome: &NodeOutcome| matches!(outcome, NodeOutcome::Failed(_));
        assert!(outcomes[..count / 2].iter().all(failed), "{outcomes:?}");
        hung.iter().for_each(Server::resume);
        empty(hung).await;
        for server in killed {
            server.restart().await;
        }
    }
}

/// Fails if a node that starts after its handle was created never takes part.
#[tokio::test]
async fn node_can_start_after_mutex() {
    let mut servers = servers::<3>();
    servers[1..].iter_mut().for_each(Server::kill);
    let nodes: Vec<_> = servers.iter().map(|server| Redis::connect_lazy(&server.url(), APP).unwrap()).collect();
    let mutex = mutex(&nodes, NAME).retry(Retry::fixed(20 * MS)).max_attempts(u32::MAX);
    let mut locking = Box::pin(mutex.lock());
    assert!(outcomes(mutex.clone().fail_fast(true).info().await).len() == 3);
    // One server is not enough.
    assert!(timeout(200 * MS, &mut locking).await.is_err());
    servers[1].restart().await;
    let guard = timeout(PATIENCE, locking).await.expect("a quorum is available").unwrap();
    servers[2].restart().await;
    guard.unlock().await.unwrap();
    empty(&servers).await;
    // The third node takes part once its handle has noticed it. It is then a quorum with either of the others.
    until(true, async || {
        let guard = mutex.lock().await.unwrap();
        let held = holder(&servers[2], NAME).await.is_some();
        guard.unlock().await.unwrap();
        held
    })
    .await;
    servers[0].kill();
    mutex.lock().await.unwrap().unlock().await.unwrap();
    empty(&servers[1..]).await;
}

/// Fails if `WAIT` takes as long as the time limit of the node, so that the error does not name the missing replicas.
#[tokio::test]
async fn error_names_missing_replicas() {
    let servers = servers::<1>();
    let mutex = process(&servers).await.ttl(Duration::from_secs(10)).min_replicas(1);
    warm(&servers).await;
    let failed = outcomes(mutex.try_lock().await);
    let [NodeOutcome::Failed(error)] = &failed[..] else { panic!("{failed:?}") };
    assert!(error.to_string().contains("0 of 1 Redis replicas"), "{error}");
    gone(&servers, NAME).await;
}
