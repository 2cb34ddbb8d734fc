//! Results that are built from a value that a write has expired.

use std::time::Duration;

use axum::{
    Router,
    body::{Body, to_bytes},
    routing::get,
};
use fakes::Database;
use http::Request;
use tokio::time::sleep;
use tower::ServiceExt;
use tower_singleflight::{
    CacheTags, Group, SingleflightLayer,
    backend::{Memory, Redis},
};

use super::{HOUR, Loaded, Method, QUICK, SECOND, failure, query};
use crate::rig::{APP, Endpoint, Server};

fn lasting(group: Group<usize>) -> Group<usize> {
    group.ttl(HOUR).stale_while_revalidate(HOUR).tags(|_| ["prices"])
}

/// Fails if a page that is rebuilt from a stale value, through another group, is outdated for a new TTL, or is rebuilt for ever.
#[tokio::test(start_paused = true)]
async fn page_follows_its_values_after_a_soft_purge() {
    for (method, idle) in Method::ALL.into_iter().flat_map(|method| [(method, Duration::ZERO), (method, 100 * SECOND)])
    {
        let server = Server::start();
        let database = Database::default();
        let renders = Database::default();
        let mut apps: Vec<Router> = Vec::new();
        for builder in [Redis::builder(APP), Redis::builder(APP).near_cache(1 << 20)] {
            let redis = server.connect_with(builder).await;
            let [totals, prices] = ["totals", "prices"].map(|name| lasting(Group::new(redis.clone(), name)));
            let database = database.clone();
            let renders = renders.clone();
            let handler = async move || {
                renders.read(Duration::ZERO).await;
                let total = method.call(&totals, Method::Run.call(&prices, query(&database, SECOND))).await;
                (CacheTags::new(["prices"]), total.unwrap().to_string())
            };
            let layer = SingleflightLayer::new(redis, "pages").ttl(HOUR).stale_while_revalidate(HOUR);
            apps.push(Router::new().route("/", get(handler)).layer(layer));
        }
        let outdated = async || {
            let mut outdated = 0;
            for app in apps.iter().cycle().take(100) {
                let body = app.clone().oneshot(Request::new(Body::empty())).await.unwrap().into_body();
                outdated += usize::from(to_bytes(body, 9).await.unwrap() != database.committed().to_string());
                sleep(QUICK).await;
            }
            outdated
        };
        assert_eq!(outdated().await, 0);

        database.write(Duration::ZERO);
        lasting(Group::new(server.connect().await, "prices")).expiring().purge_tag("prices").await.unwrap();
        sleep(idle).await;
        assert!(outdated().await < 70, "{method:?} {idle:?}");
        let settled = renders.queries();
        assert_eq!((outdated().await, renders.queries(), database.queries()), (0, settled, 2), "{method:?} {idle:?}");
    }
}

/// Fails if a way to read a value hides its expiry, if a value that is merely stale shortens a TTL, or if a job runs again.
#[tokio::test(start_paused = true)]
async fn result_is_provisional_only_after_a_write() {
    for (how, is_kept) in [("get", false), ("error", false), ("hit", false), ("no write", true), ("job", true)] {
        let memory = Memory::new();
        let outer = Group::new(memory.clone(), "totals").ttl(HOUR);
        let stale = if how == "error" { Duration::ZERO } else { HOUR };
        let inner =
            Group::new(memory, "prices").ttl(SECOND).stale_while_revalidate(stale).stale_if_error(HOUR).settle(SECOND);
        let database = Database::default();
        inner.put(7, &0).await.unwrap();
        sleep(2 * SECOND).await;
        if how != "no write" {
            inner.expiring().invalidate(7).await.unwrap();
        }
        if how == "hit" {
            Method::Borrowed.call(&inner, query(&database, QUICK)).await.unwrap();
        }

        let work = async move || match how {
            "get" => Loaded::Ok(inner.get(7).await.unwrap().unwrap().value),
            _ => Method::Run.call(&inner, failure(&database)).await,
        };
        let total = if how == "job" { outer.run_strict(7, work).await.ok() } else { outer.run(7, work).await.ok() };
        assert_eq!(total, Some(0));
        sleep(2 * SECOND).await;
        assert_eq!(outer.get(7).await.unwrap().is_some(), is_kept, "{how}");
    }
}
