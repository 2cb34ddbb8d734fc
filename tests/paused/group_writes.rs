//! `Group::write`.

use std::{
    convert::Infallible,
    future::{pending, ready},
    sync::atomic::{AtomicU32, Ordering},
    thread,
    time::Duration,
};

use axum::{Router, extract::State, routing::put};
use fakes::faulty_backend::FaultyBackend;
use support::{LONG, MS};
use tokio::{
    runtime::Builder,
    task::JoinSet,
    time::{sleep, timeout},
};
use tower_singleflight::{
    Group,
    backend::{Backend, Memory, Redis},
    group::{Mode, Source},
};

use crate::rig::{APP, BUDGET, Endpoint, MOMENT, RECOVERY, Server, takes};

const SECOND: Duration = Duration::from_secs(1);

/// The row before and after the commit.
const OLD: u32 = 1;
const NEW: u32 = 2;

fn rows(backend: impl Backend) -> Group<u32> {
    Group::new(backend, "rows").ttl(LONG)
}

/// Reads a key while the database has this `row`.
async fn read(group: &Group<u32>, key: u32, row: u32) -> u32 {
    group.run(key, move || ready(Ok::<_, Infallible>(row))).await.unwrap()
}

async fn commit() -> Result<&'static str, Infallible> {
    Ok("committed")
}

async fn fail(group: &Group<u32>, key: u32) {
    assert_eq!(group.write(key, ready(Err::<(), _>("reset"))).await, Err("reset"));
}

/// Caches the old row just before a commit with this delay, and checks the documented bound.
async fn assert_commit_shows(reader: &Group<u32>, key: u32, delay: Duration) {
    sleep(delay).await;
    assert_eq!(read(reader, key, OLD).await, OLD);
    sleep(delay + 2 * SECOND).await;
    assert_eq!(read(reader, key, NEW).await, NEW, "key {key}, committed after {delay:?}");
}

/// Fails if `write` returns before other replicas miss, skips a version or a mode, or opens no window.
#[tokio::test(start_paused = true)]
async fn success_invalidates_before_it_returns() {
    let server = Server::start();
    let reader = rows(server.connect().await);
    let readers = [reader.clone(), reader.version(2)];
    for (key, mode) in (0..).zip([Mode::On, Mode::Shadow, Mode::Off]) {
        let proxy = server.proxy();
        let writer = rows(proxy.connect().await).also_invalidate_versions([2]).mode(mode);
        proxy.delay(20 * MS);
        for reader in &readers {
            reader.put(key, &0).await.unwrap();
        }

        assert_eq!(writer.write(key, commit()).await, Ok("committed"));
        let [own, other] = readers.each_ref().map(|reader| assert_commit_shows(reader, key, Duration::ZERO));
        tokio::join!(own, other);
    }
}

/// Fails if `write` ignores `expiring`.
#[tokio::test(start_paused = true)]
async fn expiring_write_keeps_the_stale_window() {
    let group = rows(Memory::new()).stale_while_revalidate(LONG);
    read(&group, 0, OLD).await;
    group.expiring().write(0, commit()).await.unwrap();
    sleep(MOMENT).await;
    assert!(matches!(group.get(0).await.unwrap().unwrap().source, Source::Stale { .. }));
}

/// Fails if a stamp ends early, on any backend, or misses a near cache or another version.
#[tokio::test(start_paused = true)]
async fn late_commit_shows_within_twice_its_delay() {
    let server = Server::start();
    let near = server.connect_with(Redis::builder(APP).near_cache(1 << 20)).await;
    let memory = Memory::new();
    let custom = Memory::new();
    let fleets = [
        (rows(server.connect().await).also_invalidate_versions([2]), rows(near).version(2)),
        (rows(memory.clone()), rows(memory)),
        (rows(FaultyBackend::on(&custom)), rows(FaultyBackend::on(&custom))),
    ];

    let mut trials = JoinSet::new();
    for fleet in fleets {
        for millis in (0..5000).step_by(125).chain((5000..=60_000).step_by(1000)) {
            let (writer, reader) = fleet.clone();
            trials.spawn(async move {
                read(&reader, millis, OLD).await;
                fail(&writer, millis).await;
                assert_commit_shows(&reader, millis, millis * MS).await;
            });
        }
    }
    trials.join_all().await;
}

/// Fails if any way to abandon a write leaves no stamp.
#[tokio::test(start_paused = true)]
async fn abandoned_write_expects_a_late_commit() {
    let group = rows(Memory::new());
    let hung = pending::<Result<(), ()>>;

    timeout(SECOND, group.write(0, group.write(1, hung()))).await.unwrap_err();
    drop(group.write(2, hung()));
    let moved = group.write(3, hung());
    thread::scope(|scope| drop(scope.spawn(|| drop(moved))));
    let writer = group.clone();
    let panics = async move { writer.write::<_, (), ()>(4, async { panic!("in the commit") }).await };
    assert!(tokio::spawn(panics).await.unwrap_err().is_panic());

    let trial = |key| {
        let group = group.clone();
        async move { assert_commit_shows(&group, key, 30 * SECOND).await }
    };
    (0..5).map(trial).collect::<JoinSet<_>>().join_all().await;
}

/// Fails if a caller that leaves after the commit cancels the invalidation of any key.
#[tokio::test(start_paused = true)]
async fn invalidation_outlives_its_caller() {
    let server = Server::start();
    let writer = rows(server.connect().await);
    let reader = rows(server.connect().await);
    for key in 0..2 {
        reader.put(key, &OLD).await.unwrap();
    }

    server.pause();
    timeout(MOMENT, writer.write(0, writer.write(1, commit()))).await.unwrap_err();
    server.resume();
    sleep(SECOND + MOMENT).await;
    assert_eq!([read(&reader, 0, NEW).await, read(&reader, 1, NEW).await], [NEW; 2]);
}

/// Fails if keys or versions each wait for a budget, if the writer reads an old value, or if an invalidation is lost.
#[tokio::test(start_paused = true)]
async fn nested_writes_wait_one_budget_while_redis_hangs() {
    let server = Server::start();
    let proxy = server.proxy();
    let redis = proxy.connect_with(Redis::builder(APP).near_cache(1 << 20).near_cache_lag(MOMENT)).await;
    let writer = rows(redis).also_invalidate_versions([2, 3]);
    let reader = rows(server.connect().await);
    let healthy = reader.clone().version(9);
    healthy.put(0, &OLD).await.unwrap();
    for key in 0..3 {
        reader.put(key, &OLD).await.unwrap();
        read(&writer, key, OLD).await;
    }

    proxy.hang(true);
    let nested = writer.write(0, healthy.write(0, writer.write(1, writer.write(2, commit()))));
    // The budget is extended once, by 15 ms, if it ends just before the command counts as late.
    // Each of the four writes also waits for the lag.
    takes(BUDGET..=BUDGET + 7 * MOMENT, nested).await.unwrap();
    for key in 0..3 {
        assert_eq!(read(&writer, key, NEW).await, NEW);
    }
    assert_eq!(healthy.get(0).await.unwrap(), None);

    proxy.hang(false);
    sleep(RECOVERY).await;
    for key in 0..3 {
        assert_eq!(read(&reader, key, NEW).await, NEW);
    }
}

/// Fails if the writer's outage cache hides a late commit, or if an outage fails a write.
#[tokio::test(start_paused = true)]
async fn writer_sees_its_commits_during_an_outage() {
    let server = Server::start();
    let group = rows(server.connect_with(Redis::builder(APP).outage_cache(LONG, 1 << 20)).await);
    server.kill();
    fail(&group, 0).await;
    assert_commit_shows(&group, 0, 10 * SECOND).await;

    assert_eq!(read(&group, 0, 3).await, NEW);
    group.write(0, commit()).await.unwrap();
    assert_eq!(read(&group, 0, 3).await, 3);
}

/// Fails if a custom backend repeats each failure on its own, or if the repeats do not start over, or never end.
#[tokio::test(start_paused = true)]
async fn failures_of_one_key_share_their_repeats_on_a_custom_backend() {
    let group = rows(FaultyBackend::on(&Memory::new()));
    for _ in 0..100 {
        fail(&group, 0).await;
        sleep(100 * MS).await;
    }
    let mut misses = 0;
    for _ in 0..1000 {
        misses = read(&group, 0, misses + 1).await;
        sleep(100 * MS).await;
    }
    assert_eq!(misses, 1 + 7);

    for delay in [SECOND, 60 * SECOND] {
        sleep(40 * SECOND).await;
        group.put(0, &OLD).await.unwrap();
        fail(&group, 0).await;
        assert_commit_shows(&group, 0, delay).await;
    }
    sleep(LONG / 2).await;
    assert_eq!(read(&group, 0, 3).await, NEW);
}

/// Fails if a long list fills the list of purges, and so purges the tagged values of others, or if its keys have no stamp.
#[tokio::test(start_paused = true)]
async fn failure_of_a_long_list_stamps_its_whole_group() {
    let memory = Memory::new();
    let (group, other) = (rows(memory.clone()), Group::new(memory, "other").ttl(LONG).tags(|_| ["other"]));
    read(&other, 0, OLD).await;

    group.write_many(0..120_000_u32, ready(Err::<(), _>("reset"))).await.unwrap_err();
    assert_commit_shows(&group, 7, 20 * SECOND).await;
    assert_eq!(read(&other, 0, NEW).await, OLD);
}

/// Fails if a drop after the end of the runtime panics, or keeps later failures from leaving a stamp.
#[test]
fn write_outlives_its_runtime() {
    let runtime = || Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    let group = rows(Memory::new());
    let mut write = Box::pin(group.write(0, pending::<Result<(), ()>>()));
    runtime().block_on(async { timeout(MS, &mut write).await.unwrap_err() });
    drop(write);

    runtime().block_on(async {
        fail(&group, 0).await;
        assert_commit_shows(&group, 0, 10 * SECOND).await;
    });
}

/// Fails if the future is not `Send` with borrowed keys and a borrowed connection.
#[test]
fn write_compiles_in_a_handler() {
    async fn rename(conn: &mut String, name: &str) -> Result<(), String> {
        conn.push_str(name);
        Ok(())
    }

    async fn handler(State(group): State<Group<u32>>, name: String) -> Result<String, String> {
        let mut conn = String::new();
        group.write(&name, group.expiring().write((Some(name.as_str()), true), rename(&mut conn, &name))).await?;
        Ok(conn)
    }

    drop(Router::new().route("/", put(handler)));
}

/// Fails if a key or a version is left out after a success, a failure, a cancellation, or a drop before the first poll.
#[tokio::test(start_paused = true)]
async fn write_many_treats_each_key_like_write() {
    let server = Server::start();
    let writer = rows(server.connect().await).also_invalidate_versions([2]);
    let reader = rows(server.connect().await);
    let readers = [reader.clone().version(2), reader];
    for (reader, key) in readers.iter().flat_map(|reader| (0..=50).map(move |key| (reader, key))) {
        reader.put(key, &OLD).await.unwrap();
    }

    assert_eq!(writer.write_many(0..50_u32, commit()).await, Ok("committed"));
    for (reader, key) in readers.iter().flat_map(|reader| (0..=50).map(move |key| (reader, key))) {
        assert_eq!(read(reader, key, NEW).await, if key < 50 { NEW } else { OLD }, "key {key}");
    }

    assert_eq!(writer.write_many(100..110_u32, ready(Err::<(), _>("reset"))).await, Err("reset"));
    timeout(MOMENT, writer.write_many(110..120_u32, pending::<Result<(), ()>>())).await.unwrap_err();
    drop(writer.write_many(120..130_u32, commit()));
    let trial = |(reader, key): (Group<u32>, u32)| async move { assert_commit_shows(&reader, key, 30 * SECOND).await };
    let trials = readers.iter().flat_map(|reader| (100..130).map(|key| (reader.clone(), key)));
    trials.map(trial).collect::<JoinSet<_>>().join_all().await;
}

/// Fails if each key waits for a budget, or if an empty list asks Redis or hides an inner timeout from the enclosing write.
#[tokio::test(start_paused = true)]
async fn write_many_waits_one_budget_while_redis_hangs() {
    let server = Server::start();
    let proxy = server.proxy();
    let writer = rows(proxy.connect().await);
    let reader = rows(server.connect().await);
    for key in 0..50 {
        reader.put(key, &OLD).await.unwrap();
    }

    proxy.hang(true);
    let no_keys = [0_u32; 0];
    assert_eq!(takes(..MS, writer.write_many(no_keys, commit())).await, Ok("committed"));
    assert_eq!(writer.write_many(no_keys, ready(Err::<(), _>("reset"))).await, Err("reset"));
    let nested = writer.write(0, writer.write_many(no_keys, writer.write_many(1..50_u32, commit())));
    takes(BUDGET..=BUDGET + 2 * MOMENT, nested).await.unwrap();

    proxy.hang(false);
    sleep(RECOVERY).await;
    for key in 0..50 {
        assert_eq!(read(&reader, key, NEW).await, NEW);
    }
}

/// Fails if the outer key is invalidated before the inner one, so that a reader could rebuild a team from its outdated user.
#[tokio::test(start_paused = true)]
async fn nested_write_invalidates_its_source_first() {
    let server = Server::start();
    let proxy = server.proxy();
    let group = |redis, name| Group::<u32>::new(redis, name).ttl(LONG);
    let users = group(proxy.connect().await, "users");
    let teams = group(server.connect().await, "teams");
    let other = server.connect().await;
    let [other_users, other_teams] = ["users", "teams"].map(|name| group(other.clone(), name));
    let read_team = async |row| {
        let build = || async { Ok::<_, Infallible>(read(&other_users, 7, row).await) };
        other_teams.run_borrowed(1, build).await.unwrap()
    };
    assert_eq!(read_team(OLD).await, OLD);

    // A reader arrives while the invalidation of the user is on its way.
    proxy.hang(true);
    let reader = async {
        sleep(BUDGET / 4).await;
        read_team(NEW).await;
        proxy.hang(false);
    };
    tokio::join!(teams.write(1, users.write(7, commit())), reader).0.unwrap();
    assert_eq!(read_team(NEW).await, NEW);
}

/// Fails if keys that the store has confirmed become pending with the last one, so that their number causes a purge of everything.
#[tokio::test(start_paused = true)]
async fn write_many_retries_only_unanswered_keys() {
    const KEYS: u32 = 10_100;
    let memory = Memory::new();
    let bystander = rows(memory.replica());
    bystander.put(KEYS, &OLD).await.unwrap();
    let commands = AtomicU32::new(0);
    let last_is_slow = move |_| if commands.fetch_add(1, Ordering::Relaxed) == KEYS - 1 { 2 * SECOND } else { MS };
    let writer = rows(FaultyBackend::slow(memory, last_is_slow).with_extras());

    takes(MOMENT..SECOND, writer.write_many(0..KEYS, commit())).await.unwrap();
    sleep(RECOVERY).await;
    assert_eq!(read(&bystander, KEYS, NEW).await, OLD);
}
