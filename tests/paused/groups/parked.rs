//! Callers that are alive, but that nothing polls for a while.

use std::{pin::pin, thread, time::Duration};

use fakes::Database;
use futures_util::{StreamExt, future::join_all, stream};
use support::{MS, log::Log};
use tokio::{
    spawn,
    sync::oneshot,
    task::yield_now,
    time::{sleep, timeout},
};
use tower_singleflight::{Group, backend::Memory};

use super::{
    Down, HOUR, Loaded,
    Method::{Borrowed, Run},
    QUICK, SECOND, failure, fleet, query,
};
use crate::rig::{Endpoint, MOMENT, Server, takes};

/// Three looks, and the part of one that had passed when the work was woken.
const NOTICED: Duration = SECOND.saturating_add(MOMENT);

async fn after(time: Duration, value: usize) -> Loaded {
    sleep(time).await;
    Ok(value)
}

/// Polls a call for this time, and then no longer.
async fn park_after(time: Duration, call: impl Future + Unpin) {
    assert!(timeout(time, call).await.is_err(), "the call has ended too early");
}

/// Fails if a parked leader blocks its key on any replica, loses its own result, or stores it over a newer one.
#[tokio::test(start_paused = true)]
async fn parked_leader_gives_up_its_key() {
    // With zero, it is parked before its work has started.
    for (polled, replica) in [(QUICK / 2, 0), (QUICK / 2, 1), (Duration::ZERO, 0), (Duration::ZERO, 1)] {
        let server = Server::start();
        let groups = fleet(&server, |group| group).await;
        let log = Log::install();
        let mut parked = Borrowed.call(&groups[0], after(QUICK, 1));
        park_after(polled, &mut parked).await;
        sleep(MOMENT).await;

        assert_eq!(takes(SECOND / 2..NOTICED, Borrowed.call(&groups[replica], after(QUICK, 2))).await, Ok(2));
        assert_eq!(parked.await, Ok(1));
        sleep(MOMENT).await;
        assert_eq!(Run.call(&groups[2], after(QUICK, 3)).await, Ok(2));
        log.assert(&[&["\"rows\"", "was not polled", "use `run`"]]);
    }
}

/// Fails if the result of a parked leader is stored although nobody has replaced it. A write may have happened meanwhile.
#[tokio::test(start_paused = true)]
async fn resumed_leader_stores_nothing() {
    let group = Group::new(Memory::new(), "rows").ttl(HOUR);
    let mut parked = Borrowed.call(&group, after(QUICK, 1));
    park_after(QUICK / 2, &mut parked).await;
    sleep(NOTICED).await;

    assert_eq!(parked.await, Ok(1));
    sleep(MOMENT).await;
    assert_eq!(group.get(7).await.unwrap(), None);
}

/// Fails if a resumed leader loses its own error, or the expired value that replaces it.
#[tokio::test(start_paused = true)]
async fn resumed_leader_receives_its_error_or_the_expired_value() {
    for (window, expected) in [(Duration::ZERO, Err(Down)), (HOUR, Ok(9))] {
        let group = Group::new(Memory::new(), "rows").ttl(SECOND).stale_if_error(window);
        group.put(7, &9).await.unwrap();
        sleep(2 * SECOND).await;

        let mut parked = Borrowed.call(&group, failure(&Database::default()));
        park_after(QUICK / 2, &mut parked).await;
        sleep(NOTICED).await;
        assert_eq!(parked.await, expected);
    }
}

/// Fails if the pauses of a caller add up, or if work loses its key or its permit while it waits for its query, polled or not.
#[tokio::test(start_paused = true)]
async fn slow_query_and_short_pauses_keep_key_and_permit() {
    let group = Group::new(Memory::new(), "rows").ttl(HOUR).max_executions(1);
    let log = Log::install();
    let database = Database::default();
    let work = || async {
        let connection = database.connect(0).await;
        for _ in 0..10 {
            sleep(QUICK).await;
        }
        Loaded::Ok(connection.read(5 * SECOND).await)
    };
    let mut leader = pin!(group.run_borrowed(7, work));
    park_after(MS, &mut leader).await;
    let same_key = spawn(Borrowed.call(&group, query(&database, QUICK)));
    let other_key = spawn({
        let work = query(&database, QUICK);
        let group = group.clone();
        async move { group.run(8, || work).await }
    });

    for _ in 0..10 {
        sleep(SECOND / 2).await;
        park_after(MS, &mut leader).await;
    }
    sleep(4 * SECOND).await;
    assert_eq!([leader.await, same_key.await.unwrap(), other_key.await.unwrap()], [Ok(0); 3]);
    assert_eq!((database.queries(), database.peak()), (2, 1));
    assert!(log.take().iter().all(|line| !line.contains("was not polled")));
}

/// Fails if work counts as parked while it blocks its thread with a wake-up pending.
#[tokio::test(start_paused = true)]
async fn work_that_blocks_its_thread_keeps_its_key() {
    let group = Group::<usize>::new(Memory::new(), "rows").ttl(HOUR);
    let (started, has_started) = oneshot::channel();
    let (unblock, blocked) = std::sync::mpsc::channel();

    // The flight runs on the paused runtime of the test, and its leader on a thread of its own.
    let runtime = tokio::runtime::Handle::current();
    let leader = thread::spawn({
        let group = group.clone();
        move || {
            let work = || {
                let mut started = Some(started);
                std::future::poll_fn(move |cx| {
                    cx.waker().wake_by_ref();
                    started.take().unwrap().send(()).unwrap();
                    std::task::Poll::Ready(Loaded::Ok(blocked.recv().unwrap()))
                })
            };
            runtime.block_on(group.run_borrowed(7, work))
        }
    });
    // While a blocking task runs, the paused clock stands still.
    tokio::task::spawn_blocking(|| has_started.blocking_recv()).await.unwrap().unwrap();

    let mut follower = Borrowed.call(&group, after(QUICK, 2));
    park_after(10 * SECOND, &mut follower).await;
    unblock.send(1).unwrap();
    assert_eq!(tokio::task::spawn_blocking(|| leader.join()).await.unwrap().unwrap(), Ok(1));
    assert_eq!(follower.await, Ok(1));
}

/// Fails if the futures in `buffered` keep the permits that the body of the loop and other replicas need, or if a longer buffer stalls
/// them for longer.
#[tokio::test(start_paused = true)]
async fn buffered_loop_leaves_permits_to_others() {
    for buffer in [8, 100] {
        let server = Server::start();
        let [group, other, _] = fleet(&server, |group| group.max_executions(4)).await;
        let request = async {
            let mut rows =
                stream::iter(0..100).map(|id| group.run_borrowed(id, move || after(QUICK, id))).buffered(buffer);
            let mut sum = 0;
            while let Some(row) = rows.next().await {
                let id = row.unwrap() + 1000;
                sum += takes(..3 * SECOND, group.run_borrowed(id, || after(QUICK, id))).await.unwrap() - 1000;
            }
            sum
        };
        let others = join_all((0..20).map(async |n: u32| {
            sleep(n * SECOND / 2).await;
            takes(..3 * SECOND, other.run_borrowed(2000 + n, || after(QUICK, 0))).await
        }));

        let (sum, others) = tokio::join!(Box::pin(request), others);
        assert_eq!((sum, others), ((0..100).sum(), vec![Ok(0); 20]), "buffered({buffer})");
    }
}

/// Fails if the permit stays in a parked future that has asked for it again after a nested call.
#[tokio::test(start_paused = true)]
async fn parked_outer_work_does_not_keep_the_permit_that_it_waits_for() {
    let group = Group::new(Memory::new(), "rows").max_executions(1);
    let mut outer = pin!(group.run_borrowed("outer", || group.run("inner", || after(QUICK, 1))));
    let between = spawn({
        let group = group.clone();
        async move {
            sleep(QUICK / 2).await;
            group.run("between", || after(SECOND, 2)).await
        }
    });
    park_after(2 * QUICK, &mut outer).await;

    assert_eq!(between.await.unwrap(), Ok(2));
    assert_eq!(takes(..NOTICED + QUICK, group.run("later", || after(QUICK, 3))).await, Ok(3));
    assert_eq!(outer.await, Ok(1));
}

/// Fails if a caller that runs its work without a flight keeps its permit while it is parked.
#[tokio::test(start_paused = true)]
async fn parked_caller_without_a_flight_returns_its_permit() {
    for method in [Borrowed, Run] {
        let group = Group::new(Memory::new(), "rows").max_executions(2).max_waiters(1);
        let leader = spawn(Run.call(&group, after(20 * SECOND, 0)));
        yield_now().await;
        let follower = spawn(Run.call(&group, after(QUICK, 0)));
        sleep(MS).await;
        let mut overflow = method.call(&group, after(QUICK, 1));
        park_after(QUICK / 2, &mut overflow).await;

        assert_eq!(takes(..NOTICED + QUICK, group.run(8, || after(QUICK, 2))).await, Ok(2), "{method:?}");
        assert_eq!(overflow.await, Ok(1));
        leader.abort();
        follower.abort();
    }
}

/// Fails if outer work is cached for its whole TTL with what a resumed caller has read from a lagging database, or only briefly without a
/// recent write.
#[tokio::test(start_paused = true)]
async fn resumed_result_stays_provisional_for_outer_work() {
    for (pause, is_written) in [(Duration::ZERO, true), (NOTICED, true), (NOTICED, false)] {
        let server = Server::start();
        let redis = server.connect().await;
        let users = Group::new(redis.clone(), "users").ttl(HOUR).settle(10 * SECOND);
        let teams = Group::new(redis, "teams").ttl(HOUR);
        sleep(60 * SECOND).await;
        if is_written {
            users.invalidate(7).await.unwrap();
        }

        let build = || async {
            let mut user = Borrowed.call(&users, after(QUICK, 1));
            park_after(QUICK / 2, &mut user).await;
            sleep(pause).await;
            user.await
        };
        assert_eq!(teams.run_borrowed(1, build).await, Ok(1));
        sleep(60 * SECOND).await;
        let expected = if is_written { 2 } else { 1 };
        assert_eq!(teams.run_borrowed(1, || after(QUICK, 2)).await, Ok(expected), "after a pause of {pause:?}");
    }
}
