//! The recipes of `docs/group.md`.

use reqwest::Method;
use rustix::process::Signal;
use support::{MS, wait::until};

use crate::fleet::{COMMITS, FIRST_LOAD, Fleet, MEMBER};

const NOTE: &str = "/notes/00000000-0000-0000-0000-000000000000";
const LIST: &str = "/list";
const STRANGER: i64 = 2;

const GET: &Method = &Method::GET;
const PUT: &Method = &Method::PUT;

async fn with_old_note(recipe: &str) -> Fleet {
    let fleet = Fleet::start(recipe).await;
    fleet.execute("INSERT INTO stored SELECT note_id, 'old' FROM members").await;
    fleet
}

async fn read_both(fleet: &Fleet, path: &str) -> Vec<String> {
    fleet.burst(2, GET, path, "").join_all().await
}

/// Sends 30 requests, whose first ones hold all ten connections before any of them has passed its permission check.
async fn exhaust_pools(fleet: &Fleet, method: &Method, body: &'static str) -> Vec<String> {
    let checks = fleet.hold("LOCK members").await;
    let clients = fleet.burst(30, method, NOTE, body);
    fleet.until_blocked(10).await;
    checks.release().await;
    clients.join_all().await
}

/// Fails if a reader or a writer needs a second connection, if not-found is not shared or outlives a write, or if a hit skips the check.
#[tokio::test]
async fn handlers_share_a_query_while_they_use_all_connections() {
    let fleet = Fleet::start("notes").await;
    let [one, two] = &fleet.replicas;
    assert_eq!(exhaust_pools(&fleet, GET, "").await, ["404"; 30]);
    assert_eq!(fleet.count("loads").await, 1);

    assert_eq!(exhaust_pools(&fleet, PUT, "draft").await, ["200"; 30]);
    assert_eq!(read_both(&fleet, NOTE).await, ["200 draft"; 2]);
    assert_eq!(one.send(STRANGER, GET, NOTE, "").await, "403");
    assert_eq!(one.send(STRANGER, PUT, NOTE, "spam").await, "403");

    fleet.link.delay(100 * MS);
    assert_eq!(one.send(MEMBER, PUT, NOTE, "final").await, "200");
    assert_eq!(two.send(MEMBER, GET, NOTE, "").await, "200 final");
}

/// Fails if a reader or a writer holds a connection while it waits for Redis.
#[tokio::test]
async fn handlers_hold_no_connection_while_redis_is_slow() {
    let fleet = with_old_note("notes").await;
    for (method, answer) in [(GET, "200 old"), (PUT, "200")] {
        let checks = fleet.count("checks").await;
        fleet.link.hang(true);
        let clients = fleet.burst(30, method, NOTE, "new");
        until(checks + 30, async || fleet.count("checks").await).await;
        fleet.until_gauge("connections", 0).await;

        fleet.link.hang(false);
        assert_eq!(clients.join_all().await, [answer; 30]);
    }
    assert_eq!(read_both(&fleet, NOTE).await, ["200 new"; 2]);
}

/// Fails if callers wait for a hung query until `max_work`, or hold connections meanwhile.
#[tokio::test]
async fn readers_are_served_while_one_query_hangs() {
    for gives_up in [false, true] {
        let fleet = with_old_note("notes").await;
        let _hung = fleet.hold(FIRST_LOAD).await;
        let leader = fleet.burst(1, GET, NOTE, "");
        fleet.until_blocked(1).await;

        let mut clients = fleet.burst(30, GET, NOTE, "");
        until(31, async || fleet.count("checks").await).await;
        if gives_up {
            clients.shutdown().await;
            clients = fleet.burst(30, GET, NOTE, "");
        }

        assert_eq!(clients.join_all().await, ["200 old"; 30]);
        // The leader receives the result of the hedge, unless its own timeout comes first.
        let own = leader.join_all().await;
        assert!(own == ["500"] || gives_up && own == ["200 old"], "{own:?}");
        fleet.until_gauge("connections", 1).await;
    }
}

/// Fails if a statement that the database rejects before the commit invalidates the note, which would leave a state in Redis.
#[tokio::test]
async fn rejected_write_costs_no_invalidation() {
    for (text, answer, states) in [("invalid", "500", 0), ("new", "200", 1)] {
        let mut fleet = with_old_note("notes").await;
        assert_eq!(fleet.replicas[0].send(MEMBER, PUT, NOTE, text).await, answer);

        // `drain` sends any invalidation that is due.
        fleet.replicas[0].stop_server().await;
        fleet.replicas[0].until_exit().await;
        assert_eq!(fleet.redis.run::<Vec<String>>(&["KEYS", "*}:s"]).await.len(), states, "{text}");
    }
}

/// Fails if the old row stays cached when the database commits after the writer has left, or if the retry is lost.
#[tokio::test]
async fn commit_shows_after_its_client_has_left() {
    let fleet = with_old_note("notes").await;
    assert_eq!(read_both(&fleet, NOTE).await, ["200 old"; 2]);

    let commits = fleet.hold(COMMITS).await;
    let writer = fleet.burst(1, PUT, NOTE, "new");
    fleet.until_blocked(1).await;
    fleet.leave(writer).await;
    until_reloaded(&fleet, NOTE).await;

    commits.release().await;
    until(true, async || read_both(&fleet, NOTE).await == ["200 new"; 2]).await;

    assert_eq!(fleet.replicas[1].send(MEMBER, PUT, NOTE, "retried").await, "200");
    assert_eq!(read_both(&fleet, NOTE).await, ["200 retried"; 2]);
}

/// Fails if a writer that leaves at any moment returns a connection to the pool with its transaction open.
#[tokio::test]
async fn writers_that_leave_keep_no_transaction_open() {
    let fleet = with_old_note("notes").await;
    assert_eq!(exhaust_pools(&fleet, PUT, "new").await, ["200"; 30]);
    let open = "SELECT count(*) FROM pg_stat_activity WHERE state = 'idle in transaction'";

    for answers in (0..40).map(|round| round % 4) {
        // The other writers are at arbitrary steps when this many have been answered.
        let mut writers = fleet.burst(30, PUT, NOTE, "new");
        for _ in 0..=answers {
            writers.join_next().await;
        }
        fleet.leave(writers).await;
        until(0, async || fleet.number(open).await).await;
    }
}

/// Fails if a replica exits between a commit and its invalidation.
#[tokio::test]
async fn commit_shows_after_sigterm() {
    for (recipe, path) in [("notes", NOTE), ("lists", LIST)] {
        let mut fleet = with_old_note(recipe).await;
        assert_eq!(read_both(&fleet, path).await, ["200 old"; 2]);
        fleet.link.delay(100 * MS);

        let commits = fleet.hold(COMMITS).await;
        let writer = fleet.burst(1, PUT, path, "new");
        fleet.until_blocked(1).await;
        fleet.replicas[0].signal(Signal::TERM);
        commits.release().await;

        assert_eq!(writer.join_all().await, ["200"]);
        fleet.replicas[0].until_exit().await;
        assert_eq!(fleet.replicas[1].send(MEMBER, GET, path, "").await, "200 new");
    }
}

/// Caches the old row again while a commit waits, so that a single invalidation is not enough.
async fn until_reloaded(fleet: &Fleet, path: &str) {
    let loads = fleet.count("loads").await;
    let is_reloaded = async || {
        assert_eq!(fleet.replicas[1].send(MEMBER, GET, path, "").await, "200 old");
        fleet.count("loads").await > loads
    };
    until(true, is_reloaded).await;
}

/// Fails if the list is purged only after a commit whose writer has stayed.
#[tokio::test]
async fn list_is_purged_after_its_writer_has_left() {
    let fleet = with_old_note("lists").await;
    assert_eq!(read_both(&fleet, LIST).await, ["200 old"; 2]);

    let commits = fleet.hold(COMMITS).await;
    let writer = fleet.burst(1, PUT, LIST, "new");
    fleet.until_blocked(1).await;
    fleet.leave(writer).await;
    until_reloaded(&fleet, LIST).await;

    commits.release().await;
    until(true, async || read_both(&fleet, LIST).await == ["200 new"; 2]).await;
}

/// Fails if a write sends nothing before its commit has returned.
#[tokio::test]
async fn commit_shows_after_its_process_was_killed() {
    let mut fleet = with_old_note("notes").await;
    assert_eq!(read_both(&fleet, NOTE).await, ["200 old"; 2]);
    let records = async || fleet.redis.run::<Vec<String>>(&["KEYS", "*}:r"]).await;
    until(1, async || records().await.len()).await;
    let record = records().await.remove(0);

    let commits = fleet.hold(COMMITS).await;
    let mut writer = fleet.burst(1, PUT, NOTE, "new");
    fleet.until_blocked(1).await;
    until(b"sfe".to_vec(), async || fleet.redis.run::<Vec<u8>>(&["GETRANGE", &record, "0", "2"]).await).await;
    fleet.replicas[0].process.kill().await.unwrap();
    writer.shutdown().await;

    commits.release().await;
    until(1, async || fleet.number("SELECT count(*) FROM stored WHERE text = 'new'").await).await;
    assert_eq!(fleet.replicas[1].send(MEMBER, GET, NOTE, "").await, "200 new");
}
