//! The windows after writes, and expiry instead of removal, on Redis.

use std::time::Duration;

use fakes::lagging::{self, HOUR, Origin, PAGES, layer, read, rules, write};
use tower_singleflight::backend::Redis;

use crate::support::{
    Proxy, Server,
    calls::PATIENCE,
    fleet::{APP, until},
    patient,
};

/// With this budget, a busy machine does not make a replica fail open.
async fn connect(url: &str, near_cache: usize) -> Redis {
    patient(APP).near_cache(near_cache).connect(url).await.unwrap()
}

async fn scenarios(near_cache: usize) {
    let server = Server::start();
    let replicas = [connect(&server.url(), near_cache).await, connect(&server.url(), near_cache).await];
    lagging::page_recovers_from_a_lag(&replicas).await;
    lagging::failed_write_expires_a_page_that_still_replaces_errors(&replicas).await;
    lagging::failed_write_is_visible_immediately(&replicas).await;
    lagging::expired_page_is_stale_unless_it_was_removed(&replicas).await;
}

#[tokio::test]
async fn windows_and_expiry_reach_all_replicas() {
    scenarios(0).await;
}

#[tokio::test]
async fn windows_and_expiry_reach_near_caches() {
    scenarios(1 << 20).await;
}

/// Fails if the window or the kind of a write is known only to its writer, or to replicas that received its message.
#[tokio::test]
async fn replica_that_starts_after_the_writer_has_exited_knows_its_writes() {
    let server = Server::start();
    for (name, removes, expires) in [("a", true, false), ("b", false, true), ("c", true, true)] {
        for page in PAGES {
            let origin = Origin::default();
            let layer = |redis: &Redis| layer(redis, name, page).stale_while_revalidate(HOUR).settle(HOUR);
            {
                let redis = connect(&server.url(), 0).await;
                read(&origin.behind(&layer(&redis)), page).await;
                redis.drain(PATIENCE).await;
                origin.database.write(HOUR);
                if removes {
                    write(&origin.behind(&layer(&redis)), "200").await;
                }
                for _ in 0..2 * usize::from(expires) {
                    write(&origin.behind(&layer(&redis).invalidation(rules().expiring())), "200").await;
                }
            }

            // Only a page that was not removed can answer now.
            origin.state().is_down = true;
            let reader = origin.behind(&layer(&connect(&server.url(), 0).await));
            assert_eq!(read(&reader, page).await, (!removes).then_some(0), "{name} {page}");
            if removes {
                origin.state().is_down = false;
                assert_eq!(read(&reader, page).await, Some(0), "{name} {page}");
                origin.database.catch_up();
                until(Some(1), async || read(&reader, page).await).await;
            }
        }
    }
}

/// Fails if a write that Redis has missed is retried without its window or its expiry.
#[tokio::test]
async fn window_arrives_after_an_outage() {
    // Whatever the topology of the run is, the proxy needs a single server.
    let server = Server::start_with(&[]);
    let proxy = Proxy::start(server.port()).await;
    let cut_off = patient(APP).connect(&format!("redis://127.0.0.1:{}", proxy.port())).await.unwrap();
    let healthy = connect(&server.url(), 0).await;
    let mut fleets = Vec::new();
    for (end, page) in [("202", "/item"), ("202", "/list"), ("500", "/item"), ("500", "/list")] {
        let origin = Origin::default();
        let [writer, reader] = [&cut_off, &healthy]
            .map(|redis| origin.behind(&layer(redis, &format!("{end}{}", fleets.len()), page).settle(HOUR)));
        read(&reader, page).await;
        fleets.push((origin, writer, reader, end, page));
    }
    healthy.drain(PATIENCE).await;

    proxy.refuse(true);
    proxy.cut();
    for (origin, writer, _, end, _) in &fleets {
        origin.database.write(Duration::ZERO);
        write(writer, end).await;
    }
    proxy.refuse(false);

    for (origin, _, reader, _, page) in &fleets {
        until(true, async || read(reader, page).await == Some(1) && origin.state().recent_write.is_some()).await;
    }
}

/// Fails if a flush closes the window of a rule or a tag, so that the page from before the write stays for its TTL.
#[tokio::test]
async fn window_outlasts_a_flush() {
    let server = Server::start_with(&[]);
    let replicas = [connect(&server.url(), 0).await, connect(&server.url(), 0).await];
    for page in ["/list?page=2", "/tagged"] {
        let origin = Origin::default();
        let apps = replicas.each_ref().map(|replica| origin.behind(&layer(replica, "flush", page).settle(HOUR)));
        let [writer, reader] = &apps;
        origin.database.write(HOUR);
        write(writer, "200").await;
        assert_eq!(read(reader, page).await, Some(0), "{page}");
        replicas[1].drain(PATIENCE).await;

        let () = server.run(&["FLUSHALL"]).await;
        assert_eq!(read(reader, page).await, Some(0), "{page}");
        assert_eq!(origin.state().recent_write.is_some(), page != "/tagged", "{page}");

        origin.database.catch_up();
        until(Some(1), async || read(reader, page).await).await;
    }
}
