//! Lock scripts in Redis, compared with the model.
//!
//! Repeated on: versions, managed.

use std::{
    cell::Cell,
    collections::BTreeSet,
    time::{Duration, Instant},
};

use proptest::{prelude::*, test_runner::TestRunner};
use tokio::time::timeout;
use tower_singleflight::{
    backend::{
        Fence,
        contract::{LockName, LockReplica},
    },
    protocol::lock::{Acquire, Acquired, Extended, Grant, Release},
};

use crate::{
    histories::locks::{END, Event, LINGERED, REPLICAS, histories, on_model, on_store},
    support::{
        Server,
        calls::{LONG, PATIENCE},
        fleet::until,
        forge,
        locks::{acquire, ask, back, floor_lifetime, floor_of, grant, lock_keys, waiting},
        patient,
        server::INBOXES,
    },
};

/// Evicts a lock unless it has a queue, which would be lost.
const EVICT: &str = "
    if redis.call('GETRANGE', KEYS[1], 21, 24) == string.rep(string.char(0), 4) then
        redis.call('DEL', KEYS[1])
    end
";

async fn replica(server: &Server, application: &str) -> LockReplica {
    patient(application).connect(&server.url()).await.unwrap().into()
}

/// Fails if the scripts differ from the model. For example, a late request has an effect, an unreachable caller is
/// granted the lock, a grant has other values than its request, or an undo removes a wrong floor. In every
/// other history, the lock is evicted before each step.
#[test]
fn lock_scripts_match_model() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let server = Server::start();
    let connect = async || replica(&server, "history").await;
    let (replicas, connection) =
        runtime.block_on(async { ([connect().await, connect().await, connect().await], server.connection().await) });
    let (runs, granted, unreachable) = (Cell::new(0_u32), Cell::new(0), Cell::new(0));
    let config = ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(300) };
    let mut runner = TestRunner::new(config);
    let run = |history: Vec<_>| {
        runs.set(runs.get() + 1);
        let name = runs.get().to_string();
        let (lock, [key, floor]) = (LockName::new(&name), lock_keys("history", &name));
        let expected = on_model(&history);
        granted.set(granted.get() + expected.iter().filter(|step| step.sent_grant.is_some()).count());
        unreachable.set(unreachable.get() + expected.iter().map(|step| step.after.unreachable).sum::<usize>());
        let ask = async |command: &[&str]| -> redis::Value {
            let mut ask = redis::cmd(command[0]);
            ask.arg(&command[1..]).query_async(&mut connection.clone()).await.unwrap()
        };
        let help = async |event| {
            match event {
                Event::Next if runs.get() % 2 == 0 => drop(ask(&["EVAL", EVICT, "1", &key]).await),
                // An exchange takes longer than a microsecond.
                Event::Next => {}
                Event::Short => until(redis::Value::Int(-2), async || ask(&["PTTL", &key]).await).await,
                Event::Gone => {
                    let listening = async || match ask(&["PUBSUB", "CHANNELS", INBOXES]).await {
                        redis::Value::Array(channels) => channels.len(),
                        other => panic!("expected channels, got {other:?}"),
                    };
                    until(REPLICAS, listening).await;
                }
                Event::Lingered => {
                    if i128::from(floor_lifetime(&server, &key).await) <= LINGERED.as_millis().cast_signed() {
                        ask(&["DEL", &floor]).await;
                    }
                }
                Event::End => {
                    let behind = [&END.seq.to_be_bytes()[..], format!("{:016x}", END.ticket).as_bytes()].concat();
                    server.publish_to_all("history", &forge::message(6, lock.digest(), END.fence.0, &behind)).await;
                }
            }
            true
        };
        let seen = runtime.block_on(on_store(&replicas, &lock, &history, &expected, connect, help));
        prop_assert_eq!(seen, expected);
        Ok(())
    };
    runner.run(&histories(51), run).unwrap();
    let (granted, unreachable) = (granted.get(), unreachable.get());
    assert!(
        granted > 200 && unreachable > 50,
        "too few events: {granted} grants by a release, {unreachable} skipped callers"
    );
}

/// One replica and its server.
struct Fixture {
    server: Server,
    redis: LockReplica,
}

async fn fixture() -> Fixture {
    let server = Server::start();
    let redis = replica(&server, "locks").await;
    Fixture { server, redis }
}

impl Fixture {
    async fn pttl(&self, name: &str) -> i64 {
        self.server.run(&["PTTL", name]).await
    }

    /// Returns all keys but the indexes, sorted. Those depend on the topology, and must list exactly the copies.
    async fn names(&self) -> Vec<String> {
        let mut names: Vec<String> = self.server.run(&["KEYS", "*"]).await;
        names.sort();
        let mut listed = Vec::new();
        for index in names.extract_if(.., |name| name.ends_with(['x', 'y'])).collect::<Vec<_>>() {
            listed.extend(self.server.run::<Vec<String>>(&["ZRANGE", &index, "0", "-1"]).await);
        }
        let copies = |names: &[String]| BTreeSet::from_iter(names.iter().filter(|name| name.ends_with(":c")).cloned());
        assert_eq!(copies(&listed), copies(&names));
        names
    }

    async fn another(&self) -> LockReplica {
        replica(&self.server, "locks").await
    }
}

/// Fails if the lifetime of the key is shorter than the lease. Fractions of a millisecond are rounded up.
#[tokio::test]
async fn lease_is_lifetime_of_key() {
    let at = fixture().await;
    let lock = LockName::new("lease");
    let [name, floor] = lock_keys("locks", "lease");
    for (nanos, ms) in [(3_600_000_000_000, 3_600_000), (3_599_999_000_001, 3_600_000), (7_200_000_000_000, 7_200_000)]
    {
        let ttl = Duration::from_nanos(nanos);
        let start = Instant::now();
        let assert_lasts = async |key: &str, whole: i64| {
            let left = if key == floor { floor_lifetime(&at.server, &name).await } else { at.pttl(key).await };
            // Some time has passed since the lease was granted, and Redis rounds it.
            let passed = i64::try_from(start.elapsed().as_millis()).unwrap() + 10;
            assert!((whole - passed..=whole).contains(&left), "{key}: {left} of {whole} ms, after {passed} ms");
        };
        grant(&at.redis, &lock, ask("a", ttl)).await;
        assert_lasts(&name, ms).await;
        at.redis.extend(&lock, "a", Some(1), 2 * ttl).await.unwrap();
        assert_lasts(&name, 2 * ms).await;
        assert_lasts(&floor, 2 * ms + 60_000).await;
        // A late request has no effect.
        at.redis.extend(&lock, "a", Some(0), ttl).await.unwrap();
        assert!(at.pttl(&name).await > ms, "{ms}");
        // The lease can be shortened, and so can the lifetime of the floor.
        at.redis.extend(&lock, "a", Some(1), ttl).await.unwrap();
        assert_lasts(&name, ms).await;
        assert_lasts(&floor, ms + 60_000).await;
        let () = at.server.run(&["FLUSHALL"]).await;
    }
    for nanos in [0, 1, 999_999] {
        grant(&at.redis, &lock, ask("a", Duration::from_nanos(nanos))).await;
        while at.pttl(&name).await != -2 {}
    }
    grant(&at.redis, &lock, ask("a", Duration::MAX)).await;
    let Acquired::Taken(left) = acquire(&at.redis, &lock, ask("b", LONG)).await else { panic!("the lock is taken") };
    assert!(left > LONG);
}

/// Fails if Redis has other keys than the lock, its copy, its floor and the index, or if they remain after a release or an undo that should
/// remove them.
#[tokio::test]
async fn release_and_undo_leave_at_most_floor() {
    let at = fixture().await;
    let lock = LockName::new("left");
    let [name, floor] = lock_keys("locks", "left");
    let many = Acquire { single_node: false, ..ask("a", LONG) };
    grant(&at.redis, &lock, many).await;
    let copy = format!("{name}:c");
    assert_eq!(at.names().await, [&*name, &copy]);
    assert!(at.redis.release(&lock, back("a")).await.unwrap());
    assert_eq!(at.names().await, [""; 0]);
    let first = grant(&at.redis, &lock, ask("a", LONG)).await;
    assert_eq!(at.names().await, [&*name, &copy, &floor]);
    let undo = Release { undo: true, ..back("a") };
    assert!(at.redis.release(&lock, undo).await.unwrap());
    assert_eq!(at.names().await, [""; 0]);
    let second = grant(&at.redis, &lock, ask("a", LONG)).await;
    assert!(at.redis.release(&lock, back("a")).await.unwrap());
    assert_eq!(at.names().await, [floor.as_str()]);
    // The undo keeps the floor of the previous holders.
    let third = grant(&at.redis, &lock, ask("a", LONG)).await;
    assert!(at.redis.release(&lock, undo).await.unwrap());
    assert_eq!(at.names().await, [floor.as_str()]);
    assert!(first < second && second < third);
    // The undo of a repeated attempt keeps the floor, because the earlier grant may have been used.
    let () = at.server.run(&["FLUSHALL"]).await;
    let again = grant(&at.redis, &lock, ask("a", LONG)).await;
    assert_eq!(grant(&at.redis, &lock, Acquire { seq: 2, ..ask("a", LONG) }).await, again);
    assert!(at.redis.release(&lock, Release { seq: 2, ..undo }).await.unwrap());
    assert_eq!(at.names().await, [floor.as_str()]);
    // A caller that gives up leaves no state.
    grant(&at.redis, &lock, many).await;
    acquire(&at.redis, &lock, waiting("b", 7)).await;
    at.redis.release(&lock, Release { ticket: Some(7), undo: true, ..back("b") }).await.unwrap();
    at.redis.release(&lock, undo).await.unwrap();
    assert_eq!(at.names().await, [floor.as_str()]);
}

/// Fails if a holder whose fence is below the floor lowers the floor.
#[tokio::test]
async fn floor_is_never_lowered() {
    let at = fixture().await;
    let lock = LockName::new("floor");
    let [_, floor] = lock_keys("locks", "floor");
    let fence = grant(&at.redis, &lock, ask("a", LONG)).await;
    let ahead = Fence(fence.0 + 1_000_000_000);
    at.server.set(&floor, ahead.0.to_be_bytes().to_vec(), Some(600_000)).await;
    assert_eq!(grant(&at.redis, &lock, Acquire { seq: 2, ..ask("a", LONG) }).await, fence);
    assert_eq!(floor_of(&at.server, &floor).await, Some(ahead));
    assert_eq!(at.redis.extend(&lock, "a", Some(3), LONG).await.unwrap(), Extended::Held(fence, 3));
    assert_eq!(floor_of(&at.server, &floor).await, Some(ahead));
    assert!(at.redis.raise(&lock, "a", fence.next()).await.unwrap());
    assert_eq!(floor_of(&at.server, &floor).await, Some(ahead));
    assert!(at.redis.release(&lock, Release { seq: 3, ..back("a") }).await.unwrap());
    assert_eq!(grant(&at.redis, &lock, ask("b", LONG)).await, ahead.next());
}

async fn micros(server: &Server) -> u64 {
    let (seconds, micros): (u64, u64) = server.run(&["TIME"]).await;
    seconds * 1_000_000 + micros
}

/// Fails if two names refer to the same lock, or a message reaches the callers of another lock.
#[tokio::test]
async fn lock_name_can_be_any_text() {
    let at = fixture().await;
    let other = at.another().await;
    let long = "x".repeat(1024);
    let mut names = vec!["{", "a}b{c", "with spaces", "\u{1F512}\u{0}\r\n", "a", "a}:f", "a:f", &long];
    for without_hash_tag in ["", "}"] {
        if at.server.hides_shards() {
            // The released names of these locks lie in two slots, and another name would allow a second holder on a single server.
            let refused = at.redis.acquire(&LockName::new(without_hash_tag), ask("0", LONG), None).await.unwrap_err();
            assert!(refused.to_string().contains("keys of several slots"), "{refused}");
        } else {
            names.push(without_hash_tag);
        }
    }
    let mut fences = Vec::new();
    for (number, name) in names.iter().enumerate() {
        let lock = LockName::new(name);
        let token = number.to_string();
        fences.push(grant(&at.redis, &lock, ask(&token, LONG)).await);
    }
    for (number, name) in names.iter().enumerate() {
        let lock = LockName::new(name);
        let (seen, _) = other.inspect(&lock).await.unwrap().expect("the lock is held");
        assert_eq!((seen.token, seen.fence), (number.to_string(), fences[number]), "{name:?}");
        assert!(seen.left > LONG / 2 && seen.left <= LONG);
        let mut grants = other.grants(&lock);
        acquire(&other, &lock, waiting("next", 1)).await;
        assert!(at.redis.release(&lock, back(&number.to_string())).await.unwrap());
        let sent_grant = timeout(PATIENCE, grants.next()).await.unwrap();
        assert_eq!(sent_grant, Some(Grant { ticket: 1, seq: 1, fence: fences[number].next() }), "{name:?}");
    }
    let mut expected = BTreeSet::new();
    for [lock, floor] in names.iter().map(|name| lock_keys("locks", name)) {
        expected.extend([format!("{lock}:c"), lock, floor]);
    }
    assert_eq!(at.names().await.into_iter().collect::<BTreeSet<_>>(), expected);
}

/// Fails if other callers receive changed metadata, or metadata outlives its holder.
#[tokio::test]
async fn metadata_can_be_any_text() {
    let at = fixture().await;
    let all: String = (0..=0x10_FFFF_u32).step_by(97).filter_map(char::from_u32).collect();
    for text in ["", "\u{0}", "\r\n$5\r\n", "{\"host\": \"a\"}", &all] {
        let lock = LockName::new("metadata");
        at.redis.acquire(&lock, ask("a", LONG), Some(text)).await.unwrap();
        let (_, taken) = at.redis.acquire(&lock, ask("b", LONG), Some("b")).await.unwrap();
        assert_eq!(taken.as_deref(), Some(text));
        let (_, seen) = at.redis.inspect(&lock).await.unwrap().expect("the lock is held");
        assert_eq!(seen.as_deref(), Some(text));
        at.redis.acquire(&lock, ask("a", LONG), None).await.unwrap();
        assert_eq!(at.redis.inspect(&lock).await.unwrap().expect("the lock is held").1, None);
        at.redis.release(&lock, back("a")).await.unwrap();
    }
}

/// Fails if a value of another program blocks a lock: one that never expires, or a floor that stops fences from
/// growing.
#[tokio::test]
async fn foreign_value_is_overwritten() {
    let at = fixture().await;
    let lock = LockName::new("foreign");
    let [name, floor] = lock_keys("locks", "foreign");
    // A lock that never expires, and a truncated one.
    let endless = format!("sfl\u{1}{}", "\0".repeat(29));
    let cut = &endless[..32];
    let junk: [&[&str]; 9] = [
        &["SET", &name, "x"],
        &["SET", &name, "sfl\u{1}"],
        &["SET", &name, cut],
        &["SET", &name, &endless],
        &["RPUSH", &name, "x"],
        &["RPUSH", &floor, "x"],
        &["SET", &floor, "junk"],
        &["SET", &floor, "12345678"],
        &["SET", &floor, "9007199254740993"],
    ];
    for command in junk {
        let () = at.server.run(&["FLUSHALL"]).await;
        let _: redis::Value = at.server.run(command).await;
        assert_eq!(at.redis.inspect(&lock).await.unwrap(), None, "{command:?}");
        assert_eq!(at.redis.extend(&lock, "a", Some(1), LONG).await.unwrap() == Extended::Gone, command[2] != endless);
        assert!(!at.redis.raise(&lock, "a", Fence(1)).await.unwrap());
        assert!(!at.redis.release(&lock, back("a")).await.unwrap());
        let now = Fence(micros(&at.server).await);
        let fence = grant(&at.redis, &lock, ask("a", LONG)).await;
        assert!(fence >= now && fence < Fence(now.0 + 60_000_000), "{command:?}");
        assert!(at.redis.raise(&lock, "a", fence.next()).await.unwrap());
        assert!(at.redis.release(&lock, back("a")).await.unwrap());
        assert!(grant(&at.redis, &lock, ask("a", LONG)).await > fence.next());
    }
}

/// Fails if a server that has forgotten its scripts does not receive them again within the same operation.
#[tokio::test]
async fn operations_succeed_after_script_flush() {
    let at = fixture().await;
    let lock = LockName::new("flush");
    let forget = async || at.server.run::<()>(&["SCRIPT", "FLUSH"]).await;
    forget().await;
    let fence = grant(&at.redis, &lock, ask("a", LONG)).await;
    forget().await;
    assert_eq!(at.redis.extend(&lock, "a", Some(2), LONG).await.unwrap(), Extended::Held(fence, 2));
    forget().await;
    assert!(at.redis.raise(&lock, "a", Fence(fence.0 + 5)).await.unwrap());
    forget().await;
    assert_eq!(at.redis.extend(&lock, "a", Some(1), LONG).await.unwrap(), Extended::Held(Fence(fence.0 + 5), 2));
    forget().await;
    assert!(at.redis.release(&lock, Release { seq: 2, ..back("a") }).await.unwrap());
}
