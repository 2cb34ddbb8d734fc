//! Expired values when the work fails, or finds nothing.

use std::{collections::HashMap, time::Duration};

use axum::{Router, body::Body, routing::get};
use fakes::{Database, job::answers};
use http::{Request, StatusCode};
use support::log::Log;
use tokio::{spawn, time::sleep};
use tower::ServiceExt;
use tower_singleflight::{
    Group, SingleflightLayer,
    backend::{Memory, Redis},
    group::{Source, StrictError},
};

use super::{Down, HOUR, Method, QUICK, SECOND, failure, fleet, query};
use crate::rig::{APP, Endpoint, MOMENT, Server};

/// Fails if the expired value is served while the work succeeds, not served on all replicas after one failure, or if failures extend its life.
#[tokio::test(start_paused = true)]
async fn expired_value_replaces_errors_within_its_window() {
    for (method, ttl) in Method::ALL.into_iter().flat_map(|method| [(method, SECOND), (method, Duration::ZERO)]) {
        let server = Server::start();
        let groups = fleet(&server, |group| group.ttl(ttl).stale_if_error(10 * SECOND)).await;
        let log = Log::install();
        let database = Database::default();
        for version in 0..2 {
            assert_eq!(method.call(&groups[0], query(&database, QUICK)).await, Ok(version));
            database.write(Duration::ZERO);
            sleep(2 * SECOND).await;
        }
        log.assert(&[]);

        let calls: Vec<_> = (0..30).map(|n| spawn(method.call(&groups[n % 3], failure(&database)))).collect();
        sleep(QUICK + MOMENT).await;
        assert!(calls.iter().filter(|call| !call.is_finished()).count() <= 1, "only borrowed work is awaited");
        assert_eq!(answers(calls).await, [Ok(1); 30], "{method:?}");
        assert!(database.queries() <= 2 + 2, "{method:?}");
        sleep(2 * QUICK).await;
        log.assert(&[&["a refresh of \"rows\" has failed"][..]; 3]);

        let without = groups[1].clone().stale_if_error(Duration::ZERO);
        assert_eq!(without.get(7).await.unwrap(), None);
        assert_eq!(method.call(&without, failure(&database)).await, Err(Down));
        sleep(7 * SECOND).await;
        assert_eq!(method.call(&groups[1], failure(&database)).await, Ok(1));
        sleep(2 * SECOND).await;
        assert_eq!(method.call(&groups[1], failure(&database)).await, Err(Down));
    }
}

/// Fails if a value returns that was removed while the work ran, or if a soft purge removes it.
#[tokio::test(start_paused = true)]
async fn removed_value_replaces_no_error() {
    for write in ["key", "tag", "all", "soft"] {
        let server = Server::start();
        let [reader, writer, _] = fleet(&server, |group| group.stale_if_error(HOUR).tags(|_| ["rows"])).await;
        let database = Database::default();
        writer.put(7, &9).await.unwrap();
        sleep(11 * SECOND).await;

        let during = spawn(Method::Run.call(&reader, failure(&database)));
        sleep(QUICK / 2).await;
        let written = match write {
            "key" => writer.invalidate(7).await,
            "tag" => writer.purge_tag("rows").await,
            "all" => writer.purge_all().await,
            _ => writer.expiring().invalidate(7).await,
        };
        written.unwrap();
        let after = spawn(Method::Run.call(&reader, failure(&database)));
        assert_eq!(answers([during, after]).await, [if write == "soft" { Ok(9) } else { Err(Down) }; 2], "{write}");
    }
}

/// Fails if a failed job seems to have run, or if a value outlives the TTL that `ttl_by` has chosen.
#[tokio::test(start_paused = true)]
async fn jobs_and_chosen_ttls_have_no_stand_in() {
    let group =
        Group::new(Memory::new(), "rows").ttl(SECOND).stale_if_error(HOUR).ttl_by(|row| (*row == 1).then_some(SECOND));
    group.put(0, &0).await.unwrap();
    group.put(1, &1).await.unwrap();
    group.run_strict(2, async || Ok::<_, Down>(2)).await.unwrap();
    sleep(2 * SECOND).await;

    let fails = async || Err(Down);
    assert!(matches!(group.run_with_source(0, fails).await.unwrap().source, Source::Stale { .. }));
    assert!(matches!(group.run_strict(0, fails).await, Err(StrictError::Work(Down))));
    assert_eq!([group.run(1, fails).await, group.run(2, fails).await], [Err(Down); 2]);
}

/// Fails if a failed batch seems to have found nothing for an id, or if kept values hide a panic.
#[tokio::test(start_paused = true)]
async fn failed_batch_needs_a_value_for_each_id() {
    let group = Group::new(Memory::new(), "rows").ttl(SECOND).stale_if_error(HOUR);
    group.run_many([1, 2], async |_| Ok::<_, Down>([(1, 1), (2, 2)])).await.unwrap();
    sleep(2 * SECOND).await;

    let fails = async |_| Err::<[(u32, usize); 0], _>(Down);
    assert_eq!(group.run_many([1, 2], fails).await, Ok(HashMap::from([(1, 1), (2, 2)])));
    assert_eq!(group.run_many([1, 2, 3], fails).await, Err(Down));

    group.put(7, &7).await.unwrap();
    sleep(2 * SECOND).await;
    assert!(spawn(Method::Many.call(&group, async { panic!("injected") })).await.unwrap_err().is_panic());
}

/// Fails if an outage of both Redis and the database costs the copy in this process.
#[tokio::test(start_paused = true)]
async fn outage_copy_replaces_an_error() {
    let server = Server::start();
    let redis = server.connect_with(Redis::builder(APP).outage_cache(HOUR, 1 << 20)).await;
    let group = Group::new(redis, "rows").ttl(SECOND).stale_if_error(HOUR);
    let database = Database::default();
    Method::Run.call(&group, query(&database, QUICK)).await.unwrap();
    sleep(2 * SECOND).await;
    server.kill();

    assert_eq!(Method::Run.call(&group, failure(&database)).await, Ok(0));
    group.invalidate(7).await.unwrap_err();
    assert_eq!(Method::Run.call(&group, failure(&database)).await, Err(Down));
}

/// Fails if a deleted row is served in a stale window, or if a zero from `ttl_by` removes a stale value.
#[tokio::test(start_paused = true)]
async fn work_that_finds_nothing_removes_the_value() {
    for (how, stale) in
        [("none", HOUR), ("none", Duration::ZERO), ("batch", HOUR), ("batch", Duration::ZERO), ("ttl_by", HOUR)]
    {
        let server = Server::start();
        let group = Group::new(server.connect().await, "rows")
            .ttl(SECOND)
            .stale_while_revalidate(stale)
            .stale_if_error(HOUR)
            .negative_ttl(Duration::ZERO)
            .ttl_by(move |row| (how == "ttl_by" && row.is_none()).then_some(Duration::ZERO));
        let log = Log::install();
        group.put(7, &Some(9)).await.unwrap();
        sleep(2 * SECOND).await;

        if how == "batch" {
            group.run_many([7], async |_| Ok::<_, Down>([])).await.unwrap();
        } else {
            group.run(7, async || Ok::<_, Down>(None)).await.unwrap();
        }
        sleep(QUICK).await;
        log.assert(&[]);
        assert_eq!(
            group.run(7, async || Err(Down)).await,
            if how == "ttl_by" { Ok(Some(9)) } else { Err(Down) },
            "{how}"
        );
    }
}

/// Fails if nothing tells of errors that no caller receives, or if each of them writes a line.
#[tokio::test(start_paused = true)]
async fn failing_refreshes_are_logged_once() {
    let log = Log::install();
    let database = Database::default();
    for method in Method::ALL {
        let group = Group::new(Memory::new(), "rows").ttl(SECOND).stale_while_revalidate(HOUR);
        group.put(7, &9).await.unwrap();
        for _ in 0..50 {
            assert_eq!(method.call(&group, failure(&database)).await, Ok(9));
            sleep(SECOND).await;
        }
        log.assert(&[&["WARN", "a refresh of \"rows\" has failed"]]);
    }

    let failing = database.clone();
    let handler = async move || if failing.committed() == 0 { StatusCode::OK } else { StatusCode::BAD_GATEWAY };
    let layer = SingleflightLayer::new(Memory::new(), "pages").ttl(SECOND).stale_while_revalidate(HOUR);
    let app: Router = Router::new().route("/", get(handler)).layer(layer);
    for _ in 0..5 {
        assert_eq!(app.clone().oneshot(Request::new(Body::empty())).await.unwrap().status(), StatusCode::OK);
        database.write(Duration::ZERO);
        sleep(2 * SECOND).await;
    }
    log.assert(&[&["WARN", "a refresh of \"pages\" has failed"]]);
}
