//! Several nodes with faults.

use tokio::task::JoinSet;

use super::{super::NodeOutcome, *};

#[tokio::test(start_paused = true)]
async fn operations_succeed_while_minority_fails() {
    for broken in [Mode::Hung, Mode::Failing, Mode::Mute, Mode::Late(Duration::from_secs(20))] {
        let nodes = [Mode::Up, broken, Mode::Up].map(Faulty::with);
        let (mutex, other) = (Mutex::new(nodes.clone(), "job"), Mutex::new(elsewhere(&nodes), "job"));
        let (guard, took) = timed(mutex.lock()).await;
        let guard = guard.unwrap();
        assert_eq!(took, Duration::ZERO, "{broken:?} delays nothing");
        assert!(is_taken(other.try_lock().await));
        assert!(mutex.is_locked().await.unwrap());
        guard.extend().await.unwrap();
        guard.fence().await.unwrap();
        let (outcome, took) = timed(guard.unlock()).await;
        outcome.unwrap();
        assert_eq!(took, Duration::ZERO);
        other.try_lock().await.unwrap().unlock().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn quorum_error_lists_outcome_of_each_node() {
    let nodes = [Mode::Hung, Mode::Up, Mode::Failing].map(Faulty::with);
    let mutex = Mutex::new(nodes.clone(), "job");
    let (outcome, took) = timed(mutex.try_lock()).await;
    let Err(LockError::Quorum(failed)) = outcome else { panic!("{outcome:?}") };
    assert_eq!((failed.needed, took), (2, Duration::from_secs(1)), "a tenth of the TTL");
    assert!(matches!(failed.nodes[..], [NodeOutcome::TimedOut, NodeOutcome::Done, NodeOutcome::Failed(_)]));
    let text = LockError::Quorum(failed).to_string();
    assert_eq!(
        text,
        "1 of 3 nodes succeeded, and 2 were needed: node 0 did not answer in time, node 1 succeeded, node 2 failed (the node is down: it was unplugged)"
    );
    let Err(failed) = Mutex::new(nodes[2].clone(), "job").try_lock().await else { panic!("the node is down") };
    assert_eq!(failed.to_string(), "the node of the lock failed (the node is down: it was unplugged)");
}

/// Fails if the call waits for nodes that cannot change the result.
#[tokio::test(start_paused = true)]
async fn try_lock_fails_at_once_if_half_of_nodes_fail() {
    for (nodes, failing) in [(2, 1), (4, 2), (6, 3), (3, 2), (5, 3)] {
        let faulty: Vec<_> = (0..nodes).map(|_| Faulty::new()).collect();
        faulty[..failing].iter().for_each(|node| node.set(Mode::Failing));
        faulty[failing..].iter().for_each(|node| node.set(Mode::Hung));
        let (outcome, took) = timed(Mutex::new(faulty, "job").try_lock()).await;
        assert!(matches!(outcome, Err(LockError::Quorum(_))), "{outcome:?}");
        assert_eq!(took, Duration::ZERO, "{failing} of {nodes}");
    }
}

#[tokio::test(start_paused = true)]
async fn lock_retries_unless_fail_fast_is_set() {
    let nodes = Faulty::three();
    nodes[1..].iter().for_each(|node| node.set(Mode::Failing));
    let mutex = Mutex::new(nodes.clone(), "job");
    let (outcome, took) = timed(mutex.clone().fail_fast(true).lock()).await;
    assert!(matches!(outcome, Err(LockError::Quorum(_))) && took == Duration::ZERO);
    // Eight attempts. The delays between them grow from 50 ms to 1 s, less a jitter of up to a half.
    let before = nodes[0].asked().acquire;
    let (outcome, took) = timed(mutex.lock()).await;
    assert!(matches!(outcome, Err(LockError::Quorum(_))));
    assert_eq!(nodes[0].asked().acquire - before, 8);
    assert!(took > Duration::from_secs(1) && took < Duration::from_secs(4), "{took:?}");
    // Succeeds as soon as a quorum is back.
    let waiter = wait_for(mutex);
    tokio::time::sleep(500 * MS).await;
    nodes[1].set(Mode::Up);
    let back = Instant::now();
    let (_guard, held) = waiter.await.unwrap();
    assert!(held - back <= Duration::from_secs(1));
}

/// Fails if an attempt whose answer arrives after the lease is repeated without a limit.
#[tokio::test(start_paused = true)]
async fn lease_granted_too_late_is_a_failure() {
    let node = Faulty::with(Mode::Late(48 * MS));
    let mutex = with_node_timeout(Mutex::new(node.clone(), "job").ttl(50 * MS), 50 * MS);
    for (limited, attempts) in
        [(mutex.clone().fail_fast(true), 1), (mutex.clone().max_attempts(3), 3), (mutex.clone(), 8)]
    {
        let before = node.asked().acquire;
        let outcome = limited.lock_timeout(Duration::from_secs(60)).await;
        assert!(matches!(outcome, Err(LockError::Quorum(_))), "{outcome:?}");
        assert_eq!(node.asked().acquire - before, attempts);
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    node.set(Mode::Up);
    assert!(mutex.try_lock().await.is_ok());
}

/// Fails if a waiting caller makes another attempt after the first grant, although the release is about to reach the
/// other nodes.
#[tokio::test(start_paused = true)]
async fn waiting_caller_collects_grants_of_all_nodes() {
    let nodes = Faulty::three();
    let (mutex, other) = (Mutex::new(nodes.clone(), "job"), Mutex::new(elsewhere(&nodes), "job"));
    let guard = mutex.lock().await.unwrap();
    let waiter = wait_for(other);
    settle().await;
    assert_eq!(handover_time(guard, waiter).await, Duration::ZERO);
    let asked = nodes.each_ref().map(|node| node.asked().acquire);
    assert_eq!(asked, [2; 3], "one attempt per caller");
}

/// Fails if a waiting caller ignores late answers: it would not know where it is queued.
#[tokio::test(start_paused = true)]
async fn waiting_caller_is_queued_on_slow_nodes() {
    for count in [2, 3, 4, 5] {
        let nodes: Vec<_> = (0..count).map(|_| Faulty::new()).collect();
        let replicas: Vec<_> = nodes.iter().map(Faulty::replica).collect();
        let (mutex, other) = (Mutex::new(nodes.clone(), "job"), Mutex::new(replicas, "job"));
        let guard = mutex.lock().await.unwrap();
        settle().await;
        (1..).zip(&nodes).for_each(|(late, node)| node.set(Mode::Late(late * 2 * MS)));
        let waiter = wait_for(other);
        tokio::time::sleep(15 * MS).await;
        nodes.iter().for_each(|node| node.set(Mode::Up));
        assert_eq!(handover_time(guard, waiter).await, Duration::ZERO, "{count} nodes");
        assert!(nodes.iter().all(|node| node.asked().acquire == 2), "{count} nodes");
    }
}

/// Fails if requests without an answer are dropped with the result.
#[tokio::test(start_paused = true)]
async fn slow_node_still_executes_requests() {
    let nodes = Faulty::three();
    nodes[2].set(Mode::AsksBack(5 * MS));
    let (mutex, third) = (Mutex::new(nodes.clone(), "job"), Mutex::new(nodes[2].clone(), "job"));
    let guard = mutex.lock().await.unwrap();
    tokio::time::sleep(10 * MS).await;
    assert_eq!(third.info().await.unwrap().unwrap().expires_in, TTL - 10 * MS);
    guard.extend().await.unwrap();
    tokio::time::sleep(5 * MS).await;
    assert_eq!(third.info().await.unwrap().unwrap().expires_in, TTL - 5 * MS);
    guard.fence().await.unwrap();
    guard.unlock().await.unwrap();
    tokio::time::sleep(10 * MS).await;
    assert!(!third.is_locked().await.unwrap());
}

/// Runs contenders whose requests to each node take these times, in milliseconds. Each of them also has a node in the mode
/// `broken`. Returns the time until all contenders have held the lock in every round.
async fn contend<const N: usize>(times: [[u32; N]; N], broken: Option<Mode>, rounds: usize) -> Duration {
    let stores = [(); N].map(|()| Memory::new());
    let mut contenders = JoinSet::new();
    for times in times {
        let modes = times.map(|time| Mode::Late(time * MS));
        let nodes = stores.iter().map(|memory| Faulty::on(memory.replica())).chain(broken.map(|_| Faulty::new()));
        let nodes: Vec<_> = nodes.collect();
        nodes.iter().zip(modes.into_iter().chain(broken)).for_each(|(node, mode)| node.set(mode));
        let mutex = Mutex::new(nodes, "job");
        contenders.spawn(async move {
            for _ in 0..rounds {
                let guard = mutex.lock().await.unwrap();
                tokio::time::sleep(MS).await;
                guard.unlock().await.unwrap();
            }
        });
    }
    let (done, took) = timed(tokio::time::timeout(Duration::from_secs(60), contenders.join_all())).await;
    assert!(done.is_ok(), "{times:?} {broken:?}");
    took
}

/// Contenders, each closest to another node, may acquire one node each, release it, and be granted another one, without
/// end. Fails if nothing breaks this cycle.
#[tokio::test(start_paused = true)]
async fn contenders_with_a_node_each_make_progress() {
    for broken in [None, Some(Mode::Failing)] {
        let took = contend([[1, 3], [3, 1]], broken, 1).await;
        assert!(took < Duration::from_secs(5), "{took:?} {broken:?}");
    }
    contend([[1, 3], [3, 1]], Some(Mode::Hung), 1).await;
    contend([[1, 3, 5], [3, 5, 1], [5, 1, 3]], None, 50).await;
}

#[tokio::test(start_paused = true)]
async fn fence_grows_on_several_nodes() {
    // The clock of this node is a second ahead, so its fences are the greatest.
    let ahead = Faulty::new();
    tokio::time::advance(Duration::from_secs(1)).await;
    let nodes = [ahead, Faulty::new(), Faulty::new()];
    let mutex = Mutex::new(nodes.clone(), "job");
    nodes[2].set(Mode::Failing);
    let guard = mutex.lock().await.unwrap();
    let first = guard.fence().await.unwrap();
    guard.unlock().await.unwrap();
    // The next holder does not reach that node.
    nodes[0].set(Mode::Failing);
    nodes[2].set(Mode::Up);
    let guard = mutex.lock().await.unwrap();
    let second = guard.fence().await.unwrap();
    assert!(second > first, "{first:?} then {second:?}");
    guard.unlock().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn info_needs_a_majority() {
    let nodes = Faulty::three();
    let mutex = Mutex::new(nodes.clone(), "job");
    let guard = mutex.lock().await.unwrap();
    settle().await;
    assert_eq!(mutex.info().await.unwrap().unwrap().nodes, [0, 1], "two nodes are enough");
    nodes[0].set(Mode::Failing);
    assert_eq!(mutex.info().await.unwrap().unwrap().nodes, [1, 2]);
    nodes[1].set(Mode::Failing);
    assert!(matches!(mutex.info().await, Err(LockError::Quorum(_))));
    nodes[0].set(Mode::Up);
    guard.unlock().await.unwrap();
    // The failing node may hold the lock, but it is no majority.
    assert!(!mutex.is_locked().await.unwrap());
}

/// Fails if a free lock is reported as an error although the remaining nodes cannot be a quorum.
#[tokio::test(start_paused = true)]
async fn info_needs_only_half_of_nodes_if_lock_is_free() {
    for count in 1..=7 {
        let nodes: Vec<_> = (0..count).map(|_| Faulty::new()).collect();
        let mutex = Mutex::new(nodes.clone(), "job");
        assert!(!mutex.is_locked().await.unwrap(), "{count}");
        // With one node less, the others could be holding the lock.
        let quorum = count / 2 + 1;
        for down in 0..=count {
            nodes[..down].iter().for_each(|node| node.set(Mode::Failing));
            let known = matches!(mutex.info().await, Ok(None));
            assert_eq!(known, down < quorum, "{down} of {count}");
        }
    }
}
