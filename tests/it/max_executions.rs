//! A limit of concurrent executions for all replicas.

use std::{
    collections::HashMap,
    convert::Infallible,
    future::pending,
    task::{Context, Waker},
    time::Duration,
};

use axum::{body::Body, response::IntoResponse};
use fakes::{Database, faulty_backend::FaultyBackend};
use http::StatusCode;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};
use tower_singleflight::{
    BypassReason, ExecutionLimit, Group, Limits, Outcome, Overload, SingleflightLayer,
    backend::Memory,
    group::{Source, StrictError, Uncoordinated},
};

use crate::http::support::{
    BodyEnd, Calls, app, call_number, fleet, get, get_with, is_stale, join_all, millis, outcome, request, secs, send,
    send_all, slow_body, spawn, text,
};

const REFUSE: Overload = Overload::Refuse { retry_after: secs(1) };

async fn query(database: Database, id: u32, time: Duration) -> Result<u32, Infallible> {
    database.connect(id).await.read(time).await;
    Ok(id)
}

/// Starts a call whose query takes a second.
fn call(database: &Database, group: &Group<u32>, id: u32) -> JoinHandle<Source> {
    let (database, group) = (database.clone(), group.clone());
    tokio::spawn(async move { group.run_with_source(id, move || query(database, id, secs(1))).await.unwrap().source })
}

/// Returns one group on each of `N` replicas.
fn groups<const N: usize>(limit: usize, set: impl Fn(Group<u32>) -> Group<u32>) -> [Group<u32>; N] {
    let memory = Memory::new();
    [(); N].map(|()| set(Group::new(memory.replica(), "test").ttl(secs(3600)).max_executions(limit)))
}

/// Takes a permit for this time.
async fn occupy(group: &Group<u32>, time: Duration) {
    let group = group.clone();
    tokio::spawn(async move { group.run("occupied", move || query(Database::default(), 0, time)).await });
    sleep(millis(1)).await;
}

fn uri(page: usize) -> String {
    format!("http://a.test/{page}")
}

/// Fails if followers take a permit, if a permit is idle while work waits, or if the queue counts towards `max_work` or the lease.
#[tokio::test(start_paused = true)]
async fn cold_keys_run_once_each_within_the_limit() {
    let (database, start) = (Database::default(), Instant::now());
    let groups = groups::<4>(10, |group| group.max_work(secs(2)));
    let calls = (0..400).flat_map(|id| [id, id + 1].map(|at| call(&database, &groups[at as usize % 4], id)));
    join_all(calls.collect()).await;

    assert_eq!((database.queries(), database.peak()), (400, 10));
    assert_eq!(start.elapsed().as_secs(), 40);
}

#[tokio::test(start_paused = true)]
async fn layers_and_groups_share_a_limit_by_its_name() {
    let (memory, calls, database) = (Memory::new(), Calls::default(), Database::default());
    let limit = || ExecutionLimit::named("database", 1);
    let pages = app(&SingleflightLayer::new(memory.clone(), "pages").max_executions(limit()), &calls, call_number);
    let users = Group::new(memory.replica(), "users").max_executions(limit());
    let other = Group::new(memory, "other").max_executions(1);

    occupy(&users, secs(10)).await;
    let (start, page) = (Instant::now(), spawn(&pages, get(&uri(1))));
    call(&database, &other, 1).await.unwrap();
    assert_eq!((start.elapsed().as_secs(), calls.count()), (1, 0));
    assert_eq!(text(page.await.unwrap()).await, "call 1");
}

/// Fails if a hit or a stale value waits, if a refresh goes before a later client, or if it is lost with its caller.
#[tokio::test(start_paused = true)]
async fn stored_values_do_not_queue_and_refreshes_yield() {
    let database = Database::default();
    let [one, other] = groups(1, |group| group.ttl(secs(10)).stale_while_revalidate(secs(100)));
    call(&database, &one, 1).await.unwrap();
    sleep(secs(10)).await;
    call(&database, &one, 2).await.unwrap();
    occupy(&other, secs(5)).await;

    let start = Instant::now();
    assert!(matches!(call(&database, &one, 2).await.unwrap(), Source::Hit { .. }));
    for group in [&one, &other, &one] {
        assert!(matches!(call(&database, group, 1).await.unwrap(), Source::Stale { .. }));
    }
    assert_eq!(start.elapsed(), Duration::ZERO);

    sleep(secs(1)).await;
    join_all(vec![call(&database, &other, 3), call(&database, &one, 4)]).await;
    sleep(secs(2)).await;
    assert_eq!(database.started()[4..], [1]);
    assert!(matches!(call(&database, &other, 1).await.unwrap(), Source::Hit { .. }));
}

/// Fails if callers wait behind all others for a refresh that is still queued when the stale value ends.
#[tokio::test(start_paused = true)]
async fn refresh_moves_up_when_its_stale_value_ends() {
    let database = Database::default();
    let [one, other] = groups(1, |group| group.ttl(secs(1)).stale_while_revalidate(secs(3)));
    call(&database, &one, 1).await.unwrap();
    sleep(secs(1)).await;
    occupy(&other, secs(5)).await;
    call(&database, &one, 1).await.unwrap();
    sleep(secs(1)).await;

    join_all((2..5).map(|id| call(&database, &other, id)).collect()).await;
    assert_eq!(database.started()[..2], [1, 1]);
}

#[tokio::test(start_paused = true)]
async fn queued_work_does_not_run_after_all_its_callers_have_left() {
    let database = Database::default();
    let [one, other] = groups(1, |group| group);
    occupy(&one, secs(5)).await;
    let leaving = [1, 2, 3].map(|id| call(&database, &one, id));
    sleep(millis(1)).await;
    let staying = vec![call(&database, &one, 2), call(&database, &other, 3)];
    sleep(millis(1)).await;

    leaving.iter().for_each(JoinHandle::abort);
    assert_eq!(join_all(staying).await, [Source::Led; 2]);
    sleep(secs(5)).await;
    assert!(matches!(database.started()[..], [2, 3] | [3, 2]), "{:?}", database.started());
}

/// Fails if a write lets queued work lose its place, run twice, or run for a result that is not stored.
#[tokio::test(start_paused = true)]
async fn queued_work_keeps_its_place_through_writes() {
    let database = Database::default();
    let [one, other] = groups(1, |group| group);
    occupy(&one, secs(5)).await;
    let mut calls = vec![call(&database, &one, 1)];
    sleep(millis(200)).await;
    calls.push(call(&database, &one, 2));

    for _ in 0..4 {
        sleep(millis(500)).await;
        other.invalidate(1_u32).await.unwrap();
        sleep(millis(500)).await;
        other.purge_all().await.unwrap();
    }
    join_all(calls).await;
    assert_eq!(database.started(), [1, 2]);
    assert!(other.get(1_u32).await.unwrap().is_some());
}

/// Fails if a hot key moves to the back whenever a new caller is the first to join after a write. Frequent writes would starve it.
#[tokio::test(start_paused = true)]
async fn queued_work_keeps_its_place_if_a_new_caller_leads_after_a_write() {
    for writer in [0, 1] {
        let database = Database::default();
        let groups = groups::<2>(1, |group| group);
        occupy(&groups[0], secs(1)).await;
        let mut calls = Vec::new();
        for (replica, id) in [(0, 1), (1, 1), (0, 2), (1, 3)] {
            calls.push(call(&database, &groups[replica], id));
            sleep(millis(100)).await;
        }

        let (group, queried) = (groups[writer].clone(), database.clone());
        let mut write = Box::pin(groups[writer].invalidate(1_u32));
        assert!(write.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        tokio::spawn(async move { group.run(1_u32, move || query(queried, 1, secs(1))).await });
        write.await.unwrap();

        join_all(calls).await;
        assert_eq!(database.started(), [1, 2, 3], "written on replica {writer}");
    }
}

/// Fails if the `wait_timeout` of a caller that has received a stale value starts its refresh beyond the limit, or if that refresh keeps
/// a later caller waiting beyond its own `wait_timeout`.
#[tokio::test(start_paused = true)]
async fn queued_refresh_exceeds_the_limit_only_for_a_waiting_caller() {
    for (replica, pause) in [(0, 3), (0, 10), (1, 3), (1, 10)] {
        let database = Database::default();
        let groups = groups::<2>(1, |group| group.ttl(secs(1)).stale_while_revalidate(secs(2)).wait_timeout(secs(4)));
        call(&database, &groups[0], 1).await.unwrap();
        occupy(&groups[0], secs(30)).await;
        sleep(secs(2)).await;

        assert!(matches!(call(&database, &groups[0], 1).await.unwrap(), Source::Stale { .. }));
        sleep(secs(pause)).await;
        assert_eq!(database.queries(), 1);

        let start = Instant::now();
        call(&database, &groups[replica], 1).await.unwrap();
        assert_eq!((database.queries(), start.elapsed().as_secs()), (2, 5), "on replica {replica} after {pause} s");
    }
}

/// Fails if the time in the queue starts a second execution, here or on another replica.
#[tokio::test(start_paused = true)]
async fn work_starts_beyond_the_limit_after_its_wait_timeout() {
    let (database, start) = (Database::default(), Instant::now());
    let [one, other] = groups(1, |group| group.wait_timeout(secs(3)));
    occupy(&one, secs(30)).await;

    join_all([&one, &one, &other, &other].map(|group| call(&database, group, 1)).into()).await;
    assert_eq!((database.started(), start.elapsed().as_secs()), (vec![1], 4));
    let strict = one.run_strict(2, || query(Database::default(), 2, secs(1))).await;
    assert!(matches!(strict, Err(StrictError::Refused(Uncoordinated::WaitTimeout))));
}

#[tokio::test(start_paused = true)]
async fn hanging_work_returns_its_permit_after_max_work() {
    let (database, start) = (Database::default(), Instant::now());
    let [one, other] = groups(1, |group| group.max_work(secs(10)));
    tokio::spawn(async move { one.run(0, pending::<Result<u32, Infallible>>).await });
    sleep(millis(1)).await;

    call(&database, &other, 1).await.unwrap();
    assert_eq!(start.elapsed().as_secs(), 11);
}

#[tokio::test(start_paused = true)]
async fn failing_and_panicking_work_stays_within_the_limit() {
    let database = Database::default();
    let groups = groups::<2>(2, |group| group);
    let call = |number: usize| {
        let (database, group) = (database.clone(), groups[number % 2].clone());
        let work = async move || {
            query(database, 0, secs(1)).await.unwrap();
            assert!(!number.is_multiple_of(5), "a provoked panic");
            Err(())
        };
        tokio::spawn(async move { group.run(1, work).await })
    };

    for call in (0..20).map(call).collect::<Vec<_>>() {
        assert!(!matches!(call.await, Ok(Ok(_))));
    }
    assert_eq!((database.queries(), database.peak()), (20, 2));
}

/// Each page needs a part that is queued on the other replica, and two of its own. Fails if that deadlocks, or exceeds the limit.
#[tokio::test(start_paused = true)]
async fn nested_work_does_not_deadlock_on_its_own_limit() {
    for limit in [1, 3] {
        let database = Database::default();
        let groups = groups::<2>(limit, |group| group);
        let page = |id: u32| {
            let (database, group) = (database.clone(), groups[0].clone());
            let part = {
                let (database, group) = (database.clone(), group.clone());
                async move |id: u32| {
                    let database = database.clone();
                    group.run(id, move || query(database, id, secs(1))).await
                }
            };
            let work = async move || {
                query(database.clone(), id, secs(1)).await?;
                tokio::try_join!(part(100), part(200 + id), part(300 + id))?;
                query(database, id, secs(1)).await
            };
            tokio::spawn(async move { group.run(id, work).await })
        };

        let pages: Vec<_> = (0..6).map(page).collect();
        sleep(millis(200)).await;
        let part = call(&database, &groups[1], 100);
        timeout(secs(30), join_all(pages)).await.expect("no deadlock");
        assert_eq!(part.await.unwrap(), Source::Led);
        assert_eq!((database.queries(), database.peak()), (25, limit));
    }
}

/// Fails if work returns its permit for a hit, or for work that the limit does not count.
#[tokio::test(start_paused = true)]
async fn work_keeps_its_permit_during_other_calls() {
    let database = Database::default();
    let [group] = groups(1, |group| group);
    let unlimited = Group::<u32>::new(Memory::new(), "unlimited");
    group.put(9, &9).await.unwrap();
    let page = |id: u32| {
        let (database, outer, inner, unlimited) = (database.clone(), group.clone(), group.clone(), unlimited.clone());
        let work = async move || {
            inner.run(9, pending::<Result<u32, Infallible>>).await?;
            unlimited.run(id, move || query(database, id, secs(1))).await
        };
        tokio::spawn(async move { outer.run(id, work).await })
    };

    join_all((0..4).map(page).collect()).await;
    assert_eq!(database.peak(), 1);
}

/// Fails if each id takes a permit, or if the time of a query in the queue counts as work.
#[tokio::test(start_paused = true)]
async fn query_of_a_batch_takes_one_permit() {
    let database = Database::default();
    let [one, other] = groups(1, |group| group.max_work(secs(3)));
    let singles: Vec<_> = (100..110).map(|id| call(&database, &one, id)).collect();
    sleep(millis(200)).await;
    let batch = |group: &Group<u32>| {
        let (database, group) = (database.clone(), group.clone());
        let load = move |ids: Vec<u32>| {
            let query = query(database.clone(), 0, secs(1));
            async move { query.await.map(|_| ids.into_iter().map(|id| (id, id)).collect::<HashMap<_, _>>()) }
        };
        tokio::spawn(async move { group.run_many(0..50_u32, load).await.unwrap().len() })
    };

    let first = batch(&one);
    sleep(millis(1)).await;
    assert_eq!(join_all(vec![first, batch(&one), batch(&other)]).await, [50; 3]);
    join_all(singles).await;
    sleep(secs(5)).await;
    assert_eq!((database.queries(), database.peak()), (11, 1));
}

#[tokio::test(start_paused = true)]
async fn request_beyond_the_bounds_of_the_queue_is_an_overload() {
    let bounds = [
        (Limits::new().wait_timeout(millis(2500)), BypassReason::WaitTimeout),
        (Limits::new().max_waiters(2), BypassReason::Overloaded),
    ];
    for (limits, reason) in bounds {
        for overload in [REFUSE, Overload::Bypass] {
            let (calls, start) = (Calls::default(), Instant::now());
            let limits = limits.clone().overload(overload);
            let [app, _other] = fleet(|layer| layer.max_executions(1).limits(limits.clone()), &calls, call_number);
            let first = spawn(&app, get(&uri(0)));
            sleep(millis(1)).await;
            let responses = send_all((1..8).map(|page| (app.clone(), get(&uri(page))))).await;
            first.await.unwrap();

            let refused = responses.iter().filter(|response| response.status() == StatusCode::SERVICE_UNAVAILABLE);
            let refused: Vec<_> = refused.map(outcome).collect();
            assert_eq!(refused, vec![Outcome::Bypassed(reason); if overload == REFUSE { 5 } else { 0 }]);
            assert_eq!((calls.count() + refused.len(), start.elapsed().as_secs()), (8, 3), "{reason}, {overload:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn stale_response_replaces_a_refusal() {
    let limits = Limits::new().wait_timeout(millis(500)).overload(REFUSE);
    let set =
        |layer: SingleflightLayer| layer.ttl(secs(1)).stale_if_error(secs(60)).limits(limits.clone()).max_executions(1);
    let [one, other] = fleet(set, &Calls::default(), call_number);
    send(&one, get(&uri(1))).await;
    sleep(secs(2)).await;
    spawn(&other, get(&uri(2)));
    sleep(millis(1)).await;

    let response = send(&one, get(&uri(1))).await;
    assert!(is_stale(&response), "{}", outcome(&response));
}

/// Fails if requests that are released by an uncacheable response skip the queue, or if writes and users wait in it.
#[tokio::test(start_paused = true)]
async fn misses_queue_even_if_they_cannot_be_shared() {
    let (calls, start) = (Calls::default(), Instant::now());
    let apps = fleet(|layer| layer.max_executions(2), &calls, |_, _| [("cache-control", "private")]);
    let misses = (0..20).map(|number| spawn(&apps[number % 2], get(&uri(1)))).collect();
    sleep(secs(4)).await;

    let others = [request("POST", &uri(2), &[], Body::empty()), get_with(&uri(2), "authorization", "x")];
    send_all(others.map(|request| (apps[0].clone(), request))).await;
    assert_eq!(start.elapsed().as_secs(), 5);
    join_all(misses).await;
    assert!((10..=12).contains(&start.elapsed().as_secs()), "{:?}", start.elapsed());
}

/// A database goes on with a query whose client has left. Fails if its permit is passed on meanwhile.
#[tokio::test(start_paused = true)]
async fn abandoned_work_keeps_its_permit_until_it_ends() {
    let database = Database::default();
    let [group] = groups(1, |group| group.max_detached(0));
    call(&database, &group, 0).await.unwrap();

    for id in 1..20 {
        let database = database.clone();
        let work = async move || tokio::spawn(query(database, id, secs(1))).await.unwrap();
        let _ = timeout(millis(300), group.run(id, work)).await;
    }
    assert!(database.queries() > 3);
    assert_eq!(database.peak(), 1);
}

/// Fails if work beyond the limit outlasts its clients too. Nothing bounds it, so it would pile up.
#[tokio::test(start_paused = true)]
async fn abandoned_work_beyond_the_limit_is_cancelled() {
    let [group] = groups(1, |group| group.wait_timeout(secs(1)).max_detached(0));
    occupy(&group, secs(10)).await;
    let (running, ended) = tokio::sync::oneshot::channel::<()>();
    let work = async move || {
        sleep(secs(5)).await;
        running.send(()).unwrap();
        Ok::<_, Infallible>(1)
    };

    assert!(timeout(secs(2), group.run(1_u32, work)).await.is_err());
    assert!(ended.await.is_err());
}

/// Fails if a body that may come from a cursor runs without a permit, or if an event stream keeps its permit.
#[tokio::test(start_paused = true)]
async fn permit_lasts_until_the_end_of_a_shared_body_that_is_no_event_stream() {
    for (content_type, seconds) in [("text/csv", 5), ("text/event-stream", 2)] {
        let respond = move |_: &_, _| {
            ([("content-type", content_type)], slow_body(&["a", "b", "c"], BodyEnd::Complete)).into_response()
        };
        let [one, other] = fleet(|layer| layer.share_streams(true).max_executions(1), &Calls::default(), respond);
        let start = Instant::now();
        tokio::spawn(text(send(&one, get(&uri(1))).await));

        send(&other, get(&uri(2))).await;
        assert_eq!(start.elapsed().as_secs(), seconds, "{content_type}");
    }
}

#[test]
#[should_panic = "`max_executions` is zero"]
fn zero_executions_panic() {
    let _ = Group::<u32>::new(Memory::new(), "test").max_executions(0);
}

/// The layer cannot know that a query goes on. Fails if the work keeps its permit after it has ended.
#[tokio::test(start_paused = true)]
async fn query_that_outlasts_its_work_is_beyond_the_limit() {
    let database = Database::default();
    let [group] = groups(2, |group| group);
    let calls = (0..10).map(|id| {
        let (database, group) = (database.clone(), group.clone());
        let work = async move || timeout(secs(1), tokio::spawn(query(database, id, secs(60)))).await.map(|_| id);
        tokio::spawn(async move { group.run(id, work).await.is_err() })
    });
    assert_eq!((join_all(calls.collect()).await, database.peak()), (vec![true; 10], 10));
}

#[tokio::test(start_paused = true)]
async fn each_replica_on_a_custom_backend_has_the_whole_limit() {
    let (memory, database) = (Memory::new(), Database::default());
    let groups = [(); 2]
        .map(|()| Group::new(FaultyBackend::slow(memory.replica(), |_| Duration::ZERO), "test").max_executions(3));
    join_all((0..20).map(|id| call(&database, &groups[id as usize % 2], id)).collect()).await;
    assert_eq!((database.queries(), database.peak()), (20, 6));
}

#[tokio::test(start_paused = true)]
async fn nested_work_in_another_task_blocks_until_max_work() {
    let (database, start) = (Database::default(), Instant::now());
    let [group] = groups(1, |group| group.max_work(secs(10)));
    let inner = group.clone();
    group.run(1_u32, async move || call(&database, &inner, 2).await.map(|_| 1)).await.unwrap();
    assert_eq!(start.elapsed().as_secs(), 11);
}
