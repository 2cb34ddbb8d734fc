//! A failover loses acknowledged writes, or the server answers with an error that this crate does not know.

use std::{convert::Infallible, time::Duration};

use fakes::lagging::{Origin, PAGES, layer, read, write};
use support::{LONG, MS};
use tokio::time::sleep;
use tower_singleflight::Group;

use crate::rig::{Endpoint, MOMENT, Proxy, Server, group, takes, until};

const SECOND: Duration = Duration::from_secs(1);

async fn has(group: &Group<String>, key: &str) -> bool {
    group.get(key).await.is_ok_and(|found| found.is_some())
}

/// Fails if an expiry before or after a lost removal passes for that removal, by key, variant, rule or tag.
#[tokio::test(start_paused = true)]
async fn lost_removal_is_replayed_beside_an_expiry() {
    let mut outdated = Vec::new();
    for (page, expires_first) in PAGES.into_iter().flat_map(|page| [(page, true), (page, false)]) {
        let server = Server::start();
        let proxy = server.proxy();
        let origin = Origin::default();
        let [writer, other] = [proxy.connect().await, server.connect().await]
            .map(|redis| origin.behind(&layer(&redis, "lost", page).stale_while_revalidate(LONG)));
        read(&other, page).await;
        sleep(MOMENT).await;
        if expires_first {
            write(&writer, "500").await;
        }

        let replicated = server.snapshot();
        origin.database.write(Duration::ZERO);
        write(&writer, "200").await;
        proxy.refuse(true);
        proxy.cut();
        server.fail_over(replicated);
        if !expires_first {
            write(&other, "500").await;
        }
        proxy.refuse(false);
        sleep(3 * SECOND).await;

        // A new replica has not heard of the removal.
        let reader = origin.behind(&layer(&server.connect().await, "lost", page).stale_while_revalidate(LONG));
        if read(&reader, page).await != Some(1) {
            outdated.push((page, expires_first));
        }
    }
    assert_eq!(outdated, []);
}

/// Fails if the only replica that remembers a lost purge keeps rejecting the new results of the others.
#[tokio::test(start_paused = true)]
async fn lost_purge_without_a_replay_spares_later_results() {
    let server = Server::start();
    let witness = group(server.connect().await).ttl(LONG);
    assert!(!has(&witness, "key").await);
    witness.put("key", &"old".to_owned()).await.unwrap();
    let replicated = server.snapshot();
    sleep(SECOND).await;
    let proxy = server.proxy();
    group(proxy.connect().await).purge_all().await.unwrap();
    assert!(!has(&witness, "key").await);

    proxy.refuse(true);
    proxy.cut();
    server.fail_over(replicated);
    sleep(3 * SECOND).await;
    group(server.connect().await).ttl(LONG).put("key", &"new".to_owned()).await.unwrap();
    assert!(has(&witness, "key").await);
}

/// Fails if a reconnect to the same server downloads known purges or skips a missed one, or if it trusts a server without an id.
#[tokio::test(start_paused = true)]
async fn reconnect_downloads_recent_purges_only_if_the_server_may_have_changed() {
    const PURGES: usize = 900;

    for has_info in [true, false] {
        let server = Server::start();
        server.fail_command((!has_info).then_some("INFO"));
        let proxy = server.proxy();
        let [reader, writer] = [proxy.connect().await, server.connect().await].map(group);
        let received = || proxy.traffic().iter().map(|traffic| traffic.received).sum::<usize>();
        writer.purge_tags((0..PURGES).map(|tag| tag.to_string())).await.unwrap();

        for fails_over in [false, true, false] {
            writer.clone().ttl(LONG).tags(|_| ["missed"]).put("key", &"old".to_owned()).await.unwrap();
            assert!(has(&reader, "key").await);
            sleep(SECOND).await;

            let before = received();
            proxy.refuse(true);
            proxy.cut();
            if fails_over {
                server.fail_over(server.snapshot());
            }
            writer.purge_tag("missed").await.unwrap();
            proxy.refuse(false);
            sleep(2 * SECOND).await;

            assert_eq!(reader.get("key").await.unwrap(), None);
            let bytes = received() - before;
            assert_eq!(bytes > 16 * PURGES, fails_over || !has_info, "{bytes} bytes, INFO: {has_info}");
        }
    }
}

/// Fails if a refresh that has begun between the failover and the replay keeps serving the removed value until it ends.
#[tokio::test(start_paused = true)]
async fn replay_ends_the_refresh_of_a_removed_value() {
    let server = Server::start();
    let proxy = server.proxy();
    let [writer, reader] =
        [proxy.connect().await, server.connect().await].map(|redis| group(redis).ttl(MS).stale_while_revalidate(LONG));
    let run = async |time| {
        let work = async move || {
            sleep(time).await;
            Ok::<_, Infallible>("new".to_owned())
        };
        reader.run("key", work).await.unwrap()
    };
    reader.put("key", &"old".to_owned()).await.unwrap();
    sleep(MOMENT).await;

    let replicated = server.snapshot();
    writer.invalidate("key").await.unwrap();
    proxy.refuse(true);
    proxy.cut();
    server.fail_over(replicated);
    assert_eq!(run(LONG).await, "old");

    proxy.refuse(false);
    sleep(3 * SECOND).await;
    assert_eq!(run(MS).await, "new");
}

/// Fails if an idle writer misses the change because a busy replica has loaded the scripts, or if it replays more than once.
#[tokio::test(start_paused = true)]
async fn failover_behind_open_connections_is_replayed_once() {
    for (has_info, is_busy) in [(true, false), (true, true), (false, false), (false, true)] {
        let server = Server::start();
        if !has_info {
            server.fail_command(Some("INFO"));
        }
        let reader = group(server.connect().await).ttl(LONG);
        sleep(300 * MS).await;
        let proxy = server.proxy();
        let writer = group(proxy.connect().await).ttl(LONG);
        sleep(40 * SECOND + 500 * MS).await;

        for _ in 0..2 {
            for key in ["removed", "kept"] {
                reader.put(key, &"old".to_owned()).await.unwrap();
            }
            let replicated = server.snapshot();
            writer.invalidate("removed").await.unwrap();
            let before = scripts(&proxy);
            server.fail_over(replicated);
            assert!(has(&reader, "removed").await);

            if is_busy {
                writer.invalidate("other").await.unwrap();
            }
            let limit = if is_busy { MOMENT } else { SECOND + MOMENT };
            takes(..=limit, until(false, async || has(&reader, "removed").await)).await;
            sleep(40 * SECOND).await;
            // A write that was on its way is replayed by itself.
            assert_eq!(scripts(&proxy) - before, if is_busy { 3 } else { 1 }, "{has_info} {is_busy}");
            assert!(has(&reader, "kept").await);
        }
    }
}

fn scripts(proxy: &Proxy) -> usize {
    proxy.commands().iter().filter(|name| *name == "EVALSHA").count()
}

/// Fails if hits go on while writes fail with an unknown error, or do not resume.
#[tokio::test(start_paused = true)]
async fn unknown_error_of_the_probe_ends_hits() {
    let server = Server::start();
    let reader = group(server.connect().await).ttl(LONG);
    reader.put("key", &"old".to_owned()).await.unwrap();

    server.fail_command(Some("PEXPIRE"));
    takes(..=2 * SECOND, until(false, async || has(&reader, "key").await)).await;
    server.fail_command(None);
    until(true, async || has(&reader, "key").await).await;
}

/// Fails if a restart check that breaks off counts as done, wherever that happens.
#[tokio::test(start_paused = true)]
async fn unknown_error_of_the_restart_check_keeps_the_snapshot_unread() {
    for command in ["EXISTS", "TIME"] {
        let server = Server::start();
        let writer = group(server.connect().await).ttl(LONG);
        writer.put("key", &"old".to_owned()).await.unwrap();
        assert!(has(&writer, "key").await);
        drop(writer);
        server.restart_from(server.snapshot());

        server.fail_command(Some(command));
        let reader = group(server.connect().await);
        sleep(SECOND).await;
        assert!(!has(&reader, "key").await, "{command}");
        server.fail_command(None);
        until(true, async || reader.get("key").await.is_ok()).await;
        assert!(!has(&reader, "key").await, "{command}");
    }
}

#[tokio::test(start_paused = true)]
async fn replay_is_retried_after_an_unknown_error() {
    let server = Server::start();
    let writer = group(server.connect().await).ttl(LONG);
    writer.put("key", &"old".to_owned()).await.unwrap();
    let replicated = server.snapshot();
    writer.invalidate("key").await.unwrap();

    server.fail_command(Some("UNLINK"));
    server.fail_over(replicated);
    sleep(60 * SECOND).await;
    assert!(has(&writer, "key").await);
    server.fail_command(None);
    until(false, async || has(&writer, "key").await).await;
}

/// Fails if `check` passes although caching or invalidating needs a command that fails, or if it leaves a key behind.
#[tokio::test(start_paused = true)]
async fn check_fails_without_any_command_of_the_cache() {
    let server = Server::start();
    let redis = server.connect().await;
    redis.check().await.unwrap();
    assert_eq!(server.keys(), [""; 0]);

    let commands = "EXISTS PEXPIRE GET GETRANGE PTTL HGET HGETALL HMGET HSET HDEL ZADD ZRANGE ZREMRANGEBYSCORE";
    for command in commands.split(' ') {
        server.fail_command(Some(command));
        let error = redis.check().await.expect_err(command);
        assert!(error.to_string().contains(command), "{error}");
    }
}
