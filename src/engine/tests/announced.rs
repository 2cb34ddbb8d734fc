//! Work that answers its caller before its end.

use super::*;
use crate::{
    engine::{answer::Arrival, table::Table, waiter::Joining},
    monitor::Monitor,
};

/// Fails if a caller misses the announcement, or if the work is detached before the last of them has left.
#[tokio::test(start_paused = true)]
async fn announced_work_continues_until_last_caller_leaves() {
    let engine = engine(Memory::new());
    let key = Key::builder("test").finish();
    let announcement = Announcement::new("partial", &[], &Window::default());
    let held = Arc::downgrade(&announcement.value);
    let first = Arc::new(std::sync::Mutex::new(Some(announcement)));
    let call = || {
        let first = Arc::clone(&first);
        let work: Work<u64> = Box::new(move |start| {
            Box::pin(async move {
                (start.announce)(first.lock().unwrap().take());
                sleep(Duration::from_secs(1)).await;
                WorkResult::ForWaiters(7)
            })
        });
        let engine = engine.clone();
        let key = key.clone();
        tokio::spawn(async move { engine.coalesce(key, work, &Call::default()).await })
    };
    let (answer, own) = call().await.unwrap();
    assert!(matches!(answer, Answer::Running(None)));
    let mut waiters = vec![own];
    for _ in 0..2 {
        let (answer, waiter) = call().await.unwrap();
        let Answer::Announced(announcement, _) = answer else { panic!("the announcement is for all callers") };
        assert_eq!(announcement.value.downcast_ref(), Some(&"partial"));
        waiters.push(waiter);
    }
    let detached = || engine.table.detached.used();
    for waiter in waiters {
        settle().await;
        assert_eq!(detached(), 0);
        drop(waiter);
    }
    settle().await;
    assert_eq!(detached(), 1);
    // This caller keeps its handle after the work has ended.
    let (_, late) = call().await.unwrap();
    sleep(Duration::from_secs(1)).await;
    assert!(held.upgrade().is_none() && engine.table.len() == 0);
    drop(late);
}

/// Fails if the end of an announcement removes it before a pending answer is sent.
#[tokio::test(start_paused = true)]
async fn announcement_reaches_caller_that_joined_before_its_end() {
    // Without a store, a caller needs no confirmation, and its answer is pending as soon as it joins.
    let engine = engine(unavailable());
    let (sender, mut announces) = tokio::sync::mpsc::unbounded_channel();
    let call = || {
        let sender = sender.clone();
        let work: Work<u64> = Box::new(move |start| {
            Box::pin(async move {
                (start.announce)(Some(Announcement::new("partial", &[], &Window::default())));
                drop(sender.send(start.announce));
                pending().await
            })
        });
        let engine = engine.clone();
        async move { engine.coalesce(Key::builder("test").finish(), work, &Call::default()).await }
    };
    let (_, _own) = call().await;
    let announce = announces.recv().await.unwrap();
    let mut follower = pin!(call());
    // The driver has not run yet.
    start(&mut follower).await;
    announce(None);
    assert!(matches!(follower.await.0, Answer::Announced(..)));
}

/// Fails if cancelled work can still announce something.
#[test]
fn announcement_of_cancelled_work_is_ignored() {
    let engine = engine(Memory::new());
    let table = Table::<u64>::default();
    let work: Work<u64> = Box::new(|_| Box::pin(pending()));
    let joining = Joining {
        arrival: Arrival { stamp: engine.ledger.stamp(), is_complete: false },
        rejoins: false,
        nested: std::sync::Weak::new(),
    };
    let call = Call::default();
    let caller = engine.waiter(work, &call, None, joining);
    let joined = table.join(Key::builder("test").finish(), &Monitor::new("test"), caller, &call, Duration::ZERO);
    let Ok((waiter, _)) = joined else { panic!() };
    let announce = waiter.flight.announce(7, Arc::default());
    announce(Some(Announcement::new("cancelled", &[], &Window::default())));
    assert!(waiter.flight.state().announced.is_none());
}
