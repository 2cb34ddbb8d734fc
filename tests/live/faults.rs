//! Faults of Redis and of the network: handles recover, and operations fail quickly until then.

use std::time::{Duration, Instant};

use tower_singleflight::backend::{
    Backend, Begin, Begun, Completed, ErrorKind, Lifetimes, Notice, Owner, Record, Redis,
};

use crate::support::{
    Proxy, Server, Stopwatch,
    calls::{LONG, begin, follow, hit, key, lead, next_notice, noise, record, until_ok},
};

/// Fails if waiting callers do not retry, because messages between the two subscriptions are lost.
#[tokio::test]
async fn lost_subscription_is_replaced_and_waiting_callers_retry() {
    let server = Server::start();
    let leader = Redis::connect(&server.url(), "inbox").await.unwrap();
    let redis = Redis::connect(&server.url(), "inbox").await.unwrap();
    let mut watches = Vec::new();
    for number in 0..200 {
        let key = key(&format!("parked {number}"));
        lead(&leader, &key, 1).await;
        watches.push(follow(&redis, &key, 2).await.1);
    }
    let before = server.inboxes().await;
    assert_eq!(before.len(), 2);
    let killed: u32 = server.run(&["CLIENT", "KILL", "TYPE", "pubsub"]).await;
    assert_eq!(killed, 2);
    for watch in &mut watches {
        assert_eq!(next_notice(watch).await, Notice::Retry);
    }
    let after = server.inboxes().await;
    assert!(
        !after.is_empty() && after.iter().all(|name| !before.contains(name)),
        "the name of an inbox was used again"
    );
    // The new subscription receives messages.
    let key = key("after");
    let (fence, _watch) = lead(&leader, &key, 3).await;
    let (_, mut watch) = follow(&redis, &key, 4).await;
    leader.complete(&key, Owner(3), fence, record("x", LONG)).await.unwrap();
    assert!(matches!(next_notice(&mut watch).await, Notice::Landed(landed, Some(_)) if landed == fence));
}

/// Fails if a subscription that is open but hangs is not detected by its pings.
#[tokio::test]
async fn hung_subscription_is_replaced() {
    let server = Server::start();
    let proxy = Proxy::start(server.port()).await;
    let leader = Redis::connect(&server.url(), "hang").await.unwrap();
    // With this budget, the connection for commands does not notice the silence first.
    let redis = Redis::builder("hang").budget(LONG).connect(&proxy.url()).await.unwrap();
    lead(&leader, &key("hang"), 1).await;
    let (_, mut watch) = follow(&redis, &key("hang"), 2).await;
    proxy.drop_silently();
    assert_eq!(next_notice(&mut watch).await, Notice::Retry);
}

/// Fails if a flight begins without a subscription, because it could not receive the result.
#[tokio::test]
async fn begin_fails_without_a_subscription() {
    let server = Server::start();
    let () = server.run(&["ACL", "SETUSER", "deaf", "on", "nopass", "~*", "resetchannels", "+@all"]).await;
    let url = server.url().replace("redis://", "redis://deaf:x@");
    let redis = Redis::connect_lazy(&url, "deaf").unwrap();
    let error = redis.begin(&key("deaf"), begin(1)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Config, "{error}");
    assert!(error.to_string().contains("right"), "{error}");
    let names: Vec<String> = server.run(&["KEYS", "*"]).await;
    assert!(names.is_empty(), "{names:?}");
}

#[tokio::test]
async fn lost_scripts_are_sent_again_within_an_operation() {
    let server = Server::start();
    let redis = Redis::connect(&server.url(), "flush").await.unwrap();
    let flush = async || server.run::<()>(&["SCRIPT", "FLUSH"]).await;
    for (number, size) in [(1, 10), (2, 20_000), (3, 100_000)] {
        let key = key(&format!("flush {number}"));
        flush().await;
        let (fence, _watch) = lead(&redis, &key, number).await;
        flush().await;
        let completed = redis.complete(&key, Owner(number), fence, record(noise(size), LONG)).await.unwrap();
        assert_eq!(completed, Completed::Stored);
        assert_eq!(hit(&redis, &key).await.payload.len(), size);
        flush().await;
        redis.put(&key, record(noise(size), LONG)).await.unwrap();
        flush().await;
        assert_eq!(hit(&redis, &key).await.payload.len(), size);
        flush().await;
        redis.invalidate(&key).await.unwrap();
        flush().await;
        redis.renew(&key, Owner(number), LONG).await.unwrap();
    }
}

#[tokio::test]
async fn flush_supersedes_the_current_flight() {
    let server = Server::start();
    let redis = Redis::connect(&server.url(), "flushall").await.unwrap();
    let key = key("flushall");
    redis.put(&key, record("x", LONG)).await.unwrap();
    hit(&redis, &key).await;
    let () = server.run(&["FLUSHALL"]).await;
    let (old, _watch) = lead(&redis, &key, 1).await;
    let () = server.run(&["FLUSHALL"]).await;
    let (new, _watch) = lead(&redis, &key, 2).await;
    assert!(new > old, "fences did not grow after the flush");
    assert_eq!(redis.complete(&key, Owner(1), old, record("old", LONG)).await.unwrap(), Completed::Superseded);
    assert_eq!(redis.complete(&key, Owner(2), new, record("new", LONG)).await.unwrap(), Completed::Stored);
}

#[tokio::test]
async fn operations_fail_quickly_until_the_server_restarts() {
    let mut server = Server::start();
    let redis = Redis::connect(&server.url(), "kill").await.unwrap();
    let leader = Redis::connect(&server.url(), "kill").await.unwrap();
    lead(&leader, &key("kill"), 1).await;
    let (_, mut watch) = follow(&redis, &key("kill"), 2).await;
    for _ in 0..3 {
        server.kill();
        let start = Stopwatch::start();
        for number in 0..20 {
            let error = redis.begin(&key(&format!("kill {number}")), begin(9)).await.unwrap_err();
            assert!(matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Unknown), "{error}");
        }
        assert!(start.elapsed() < Duration::from_secs(2), "{:?}", start.elapsed());
        server.restart().await;
        until_ok(async || redis.put(&key("kill"), record("x", LONG)).await).await;
        assert_eq!(next_notice(&mut watch).await, Notice::Retry);
        until_ok(async || redis.begin(&key("kill"), begin(9)).await).await;
    }
}

/// Fails if an idle handle notices a restart only when its first operation fails.
#[tokio::test]
async fn idle_handle_reconnects_after_a_restart() {
    let mut server = Server::start();
    let redis = Redis::connect(&server.url(), "idle").await.unwrap();
    let before = server.inboxes().await;
    server.kill();
    server.restart().await;
    let start = Instant::now();
    while server.inboxes().await.is_empty() {
        assert!(start.elapsed() < Duration::from_secs(10));
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert_ne!(server.inboxes().await, before);
    lead(&redis, &key("idle"), 1).await;
}

/// Fails if more than three commands wait for their timeout.
#[tokio::test]
async fn hung_server_delays_three_commands() {
    let server = Server::start();
    let timeout = Duration::from_millis(500);
    let redis = Redis::builder("hung").command_timeout(timeout).connect(&server.url()).await.unwrap();
    redis.put(&key("hung"), record("x", LONG)).await.unwrap();
    server.pause();
    let start = Stopwatch::start();
    for number in 0..50 {
        let error = redis.put(&key("hung"), record("y", LONG)).await.unwrap_err();
        // The third timeout may be that of a ping.
        let expected = if number < 2 { ErrorKind::Unknown } else { ErrorKind::Unavailable };
        assert!(number == 2 || error.kind() == expected, "operation {number}: {error}");
        assert!(
            error.to_string().contains("redis did not answer in time"),
            "the error does not name the cause: {error}"
        );
    }
    assert!(start.elapsed() < Duration::from_secs(3), "{:?}", start.elapsed());
    server.resume();
    until_ok(async || redis.put(&key("hung"), record("z", LONG)).await).await;
    assert_eq!(&until_ok(async || redis.get(&key("hung")).await).await.unwrap().payload[..], b"z");
}

/// Fails if a refused write changes the state, or if its error does not name the remedy.
#[tokio::test]
async fn write_is_refused_without_memory() {
    let server = Server::start();
    let redis = Redis::connect(&server.url(), "oom").await.unwrap();
    let (fence, _watch) = lead(&redis, &key("oom"), 1).await;
    let () = server.run(&["CONFIG", "SET", "maxmemory", "1"]).await;
    for size in [10, 20_000] {
        let error = redis.complete(&key("oom"), Owner(1), fence, record(noise(size), LONG)).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Refused, "{error}");
        assert!(error.to_string().contains("maxmemory"), "{error}");
        let error = redis.put(&key("oom"), record(noise(size), LONG)).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Refused, "{error}");
    }
    let () = server.run(&["CONFIG", "SET", "maxmemory", "0"]).await;
    let completed = redis.complete(&key("oom"), Owner(1), fence, record("x", LONG)).await.unwrap();
    assert_eq!(completed, Completed::Stored, "a refused attempt changed the state");
}

/// The address may lead to another server after a failover.
///
/// Fails if the connection to a server that refuses writes is kept.
#[tokio::test]
async fn connection_to_a_demoted_primary_is_replaced() {
    let (server, primary) = (Server::start(), Server::start());
    let proxy = Proxy::start(server.port()).await;
    let redis = Redis::connect(&proxy.url(), "demoted").await.unwrap();
    redis.put(&key("demoted"), record("x", LONG)).await.unwrap();
    let connections = proxy.traffic().len();
    let () = server.run(&["REPLICAOF", "127.0.0.1", &primary.port().to_string()]).await;
    let error = redis.put(&key("demoted"), record("y", LONG)).await.unwrap_err();
    // The kind depends on whether the heartbeat has noticed it first.
    assert!(error.to_string().contains("read-only replica"), "{error}");
    let () = server.run(&["REPLICAOF", "NO", "ONE"]).await;
    until_ok(async || redis.put(&key("demoted"), record("z", LONG)).await).await;
    assert!(proxy.traffic().len() > connections, "no new connection was made");
}

#[tokio::test]
async fn begin_finds_the_result_after_a_lost_message() {
    let server = Server::start();
    let proxy = Proxy::start(server.port()).await;
    let leader = Redis::connect(&server.url(), "lost").await.unwrap();
    let redis = Redis::connect(&proxy.url(), "lost").await.unwrap();
    proxy.drop_messages(true);
    let (fence, _watch) = lead(&leader, &key("lost"), 1).await;
    let (followed, mut watch) = follow(&redis, &key("lost"), 2).await;
    let lifetimes = Lifetimes { keep: LONG, ..Lifetimes::default() };
    let kept = Record { lifetimes, ..record("x", Duration::ZERO) };
    leader.complete(&key("lost"), Owner(1), fence, kept).await.unwrap();
    match redis.begin(&key("lost"), Begin { followed, ..begin(3) }).await.unwrap() {
        Begun::Hit(found) => assert_eq!((found.fence, &found.payload[..]), (fence, &b"x"[..])),
        other => panic!("expected a hit, got {other:?}"),
    }
    // The first message to arrive is that of the next flight, so the other one was lost.
    proxy.drop_messages(false);
    let (next, _watch) = lead(&leader, &key("lost"), 4).await;
    follow(&redis, &key("lost"), 5).await;
    leader.complete(&key("lost"), Owner(4), next, record("y", LONG)).await.unwrap();
    assert!(matches!(next_notice(&mut watch).await, Notice::Landed(landed, _) if landed == next));
}

/// The network closes all connections and refuses new ones.
#[tokio::test]
async fn operations_fail_quickly_while_connections_are_refused() {
    let server = Server::start();
    let proxy = Proxy::start(server.port()).await;
    let redis = Redis::connect(&proxy.url(), "network").await.unwrap();
    redis.put(&key("network"), record("x", LONG)).await.unwrap();
    proxy.refuse(true);
    proxy.cut();
    let start = Stopwatch::start();
    for _ in 0..20 {
        let error = redis.get(&key("network")).await.unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Unknown), "{error}");
    }
    assert!(start.elapsed() < Duration::from_secs(2), "{:?}", start.elapsed());
    proxy.refuse(false);
    assert!(until_ok(async || redis.get(&key("network")).await).await.is_some());
}

/// Fails if a dropped operation makes later ones receive the wrong reply.
#[tokio::test]
async fn dropped_operation_does_not_affect_others() {
    let server = Server::start();
    let proxy = Proxy::start(server.port()).await;
    let redis = Redis::connect(&proxy.url(), "dropped").await.unwrap();
    for number in 0..50 {
        redis.put(&key(&format!("dropped {number}")), record(format!("{number}"), LONG)).await.unwrap();
    }
    for round in 0..20_u128 {
        for number in 0..50 {
            let key = key(&format!("dropped {number}"));
            // Dropped before it was sent, while it was in flight, or just before its end.
            let mut begin = Box::pin(redis.begin(&key, begin(round)));
            for _ in 0..round % 5 {
                tokio::select! {
                    biased;
                    _ = &mut begin => break,
                    () = tokio::task::yield_now() => {}
                }
            }
        }
        let number = round * 2;
        assert_eq!(hit(&redis, &key(&format!("dropped {number}"))).await.payload, format!("{number}"));
    }
}

/// A caller that follows another replica has waited already, and the result may be in Redis.
///
/// Fails if it is refused because Redis was slow, or if requests still wait for a slow Redis.
#[tokio::test]
async fn slow_server_is_asked_for_callers_that_follow_only() {
    let server = Server::start();
    let proxy = Proxy::start(server.port()).await;
    let redis = Redis::connect(&proxy.url(), "slow").await.unwrap();
    let (fence, _watch) = lead(&redis, &key("followed"), 1).await;
    proxy.delay(Duration::from_millis(400));
    for owner in 2..5 {
        assert!(!redis.is_slow(&key("a")));
        follow(&redis, &key("followed"), owner).await;
    }
    assert!(redis.is_slow(&key("a")));
    let start = Stopwatch::start();
    let error = redis.begin(&key("new"), begin(1)).await.unwrap_err();
    assert!(error.to_string().contains("longer than 250ms"), "{error}");
    assert!(start.elapsed() < Duration::from_millis(400));
    let follows = Begin { followed: fence, ..begin(5) };
    assert!(matches!(redis.begin(&key("followed"), follows).await.unwrap(), Begun::Follow { .. }));
}

/// Fails if a result is given up because one connection still leads to a former primary: the flight must try again.
#[tokio::test]
async fn result_is_refused_for_good_only_without_memory() {
    let server = Server::start();
    let redis = Redis::connect(&server.url(), "refused").await.unwrap();
    for (command, kind) in [
        (["CONFIG", "SET", "maxmemory", "1"].as_slice(), ErrorKind::Refused),
        (&["REPLICAOF", "127.0.0.1", "1"], ErrorKind::Unavailable),
    ] {
        let (fence, _watch) = lead(&redis, &key(command[0]), 1).await;
        let () = server.run(command).await;
        let error = redis.complete(&key(command[0]), Owner(1), fence, record("x", LONG)).await.unwrap_err();
        assert_eq!(error.kind(), kind, "{error}");
        let () = server.run(&["CONFIG", "SET", "maxmemory", "0"]).await;
    }
}
