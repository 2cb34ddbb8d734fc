//! Work that borrows from its caller.

use std::{cell::Cell, time::Duration};

use fakes::{Database, job::answers};
use support::{MS, log::Log};
use tokio::{
    spawn,
    time::{Instant, sleep, timeout},
};
use tower_singleflight::{
    Group, Mode, RecentWrite,
    backend::{Memory, Redis},
};
use tracing::{Instrument, Span, info_span};

use super::{
    Down, HOUR, Loaded,
    Method::{Borrowed, Run},
    QUICK, SECOND, failure, fleet, query,
};
use crate::rig::{APP, Endpoint, MOMENT, Server, takes};

tokio::task_local! {
    static TENANT: usize;
}

/// Fails if the work needs `'static` or `Send`, leaves its caller's task or span, or is shared in another mode than "on".
#[tokio::test(start_paused = true)]
async fn work_stays_with_its_caller_in_every_mode() {
    let _log = Log::install();
    for (mode, executions) in [(Mode::On, 1), (Mode::Shadow, 2), (Mode::Off, 2)] {
        let group = Group::new(Memory::new(), "rows").ttl(HOUR).mode(mode);
        let runs = Cell::new(0);
        assert_eq!(group.run_borrowed(7, || async { Err(&runs) }).await, Err(&runs));

        for _ in 0..2 {
            let span = info_span!("request");
            let work = || async {
                sleep(QUICK).await;
                runs.set(runs.get() + 1);
                assert_eq!(Span::current(), span);
                Loaded::Ok(TENANT.get())
            };
            assert_eq!(TENANT.scope(3, group.run_borrowed(7, work)).instrument(span.clone()).await, Ok(3));
        }
        assert_eq!(runs.get(), executions, "{mode:?}");
    }
}

/// Fails if the two methods have separate flights, or if an outage ends the coalescing within a replica.
#[tokio::test(start_paused = true)]
async fn flights_are_shared_with_run() {
    for methods in [[Borrowed, Run], [Run, Borrowed]] {
        let server = Server::start();
        let groups = fleet(&server, |group| group).await;
        let database = Database::default();
        let burst = || {
            answers(
                (0..12)
                    .map(|n| spawn(methods[n / 6].call(&groups[n % 3], query(&database, SECOND))))
                    .collect::<Vec<_>>(),
            )
        };

        assert_eq!(burst().await, [Ok(0); 12]);
        assert_eq!(database.queries(), 1);
        server.kill();
        assert_eq!(burst().await, [Ok(0); 12]);
        assert_eq!(database.queries(), 1 + 3);
    }
}

/// Fails if a departure counts as a failure, delays the others, or passes the work to a caller that has less time left.
#[tokio::test(start_paused = true)]
async fn newest_waiter_takes_over_when_the_leader_leaves() {
    for replica in [0, 1] {
        let server = Server::start();
        let groups = fleet(&server, |group| group).await;
        let log = Log::install();
        let database = Database::default();
        let mut calls = Vec::new();
        for id in 0..20 {
            let database = database.clone();
            let work = async move { Ok(database.connect(id).await.read(2 * SECOND).await) };
            calls.push(spawn(Borrowed.call(&groups[if id == 0 { 0 } else { replica }], work)));
            sleep(QUICK).await;
        }

        calls.remove(0).abort();
        assert_eq!(takes(..2 * SECOND + MOMENT, answers(calls)).await, [Ok(0); 19]);
        assert_eq!(database.started(), [0, 19]);
        log.assert(&[]);
    }
}

/// Fails if callers wait for a third leader elsewhere, or if they all run their own work.
#[tokio::test(start_paused = true)]
async fn each_replica_runs_the_work_once_after_two_departures() {
    let server = Server::start();
    let groups = fleet(&server, |group| group).await;
    let database = Database::default();
    let call =
        |n: usize, patience| spawn(timeout(patience, Borrowed.call(&groups[n % 3], query(&database, 5 * SECOND))));

    call(0, SECOND);
    sleep(QUICK).await;
    let patient: Vec<_> = (0..30).map(|n| call(n, HOUR)).collect();
    sleep(QUICK).await;
    (0..3).for_each(|n| drop(call(n, 2 * SECOND)));

    assert!(takes(..7 * SECOND + QUICK, answers(patient)).await.iter().all(|answer| *answer == Ok(Ok(0))));
    assert_eq!(database.queries(), 2 + 3);
}

/// Fails if each successor times out because it has waited for the one before, although the work fits into a whole timeout.
#[tokio::test(start_paused = true)]
async fn chain_of_late_successors_ends() {
    for (replicas, gap, work) in [(1, 300, 800), (3, 300, 800), (1, 510, 520), (3, 510, 520), (2, 500, 700)] {
        let server = Server::start();
        let groups = fleet(&server, |group| group.ttl(HOUR)).await;
        let database = Database::default();
        let mut calls = Vec::new();
        for n in 0..40 {
            let (patience, work) = if n == 0 { ((2 * gap - 20) * MS, HOUR) } else { (SECOND, work * MS) };
            calls.push(spawn(timeout(patience, Borrowed.call(&groups[n % replicas], query(&database, work)))));
            sleep(gap * MS).await;
        }

        let lost = answers(calls).await.iter().filter(|answer| answer.is_err()).count();
        println!("{lost} callers are lost on {replicas} replicas");
        assert!(lost <= 4 + replicas, "a call every {gap} ms");
    }
}

/// Fails if a stale refresh is skipped, delays other callers, returns its error, or is followed by the older value.
#[tokio::test(start_paused = true)]
async fn one_caller_refreshes_in_the_foreground() {
    for fails in [false, true] {
        let server = Server::start();
        let [group, other, _] = fleet(&server, |group| group.stale_while_revalidate(HOUR)).await;
        let database = Database::default();
        Borrowed.call(&group, query(&database, 3 * SECOND)).await.unwrap();
        database.write(Duration::ZERO);
        sleep(11 * SECOND).await;
        let hit = |group| takes(..MOMENT, Borrowed.call(group, query(&database, HOUR)));

        let work = || async { query(&database, SECOND).await.and_then(|row| if fails { Err(Down) } else { Ok(row) }) };
        let refresher =
            async { [takes(SECOND..SECOND + MOMENT, group.run_borrowed(7, work)).await, hit(&group).await] };
        let others = async {
            sleep(QUICK).await;
            [hit(&group).await, hit(&other).await]
        };
        assert_eq!(tokio::join!(refresher, others), ([Ok(usize::from(!fails)); 2], [Ok(0); 2]));
        assert_eq!(database.queries(), 2);
    }
}

/// Fails if borrowed work runs while the value is fresh, after a plain read or within a flight, or if its error is replaced afterwards.
#[tokio::test(start_paused = true)]
async fn work_never_refreshes_early() {
    let server = Server::start();
    let [first, ..] = fleet(&server, |group| group).await;
    let database = Database::default();
    Borrowed.call(&first, query(&database, 3 * SECOND)).await.unwrap();

    for _ in 0..19 {
        sleep(SECOND / 2).await;
        // The first hit on a replica goes through a flight.
        let new = Group::new(server.connect().await, "rows").ttl(10 * SECOND);
        let hits = [&first, &new, &new].map(|group| spawn(Borrowed.call(group, failure(&database))));
        assert_eq!(answers(hits).await, [Ok(0); 3]);
    }
    assert_eq!(database.queries(), 1);

    sleep(SECOND).await;
    assert_eq!(Borrowed.call(&first, failure(&database)).await, Err(Down));
}

/// Fails if a group with only a TTL hides an error behind the value of faster work, or behind the stale window of another replica.
#[tokio::test(start_paused = true)]
async fn error_reaches_its_caller_although_a_value_is_at_hand() {
    let server = Server::start();
    let [group, other, _] = fleet(&server, |group| group).await;
    let database = Database::default();
    let hung = query(&database, 100 * SECOND);
    let outrun = spawn(Borrowed.call(&group, async { hung.await.and(Err(Down)) }));
    sleep(QUICK).await;
    assert_eq!(takes(..70 * SECOND, Borrowed.call(&group, query(&database, QUICK))).await, Ok(0));
    assert_eq!(outrun.await.unwrap(), Err(Down));

    other.stale_while_revalidate(HOUR).put(7, &1).await.unwrap();
    sleep(11 * SECOND).await;
    assert_eq!(Borrowed.call(&group, failure(&database)).await, Err(Down));
}

/// Fails if a stale copy in the outage cache is never refreshed.
#[tokio::test(start_paused = true)]
async fn outage_copy_is_refreshed_in_the_foreground() {
    let server = Server::start();
    let redis = server.connect_with(Redis::builder(APP).outage_cache(HOUR, 1 << 20)).await;
    let group = Group::new(redis, "rows").ttl(SECOND).stale_while_revalidate(HOUR);
    let database = Database::default();
    server.kill();

    for version in 0..3 {
        for _ in 0..2 {
            assert_eq!(Borrowed.call(&group, query(&database, QUICK)).await, Ok(version));
        }
        assert_eq!(database.queries(), database.write(Duration::ZERO));
        sleep(2 * SECOND).await;
    }
}

/// Fails if a query on a lent connection is dropped halfway, because other work was faster or a refresh took too long.
#[tokio::test(start_paused = true)]
async fn work_is_never_dropped_while_its_caller_waits() {
    let server = Server::start();
    let [group, ..] = fleet(&server, |group| group.hedge(true).stale_while_revalidate(HOUR)).await;
    let database = Database::default();
    let slow = || {
        let call = Borrowed.call(&group, query(&database, 200 * SECOND));
        let start = Instant::now();
        spawn(async move { (call.await, start.elapsed().as_secs()) })
    };

    let outrun = slow();
    sleep(QUICK).await;
    timeout(SECOND, Borrowed.call(&group, query(&database, QUICK))).await.unwrap_err();
    assert_eq!(takes(..SECOND, Borrowed.call(&group, query(&database, QUICK))).await, Ok(0));
    assert_eq!(outrun.await.unwrap(), (Ok(0), 200));

    database.write(Duration::ZERO);
    assert_eq!(slow().await.unwrap(), (Ok(1), 200));
}

/// Fails if borrowed work takes no permit, or if a caller with a stale value waits in a long queue.
#[tokio::test(start_paused = true)]
async fn work_waits_for_its_permit() {
    let group = Group::new(Memory::new(), "rows").ttl(SECOND).stale_while_revalidate(HOUR).max_executions(1);
    let database = Database::default();
    group.put(7, &9).await.unwrap();
    sleep(2 * SECOND).await;

    let miss = |id: u32| Box::pin(group.run_borrowed(id, || query(&database, 5 * SECOND)));
    let stale = takes(..=SECOND + MOMENT, miss(7));
    assert_eq!(tokio::join!(biased; miss(1), miss(2), stale), (Ok(0), Ok(0), Ok(9)));
    assert_eq!((database.queries(), database.peak()), (2, 1));
}

/// Fails if nested work waits for its own key or its own permit, or does not learn of a recent write.
#[tokio::test(start_paused = true)]
async fn nested_calls_do_not_wait_for_their_caller() {
    let server = Server::start();
    let [group, ..] = fleet(&server, |group| group.max_executions(1).stale_while_revalidate(HOUR).settle(SECOND)).await;
    group.put("stale", &0).await.unwrap();
    sleep(11 * SECOND).await;
    group.invalidate("outer").await.unwrap();

    let inner =
        |key| Box::pin(group.run_borrowed(key, || async { Loaded::Ok(RecentWrite::current().is_some().into()) }));
    let work = || async { Loaded::Ok(inner("outer").await? + inner("missing").await? + inner("stale").await?) };
    assert_eq!(takes(..SECOND / 2, group.run_borrowed("outer", work)).await, Ok(3));
}

/// Fails if panics count as departures, so that each caller would wait for all others, or if an error reaches another caller.
#[tokio::test(start_paused = true)]
async fn failing_work_releases_the_waiters_after_a_few_rounds() {
    for panics in [false, true] {
        let group = Group::new(Memory::new(), "rows");
        let database = Database::default();
        let call = |_| {
            let failure = failure(&database);
            spawn(Borrowed.call(&group, async move { failure.await.inspect_err(|_| assert!(!panics, "injected")) }))
        };
        let calls: Vec<_> = (0..20).map(call).collect();

        takes(..5 * QUICK, async {
            for call in calls {
                assert_eq!(call.await.ok(), (!panics).then_some(Err(Down)));
            }
        })
        .await;
        assert_eq!(database.queries(), 20);
    }
}

mod long {
    use super::*;

    /// Fails if each caller starts a query just before its timeout, if that stays silent, or if a patient caller never has its turn.
    #[tokio::test(start_paused = true)]
    async fn steady_timeouts_cause_no_stampede() {
        for (replicas, spread, is_down) in [(1, 0, false), (3, 0, false), (3, 30, false), (3, 0, true)] {
            let server = Server::start();
            let groups = fleet(&server, |group| group).await;
            let log = Log::install();
            let database = Database::default();
            if is_down {
                server.kill();
            }
            let arrivals = async || {
                for n in 0..1000 {
                    let patience = SECOND + MS * spread * (n * 7 % 17);
                    spawn(timeout(
                        patience,
                        Borrowed.call(&groups[n as usize % replicas], query(&database, 2 * SECOND)),
                    ));
                    sleep(20 * MS).await;
                }
            };

            arrivals().await;
            println!("{} queries for 1000 calls in 20 s on {replicas} replicas", database.queries());
            assert!(database.queries() <= 2 * 20 * replicas);
            assert!(log.take().iter().any(|line| line.contains("use `run`")));

            let patient = takes(..8 * SECOND, Borrowed.call(&groups[0], query(&database, 2 * SECOND)));
            assert_eq!(tokio::join!(patient, arrivals()).0, Ok(0));
        }
    }
}
