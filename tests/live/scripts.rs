//! The Lua scripts: they behave like the model, and need as few keys and round trips as possible.
//!
//! Repeated on: versions.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    time::Duration,
};

use proptest::{prelude::*, test_runner::TestRunner};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
};
use tower_singleflight::{
    Key,
    backend::{Backend, Completed, Owner, Purge, Reason, Redis, Tag, Uncacheable},
};

use crate::{
    histories::flights::{END, family, histories, on_backend, on_model},
    support::{
        Proxy, Server,
        calls::{LONG, begin, follow, hit, key, lead, noise, record, until_ok},
        forge, patient,
    },
};

#[test]
fn scripts_agree_with_the_model() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let server = Server::start();
    let replicas: [Redis; 3] = runtime.block_on(async {
        let connect = async || {
            let redis = patient("history").connect(&server.url()).await.unwrap();
            // A history completes flights that other replicas began. A replica that has not read the purge watermark yet would store
            // a record that counts as purged. `put` waits for the watermark.
            redis.put(&key("watermark"), record("", LONG)).await.unwrap();
            redis
        };
        [connect().await, connect().await, connect().await]
    });
    let (mut run, families) = (0_u32, Cell::new(0));
    let config = ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(300) };
    let mut runner = TestRunner::new(config);
    let mut run = |history: Vec<_>| {
        run += 1;
        let keys = family(Key::builder("history").part(run.to_be_bytes()).finish());
        let expected = on_model(&history, true);
        let end = async || {
            let end = u64::try_from(END.as_micros()).unwrap();
            for key in &keys {
                server.publish_to_all("history", &forge::message(3, key.digest(), end, b"")).await;
            }
            true
        };
        let with =
            history.iter().zip(&expected).filter(|(on, (_, told))| told.iter().any(|(place, _)| place.1 != on.0));
        families.set(families.get() + with.count());
        let seen = runtime.block_on(on_backend(&replicas, &keys, &history, &expected, end, async || {}));
        prop_assert_eq!(seen, expected);
        Ok(())
    };
    let run = RefCell::new(&mut run);
    runner.run(&histories(60), |history| (run.borrow_mut())(history)).unwrap();
    assert!(families.get() > 100, "only {} histories invalidated flights of variants", families.get());
}

/// A cluster refuses a script whose keys are in two slots. The slots are compared as well, for keys with braces.
#[tokio::test]
async fn script_uses_one_cluster_slot() {
    let server = Server::start_with(&["--cluster-enabled", "yes"]);
    server.add_slots(0..16384).await;
    let url = server.url().replace("redis://", "redis-cluster://");
    let redis = patient("slots").connect(&url).await.unwrap();
    for part in ["", "{x}", "}{", "{}", "\0"] {
        let key = key(part);
        let variants = ["", "{x}", "}{"].map(|value| key.variant(value));
        let mut slots = Vec::new();
        for key in variants.iter().chain([&key]) {
            for kind in ["r", "s", "t:0123"] {
                slots.push(server.run::<u16>(&["CLUSTER", "KEYSLOT", &forge::name("slots", key, kind)]).await);
            }
        }
        assert!(slots.iter().all(|slot| *slot == slots[0]), "{part:?}: {slots:?}");
        // The cluster needs a moment until it is ready.
        until_ok(async || redis.begin(&key, begin(1)).await).await;
        every_operation(&redis, &key, async |_| {}).await;
        every_operation(&redis, &variants[0], async |_| {}).await;
        redis.invalidate(&key).await.unwrap();
        redis.purge(Purge::Tags(vec![Tag::new(part)])).await.unwrap();
    }
}

/// `MONITOR` shows every command of a script. A cluster could not place a script that uses undeclared keys.
#[tokio::test]
async fn script_uses_only_declared_keys() {
    let server = Server::start();
    let redis = patient("declared").connect(&server.url()).await.unwrap();
    let counts = declared(&server, async || {
        let key = key("declared");
        for key in [&key, &key.variant("one")] {
            every_operation(&redis, key, async |_| {}).await;
        }
        lead(&redis, &key.variant("two"), 1).await;
        redis.put(&key, record("x", LONG)).await.unwrap();
    });
    // The state; also the record; also an upload. Variants declare one more key.
    let expected = BTreeSet::from([(false, 1), (false, 2), (false, 3), (true, 2), (true, 3), (true, 4)]);
    assert_eq!(counts.await, expected);
}

/// Asserts that the scripts of these operations use only declared keys. Returns the numbers of keys, with `true` for a
/// variant or a lock.
pub async fn declared(server: &Server, operations: impl AsyncFnOnce()) -> BTreeSet<(bool, usize)> {
    let mut monitor = BufReader::new(TcpStream::connect(("127.0.0.1", server.port())).await.unwrap());
    monitor.write_all(b"MONITOR\r\n").await.unwrap();
    let mut lines = monitor.lines();
    assert_eq!(lines.next_line().await.unwrap().unwrap(), "+OK");
    operations().await;
    let () = server.run(&["ECHO", "the end"]).await;
    let (mut declared, mut counts) = (Vec::<String>::new(), BTreeSet::new());
    loop {
        let line = lines.next_line().await.unwrap().unwrap();
        let (from, words) = line.split_once("] ").unwrap();
        let words: Vec<&str> = words[1..words.len() - 1].split("\" \"").collect();
        match words[0].to_ascii_uppercase().as_str() {
            "ECHO" => break counts,
            "EVAL" | "EVALSHA" => {
                let count: usize = words[2].parse().unwrap();
                declared = words[3..3 + count].iter().map(|&name| name.to_owned()).collect();
                // The heartbeat and the sweeper run at any time.
                if !declared[0].contains(":probe:") && !support::proxy::is_of_sweeper(words[1]) {
                    counts.insert((!declared[0].contains("}:"), count));
                }
            }
            command if from.ends_with("lua") && !["TIME", "PUBLISH", "PUBSUB", "INFO"].contains(&command) => {
                let names = if command == "RENAME" { &words[1..3] } else { &words[1..2] };
                for name in names {
                    assert!(declared.iter().any(|declared| declared == name), "{declared:?}: {line}");
                }
            }
            _ => {}
        }
    }
}

/// Calls every operation in all of its forms. Calls `done` after each.
async fn every_operation(redis: &Redis, key: &Key, done: impl AsyncFn(&str)) {
    let (fence, _watch) = lead(redis, key, 1).await;
    done("begin").await;
    redis.renew(key, Owner(1), LONG).await.unwrap();
    done("renew").await;
    assert_eq!(redis.complete(key, Owner(1), fence, record("x", LONG)).await.unwrap(), Completed::Stored);
    done("complete").await;
    hit(redis, key).await;
    done("hit").await;
    redis.get(key).await.unwrap().unwrap();
    done("get").await;
    redis.put(key, record("y", LONG)).await.unwrap();
    done("put").await;
    redis.invalidate(key).await.unwrap();
    done("invalidate").await;
    redis.put(key, record(noise(20_000), LONG)).await.unwrap();
    done("put of a large record").await;
    redis.invalidate(key).await.unwrap();
    done("invalidate").await;
    let (fence, _watch) = lead(redis, key, 3).await;
    done("begin").await;
    let large = record(noise(20_000), Duration::ZERO);
    assert_eq!(redis.complete(key, Owner(3), fence, large).await.unwrap(), Completed::Stored);
    done("complete with a large record").await;
    lead(redis, key, 4).await;
    done("begin").await;
    let uncacheable = Uncacheable { ttl: Duration::from_micros(1), waited: true, evicts: true };
    redis.abort(key, Owner(4), Reason::Uncacheable(uncacheable)).await.unwrap();
    done("abort").await;
}

/// `PEXPIRE` deletes a key if the lifetime passes while the command runs. The proxy forces that race with a lifetime of zero.
///
/// Fails if a script writes the header of a large record after its `PEXPIRE`, which leaves a fragment that never expires.
#[tokio::test]
async fn record_that_expires_within_its_script_leaves_no_key() {
    let server = Server::start();
    let proxy = Proxy::start(server.port()).await;
    proxy.rewrite_scripts("'PEXPIRE', record_key, ", "'PEXPIRE', record_key, 0 * ");
    let connect = async |url: String| patient("expiry").connect(&url).await.unwrap();
    let leader = connect(proxy.url()).await;
    let follower = connect(server.url()).await;

    let assert_gone = async |key: &Key, script: &str| {
        let commands: String = server.run(&["INFO", "commandstats"]).await;
        assert!(commands.contains("cmdstat_setrange:"), "{script} has not written the header");
        let left: i64 = server.run(&["PTTL", &forge::name("expiry", key, "r")]).await;
        assert_eq!(left, -2, "{script} has left a key with this TTL, where -1 means none");
    };

    // For a follower, the record is kept beyond its own lifetime, and the script writes the longer one into the header.
    let completed = key("completed");
    let (fence, _watch) = lead(&leader, &completed, 1).await;
    let _following = follow(&follower, &completed, 2).await;
    let () = server.run(&["CONFIG", "RESETSTAT"]).await;
    let stored = leader.complete(&completed, Owner(1), fence, record(noise(20_000), Duration::from_secs(60))).await;
    assert_eq!(stored.unwrap(), Completed::Stored);
    assert_gone(&completed, "complete.lua").await;

    let put = key("put");
    let () = server.run(&["CONFIG", "RESETSTAT"]).await;
    leader.put(&put, record(noise(20_000), LONG)).await.unwrap();
    assert_gone(&put, "put.lua").await;
}

/// Fails if an operation needs a second round trip although the server knows the scripts.
#[tokio::test]
async fn operation_takes_one_round_trip() {
    let server = Server::start();
    let proxy = Proxy::start(server.port()).await;
    let redis = patient("exchanges").connect(&proxy.url()).await.unwrap();
    every_operation(&redis, &key("first"), async |_| {}).await;
    for key in [key("second"), key("second").variant("one"), key("second").variant("two")] {
        let before = Cell::new(proxy.exchanges());
        every_operation(&redis, &key, async |what| {
            let now = proxy.exchanges();
            assert_eq!(now - before.replace(now), 1, "round trips of {what}");
        })
        .await;
    }
}

#[tokio::test]
async fn known_record_is_read_without_a_script() {
    let server = Server::start();
    let proxy = Proxy::start(server.port()).await;
    let redis = patient("known").connect(&proxy.url()).await.unwrap();
    for (key, read) in [(key("known"), &["MGET"][..]), (key("known").variant("one"), &["MGET", "HGET"])] {
        assert_plain_read(&server, &proxy, &redis, &key, read).await;
    }
}

/// `plain` are the commands of a read without a script. For a variant it includes the floor of its primary key.
async fn assert_plain_read(server: &Server, proxy: &Proxy, redis: &Redis, key: &Key, plain: &[&str]) {
    let commands = || proxy.commands();
    redis.put(key, record("x", LONG)).await.unwrap();
    assert!(redis.get_if_known_fresh(key).is_none(), "a record that was put is known");
    hit(redis, key).await;
    let (before, exchanges) = (commands().len(), proxy.exchanges());
    for _ in 0..5 {
        let read = redis.get_if_known_fresh(key).expect("the record is known");
        // It is moved to the heap with each hit. About half of it belongs to the client library.
        assert!(size_of_val(&read) < 2560, "the future of a hit has {} bytes", size_of_val(&read));
        let read = read.await.unwrap();
        assert_eq!(&read.expect("the record exists").payload[..], b"x");
    }
    assert_eq!(commands()[before..], plain.repeat(5));
    assert_eq!(proxy.exchanges() - exchanges, 5);
    // Another replica replaces the record. The plain read detects that, and asks for the age of the new record.
    let other = patient("known").connect(&server.url()).await.unwrap();
    other.put(key, record("y", LONG)).await.unwrap();
    let before = commands().len();
    let read = async || redis.get_if_known_fresh(key).expect("the record is known").await.unwrap();
    for _ in 0..2 {
        assert_eq!(&read().await.expect("the record exists").payload[..], b"y");
    }
    assert_eq!(commands()[before..], [plain, &["PTTL", "GETRANGE"], plain].concat());

    other.invalidate(key).await.unwrap();
    assert_eq!(read().await, None);
    assert!(redis.get_if_known_fresh(key).is_none(), "the removed record is still known");
    lead(redis, key, 1).await;
}

/// Fails if bodies above 64 KiB delay small commands.
#[tokio::test]
async fn large_bodies_use_a_separate_connection() {
    let server = Server::start();
    let proxy = Proxy::start(server.port()).await;
    let redis = patient("bulk").connect(&proxy.url()).await.unwrap();
    let key = key("bulk");
    redis.put(&key, record(noise(100_000), LONG)).await.unwrap();
    hit(&redis, &key).await;
    for _ in 0..5 {
        hit(&redis, &key).await;
    }
    let data = proxy.traffic().into_iter().filter(|traffic| !traffic.subscribed && traffic.exchanges > 0);
    let mut received: Vec<_> = data.map(|traffic| traffic.received).collect();
    received.sort_unstable();
    // Only the first read used the connection for commands, because the size was unknown. It was sent twice, because the
    // server did not know the script.
    let [commands, bodies] = received[..] else { panic!("expected two connections for commands: {received:?}") };
    assert!(commands < 250_000 && bodies > 500_000, "{received:?}");
}
