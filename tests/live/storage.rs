//! The data in Redis: its lifetimes, and its consistency.

use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};
use tower_singleflight::{
    Key,
    backend::{Backend, Begin, Begun, Completed, Found, Lifetimes, Notice, Owner, Reason, Record, Tags, Uncacheable},
};

use crate::support::{
    PATIENCE, Server,
    calls::{LONG, begin, follow, hit, key, lead, next_notice, noise, record},
    fleet::lead_and_die,
    forge, patient,
};

/// Fails if a record or a state is ever stored without a lifetime, or outlives it by a millisecond.
#[tokio::test]
async fn lifetimes_are_exact_to_the_millisecond() {
    let server = Server::start();
    let retention = Duration::from_millis(50);
    let redis = patient("ttl").state_retention(retention).connect(&server.url()).await.unwrap();
    for ms in [1_i64, 100, 1100] {
        let key = key(&format!("ttl {ms}"));
        let ttl = async |kind: &str| server.run::<i64>(&["PTTL", &forge::name("ttl", &key, kind)]).await;
        let start = Instant::now();
        let (fence, _watch) = lead(&redis, &key, 1).await;
        let lease = i64::try_from(LONG.as_millis()).unwrap();
        let left = ttl("s").await;
        assert!((lease - start.elapsed().as_millis() as i64..=lease + 50).contains(&left), "{left}");
        let fresh = Duration::from_millis(ms.unsigned_abs());
        redis.complete(&key, Owner(1), fence, record("x", fresh)).await.unwrap();
        let left = ttl("r").await;
        // On a busy machine, a short lifetime may be over already. Redis rounds it.
        let may_be_over = start.elapsed() + Duration::from_millis(2) >= fresh;
        assert!(left <= ms && (left > 0 || may_be_over && left != -1), "{left} of {ms} ms");
        sleep(fresh + Duration::from_millis(1)).await;
        assert_eq!(ttl("r").await, -2, "the record of {ms} ms has expired");
        assert!(redis.get(&key).await.unwrap().is_none());
    }
}

/// Fails if a large record keeps the lifetime of its upload.
#[tokio::test]
async fn large_record_gets_its_own_lifetime() {
    let server = Server::start();
    let redis = patient("large").connect(&server.url()).await.unwrap();
    for (owner, lifetime) in [(1, LONG), (2, LONG / 2)] {
        let ttl = async || server.run::<u64>(&["PTTL", &forge::name("large", &key("large"), "r")]).await;
        let whole = u64::try_from(lifetime.as_millis()).unwrap();
        let large = || record(noise(20_000), lifetime);
        let (fence, _watch) = lead(&redis, &key("large"), owner).await;
        redis.complete(&key("large"), Owner(owner), fence, large()).await.unwrap();
        assert!(ttl().await <= whole && ttl().await > whole * 9 / 10);
        redis.put(&key("large"), large()).await.unwrap();
        assert!(ttl().await <= whole && ttl().await > whole * 9 / 10);
        redis.invalidate(&key("large")).await.unwrap();
    }
}

/// Fails if a lifetime below a millisecond becomes zero, which Redis refuses.
#[tokio::test]
async fn lifetime_below_a_millisecond_is_rounded_up() {
    let server = Server::start();
    let redis = patient("short").connect(&server.url()).await.unwrap();
    for nanos in [0, 1, 999_999] {
        let record = record("x", Duration::from_nanos(nanos));
        redis.put(&key("short"), record.clone()).await.unwrap();
        let (fence, _watch) = lead(&redis, &key("led"), nanos.into()).await;
        assert_eq!(redis.complete(&key("led"), Owner(nanos.into()), fence, record).await.unwrap(), Completed::Stored);
        sleep(Duration::from_millis(3)).await;
    }
    let endless = Lifetimes { fresh: Duration::MAX, stale: Duration::MAX, keep: Duration::MAX };
    let endless =
        Record { lifetimes: endless, cost: Duration::MAX, trace: None, tags: Tags::default(), payload: "x".into() };
    redis.put(&key("endless"), endless).await.unwrap();
    assert!(hit(&redis, &key("endless")).await.is_fresh());
}

/// Fails if a shorter lease or an abort shortens the lifetime of the state, or if the state never expires.
#[tokio::test]
async fn state_expires_after_its_retention() {
    let server = Server::start();
    let retention = Duration::from_secs(40);
    let redis = patient("state").state_retention(retention).connect(&server.url()).await.unwrap();
    let name = forge::name("state", &key("state"), "s");
    let begin = Begin { lease: 2 * retention, ..begin(1) };
    redis.begin(&key("state"), begin).await.unwrap();
    redis.renew(&key("state"), Owner(1), Duration::from_micros(1)).await.unwrap();
    let left: i64 = server.run(&["PTTL", &name]).await;
    assert!(left > 60_000, "a shorter lease shortened it: {left}");
    redis.abort(&key("state"), Owner(1), Reason::Retry).await.unwrap();
    let left: i64 = server.run(&["PTTL", &name]).await;
    assert!(left > 60_000, "an abort shortened it: {left}");
    assert!(left <= 4 * 40_000, "it outlasts its lease and the retention: {left}");
}

/// Fails if the upload of a large record remains, stored or not.
#[tokio::test]
async fn upload_of_a_large_record_is_removed() {
    let server = Server::start();
    let redis = patient("upload").connect(&server.url()).await.unwrap();
    let large = || record(noise(20_000), LONG);
    let (fence, _watch) = lead(&redis, &key("upload"), 1).await;
    let complete = async |owner| redis.complete(&key("upload"), Owner(owner), fence, large()).await.unwrap();
    assert_eq!(complete(2).await, Completed::Superseded);
    assert_eq!(complete(1).await, Completed::Stored);
    assert_eq!(complete(1).await, Completed::Stored, "a retry");
    redis.put(&key("upload"), large()).await.unwrap();
    let names: Vec<String> = server.run(&["KEYS", "*:t:*"]).await;
    assert_eq!(names, Vec::<String>::new());
}

/// Fails if the state expires before a lease, an uncacheable time, or a record that depends on it.
#[tokio::test]
async fn state_outlives_leases_and_records() {
    let server = Server::start();
    let redis = patient("kept").state_retention(Duration::from_millis(20)).connect(&server.url()).await.unwrap();
    let short = |owner| Begin { lease: Duration::from_secs(60), ..begin(owner) };
    let is_kept = async |key: &Key| {
        let left: i64 = server.run(&["PTTL", &forge::name("kept", key, "s")]).await;
        assert!(left > 3_000_000, "{left} ms");
    };
    let [renewed, uncacheable, put, found] = ["renewed", "uncacheable", "put", "found"].map(key);
    redis.begin(&renewed, short(1)).await.unwrap();
    redis.renew(&renewed, Owner(1), LONG).await.unwrap();
    is_kept(&renewed).await;
    for owner in 1..=2 {
        redis.begin(&uncacheable, short(owner)).await.unwrap();
        let result = Uncacheable { ttl: LONG, waited: true, evicts: false };
        redis.abort(&uncacheable, Owner(owner), Reason::Uncacheable(result)).await.unwrap();
    }
    is_kept(&uncacheable).await;
    redis.begin(&put, short(1)).await.unwrap();
    redis.put(&put, record("x", LONG)).await.unwrap();
    is_kept(&put).await;
    let lifetimes = Lifetimes { keep: LONG, ..Lifetimes::default() };
    redis.put(&found, Record { lifetimes, ..record("x", Duration::ZERO) }).await.unwrap();
    redis.begin(&found, short(1)).await.unwrap();
    is_kept(&found).await;
}

#[tokio::test]
async fn success_resets_the_count_of_dead_leaders() {
    let server = Server::start();
    let redis = patient("dead").connect(&server.url()).await.unwrap();
    let key = key("dead");
    let dies = async |owner| {
        let leader = patient("dead").connect(&server.url()).await.unwrap();
        lead_and_die(&server, leader, &key, owner).await;
    };
    dies(1).await;
    dies(2).await;
    let (fence, _watch) = lead(&redis, &key, 3).await;
    redis.complete(&key, Owner(3), fence, record("x", Duration::ZERO)).await.unwrap();
    // Longer than the record, which lives for 1 ms.
    sleep(Duration::from_millis(2)).await;
    dies(4).await;
    lead(&redis, &key, 5).await;
}

/// Redis can evict the upload of a large record before the script runs.
///
/// Fails if the script changes the state in that case.
#[tokio::test]
async fn evicted_upload_changes_nothing() {
    let server = Server::start();
    let redis = patient("gone").connect(&server.url()).await.unwrap();
    let key = key("gone");
    redis.put(&key, record("old", Duration::ZERO)).await.unwrap();
    let (fence, _watch) = lead(&redis, &key, 1).await;
    let [record, state, ready] = ["r", "s", "t:1"].map(|kind| forge::name("gone", &key, kind));
    let run = async |script: &str, args: &[&str]| -> u64 {
        let shared = [
            include_str!("../../src/backend/redis/scripts/fields.lua"),
            include_str!("../../src/backend/redis/scripts/lib.lua"),
            include_str!("../../src/backend/redis/scripts/flight.lua"),
            include_str!("../../src/backend/redis/scripts/variants.lua"),
        ];
        let source = [&shared.concat(), script].concat();
        server.run(&[&["EVAL", &source, "3", &record, &state, &ready], args].concat()).await
    };
    let digest = key.digest().to_string();
    let before: Vec<String> = server.run(&["HGETALL", &state]).await;
    let put = include_str!("../../src/backend/redis/scripts/put.lua");
    assert_eq!(run(put, &["1", "1000", &digest, "channel"]).await, 0);
    let complete = include_str!("../../src/backend/redis/scripts/complete.lua");
    let (owner, fence) = (format!("{:032x}", 1), fence.0.to_string());
    assert_eq!(run(complete, &[&owner, &fence, &fence, "1000", &digest, "channel"]).await, 2);
    assert_eq!(server.run::<Vec<String>>(&["HGETALL", &state]).await, before);
}

/// The limit includes the header and the key.
#[tokio::test]
async fn inline_limit_decides_if_a_message_contains_the_record() {
    let server = Server::start();
    let connect = async || patient("inline").inline_limit(1000).connect(&server.url()).await.unwrap();
    let (a, b) = (connect().await, connect().await);
    let overhead = forge::record(&key("inline 0"), 1, [0; 3], b"").len();
    for (number, size, inline) in [(0, 1000 - overhead, true), (1, 1001 - overhead, false)] {
        let key = key(&format!("inline {number}"));
        let (fence, _watch) = lead(&a, &key, 1).await;
        let (_, mut watch) = follow(&b, &key, 2).await;
        a.complete(&key, Owner(1), fence, record(vec![7; size], LONG)).await.unwrap();
        let Notice::Landed(_, found) = next_notice(&mut watch).await else { panic!("expected a result") };
        assert_eq!(found.is_some(), inline, "{size} bytes");
        assert_eq!(hit(&b, &key).await.payload.len(), size);
    }
}

/// A record can be replaced between a script and the read that follows it.
///
/// Fails if the fence or age of one record is returned with the payload of another.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn hit_never_mixes_two_records() {
    let server = Server::start();
    let connect = async || patient("mixture").connect(&server.url()).await.unwrap();
    let key = key("mixture");
    let writer = connect().await;
    let put = async |number: u32| writer.put(&key, record(number.to_be_bytes().to_vec(), LONG)).await.unwrap();
    put(0).await;
    let mut readers = tokio::task::JoinSet::new();
    for reader in 0..3 {
        let (redis, key) = (connect().await, key.clone());
        readers.spawn(async move {
            let seen = |found: &Found| (found.fence, u32::from_be_bytes(found.payload[..].try_into().unwrap()));
            let mut last = seen(&hit(&redis, &key).await);
            let (mut replaced, mut round) = (0, 0);
            while replaced < 200 {
                round += 1;
                let found = match round % 2 {
                    0 => redis.get(&key).await.unwrap().expect("the record is never deleted"),
                    _ => hit(&redis, &key).await,
                };
                let seen = seen(&found);
                assert!(found.age < LONG / 2);
                assert_eq!(seen.0 > last.0, seen.1 > last.1, "reader {reader}: {last:?}, then {seen:?}");
                assert!(seen >= last, "reader {reader}: {last:?}, then {seen:?}");
                replaced += u32::from(seen > last);
                last = seen;
            }
        });
    }
    let write = async {
        for number in 1..=u32::MAX {
            put(number).await;
        }
    };
    tokio::select! {
        () = write => unreachable!(),
        read = timeout(PATIENCE, readers.join_all()) => assert!(read.is_ok(), "reads and writes do not overlap"),
    }
}

/// Fails if a lease lasts longer than its length after the clock of Redis stepped back. Here its end is moved instead.
#[tokio::test]
async fn lease_is_not_longer_after_a_step_of_the_clock() {
    let server = Server::start();
    let redis = patient("clock").connect(&server.url()).await.unwrap();
    let (key, lease) = (key("clock"), LONG);
    assert!(matches!(redis.begin(&key, Begin { lease, ..begin(1) }).await.unwrap(), Begun::Lead { .. }));
    let _: u64 = server.run(&["HINCRBY", &forge::name("clock", &key, "s"), "d", "300000000"]).await;
    for _ in 0..2 {
        match redis.begin(&key, begin(2)).await.unwrap() {
            Begun::Follow { left, .. } => assert!(left <= lease, "{left:?}"),
            other => panic!("expected to follow, got {other:?}"),
        }
    }
}
