//! Waiting callers receive the lock in FIFO order, without polling.

use std::{future::poll_fn, mem::forget, task::Poll};

use tokio::{sync::mpsc, task::JoinSet, time::timeout};

use super::*;
use crate::backend::lock::{AcquireReply, AcquireRequest, LockBackend};

#[tokio::test(start_paused = true)]
async fn release_passes_lock_without_polling() {
    let node = Faulty::new();
    let (here, there) = (Mutex::new(node.clone(), "job"), Mutex::new(node.replica(), "job"));
    let guard = here.lock().await.unwrap();
    let waiter = wait_for(there);
    // The lease is renewed, so it outlives the time that the waiting caller received.
    tokio::time::sleep(TTL / 2).await;
    let released = Instant::now();
    guard.unlock().await.unwrap();
    let (guard, held) = waiter.await.unwrap();
    assert_eq!(held - released, Duration::ZERO);
    // More than an eighth of the validity time had passed, so it made another attempt.
    assert_eq!((node.asked().acquire, guard.valid_until() - held), (3, SURE));
    // After a short wait, the grant is enough. The lease counts from the request.
    let asked = Instant::now();
    let waiter = wait_for(here.clone());
    tokio::time::sleep(100 * MS).await;
    guard.unlock().await.unwrap();
    let (guard, held) = waiter.await.unwrap();
    assert_eq!((held - asked, guard.valid_until() - asked, node.asked().acquire), (100 * MS, SURE, 4));
    assert!(guard.fence().await.is_ok());
    guard.unlock().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn lock_of_dead_holder_is_free_after_its_lease() {
    let node = Faulty::new();
    let (here, there) = (Mutex::new(node.clone(), "job"), Mutex::new(node.replica(), "job"));
    forget(here.auto_renew(false).lock().await.unwrap());
    tokio::time::sleep(TTL / 4).await;
    let (guard, took) = timed(there.lock()).await;
    assert!(guard.is_ok() && took >= TTL * 3 / 4 && took <= TTL * 3 / 4 + 52 * MS, "{took:?}");
    assert_eq!(node.asked().acquire, 3);
}

#[tokio::test(start_paused = true)]
async fn lost_message_delays_until_lease_ends() {
    let node = Faulty::new();
    let (here, there) = (Mutex::new(node.clone(), "job"), Mutex::new(node.replica(), "job"));
    let guard = here.lock().await.unwrap();
    node.drop_messages();
    let waiter = wait_for(there);
    settle().await;
    let took = handover_time(guard, waiter).await;
    assert!(took >= TTL && took <= TTL + 52 * MS, "{took:?}");
}

/// Fails if a process that releases the lock can acquire it again before the waiting ones.
#[tokio::test(start_paused = true)]
async fn processes_take_turns_in_fifo_order() {
    let memory = Memory::new();
    let (sender, mut receiver) = mpsc::unbounded_channel();
    let mut contenders = JoinSet::new();
    for number in 0..4 {
        let (mutex, sender) = (Mutex::new(memory.replica(), "job"), sender.clone());
        contenders.spawn(async move {
            for _ in 0..25 {
                let guard = mutex.lock().await.unwrap();
                sender.send(number).unwrap();
                tokio::time::sleep(MS).await;
                guard.unlock().await.unwrap();
            }
        });
    }
    drop(sender);
    let (_, took) = timed(contenders.join_all()).await;
    let mut order = Vec::new();
    while let Some(number) = receiver.recv().await {
        order.push(number);
    }
    assert_eq!(order.len(), 100);
    for (round, turns) in order.chunks(4).enumerate() {
        let mut sorted = turns.to_vec();
        sorted.sort_unstable();
        assert_eq!(sorted, [0, 1, 2, 3], "round {round}: {turns:?}");
    }
    assert!(took <= 102 * MS, "a handover takes no time: {took:?}");
}

/// Fails if several callers of one process ask the nodes at the same time.
#[tokio::test(start_paused = true)]
async fn callers_of_one_process_ask_one_after_another() {
    let node = Faulty::new();
    let mutex = Mutex::new(node.clone(), "job");
    let guard = mutex.lock().await.unwrap();
    let mut waiters = JoinSet::new();
    for _ in 0..100 {
        let mutex = mutex.clone();
        waiters.spawn(async move { mutex.lock().await.unwrap().unlock().await });
    }
    settle().await;
    assert_eq!(node.asked().acquire, 1, "no node is asked while a caller of the same process holds the lock");
    let Err(LockError::Taken(taken)) = mutex.try_lock().await else { panic!("the local queue is not empty") };
    assert_eq!((taken.expires_in, node.asked().acquire), (None, 1), "no node was asked");
    guard.unlock().await.unwrap();
    waiters.join_all().await;
    assert_eq!(node.asked().acquire, 101, "one request per caller");
}

/// Fails if the process of a leaked guard waits longer than its lease.
#[tokio::test(start_paused = true)]
async fn leaked_guard_blocks_process_only_for_its_lease() {
    let mutex = Mutex::new(Memory::new(), "job").auto_renew(false);
    forget(mutex.lock().await.unwrap());
    let (guard, took) = timed(mutex.lock()).await;
    assert!(guard.is_ok() && took >= TTL && took <= TTL + 52 * MS, "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn cancelled_waiter_passes_lock_on() {
    let node = Faulty::new();
    let [first, second, third] = [0, 1, 2].map(|_| Mutex::new(node.replica(), "job"));
    let guard = first.lock().await.unwrap();
    let leaver = tokio::spawn(async move { second.lock().await });
    settle().await;
    let stayer = wait_for(third);
    settle().await;
    // The lock may be granted to the caller that is cancelled at this moment.
    let released = Instant::now();
    let unlock = guard.unlock();
    leaver.abort();
    unlock.await.unwrap();
    let (_guard, held) = stayer.await.unwrap();
    assert_eq!(held - released, Duration::ZERO);
}

/// Fails if the lock is granted to a process that has ended.
#[tokio::test(start_paused = true)]
async fn release_skips_dead_waiter() {
    let node = Faulty::new();
    let holder = Mutex::new(node.replica(), "job");
    let guard = holder.lock().await.unwrap();
    // The request of a process that has ended.
    let ask =
        AcquireRequest { token: "dead".into(), seq: 1, ttl: TTL, ticket: Some(1), single_node: true, metadata: None };
    let answer = node.memory.replica().acquire(&holder.config.key, ask).await.unwrap();
    assert!(matches!(answer, AcquireReply::Taken { .. }));
    let waiter = wait_for(Mutex::new(node.replica(), "job"));
    settle().await;
    assert_eq!(handover_time(guard, waiter).await, Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn time_limits_apply_and_report_holder() {
    let mutex = Arc::new(Mutex::new(Memory::new(), "job").metadata("worker 7"));
    let _guard = mutex.lock().await.unwrap();
    let (outcome, took) = timed(mutex.lock_timeout(300 * MS)).await;
    let Err(LockError::TimedOut { waited, last: Some(last) }) = outcome else { panic!("{outcome:?}") };
    assert_eq!((waited, took), (300 * MS, 300 * MS));
    assert!(matches!(*last, LockError::Taken(taken) if taken.holder.as_deref() == Some("worker 7")));

    let limited = Mutex::clone(&mutex).wait_timeout(200 * MS);
    let (outcome, took) = timed(limited.lock()).await;
    assert!(matches!(outcome, Err(LockError::TimedOut { .. })) && took == 200 * MS);
    let outcome = Mutex::clone(&mutex).max_attempts(1).lock().await;
    assert!(is_taken(outcome));
}

/// Fails if a caller that reached no node reports a holder.
#[tokio::test(start_paused = true)]
async fn timeout_without_answers_reports_no_holder() {
    let outcome = Mutex::new(Faulty::with(Mode::Hung), "job").lock_timeout(500 * MS).await;
    let Err(LockError::TimedOut { last, .. }) = outcome else { panic!("{outcome:?}") };
    assert!(!matches!(last.as_deref(), Some(LockError::Taken(_))), "{last:?}");
}

/// Two mutexes of one process with a different order of nodes have separate local queues. Fails if a grant to one of
/// them costs the other one an attempt.
#[tokio::test(start_paused = true)]
async fn grant_to_another_caller_costs_no_attempt() {
    let nodes = Faulty::three();
    let elsewhere = Mutex::new(elsewhere(&nodes), "job");
    let [a, b, c] = nodes.clone();
    let (one, other) =
        (Mutex::new([a.clone(), b.clone(), c.clone()], "job"), Mutex::new([b, a, c], "job").max_attempts(3));
    let guard = elsewhere.lock().await.unwrap();
    let first = tokio::spawn(async move {
        let guard = one.lock().await.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        guard.unlock().await.unwrap();
    });
    settle().await;
    let second = tokio::spawn(async move { other.lock().await });
    settle().await;
    guard.unlock().await.unwrap();
    first.await.unwrap();
    let outcome = second.await.unwrap();
    assert!(outcome.is_ok(), "{outcome:?}");
}

/// Fails if a grant to an earlier attempt counts for one that was not sent. Two processes would hold the lock.
#[tokio::test(start_paused = true)]
async fn late_grant_is_given_back_if_next_attempt_is_not_sent() {
    for down in [vec![0], vec![0, 1], vec![0, 1, 2]] {
        let nodes = if down.len() == 1 { vec![Faulty::new()] } else { Faulty::three().to_vec() };
        let mutex =
            || Mutex::new(nodes.iter().map(Faulty::replica).collect::<Vec<_>>(), "job").retry(Retry::fixed(TTL / 20));
        let guard = mutex().lock().await.unwrap();
        let waiting = mutex();
        let mut waiting = Box::pin(waiting.lock());
        // Polls it until it waits for a grant. Then the process is paused.
        for _ in 0..50 {
            assert!(poll_fn(|cx| Poll::Ready(waiting.as_mut().poll(cx).is_pending())).await);
            tokio::task::yield_now().await;
        }
        guard.unlock().await.unwrap();
        tokio::time::advance(TTL / 4).await;
        down.iter().for_each(|&node| nodes[node].set(Mode::Failing));
        let early = timeout(TTL / 4, &mut waiting).await;
        assert!(early.is_err(), "{early:?} {down:?}");
        nodes.iter().for_each(|node| node.set(Mode::Up));
        let guard = waiting.await.unwrap();
        assert!(guard.fence().await.is_ok(), "the nodes hold the lock: {down:?}");
    }
}
