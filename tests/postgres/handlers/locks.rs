//! The recipes of `docs/locks.md`.

use reqwest::Method;
use rustix::process::Signal;
use support::{
    MS, Server,
    locks::{StoredLock, lock_keys},
    wait::{PATIENCE, until},
};
use tokio::{task::JoinSet, time::timeout};
use tower_singleflight::backend::Redis;

use crate::{
    accounts::lock_accounts,
    fleet::{COMMITS, Fleet, MEMBER},
};

const ITEM: &str = "/items/7";
const POST: &Method = &Method::POST;
const SALES: &str = "SELECT count(*) FROM sales";

async fn stored(fleet: &Fleet, name: &str) -> Option<StoredLock> {
    let text = fleet.redis.run::<Option<Vec<u8>>>(&["GET", &lock_keys("shop", name)[0]]).await;
    text.map(|text| StoredLock::parse(&text))
}

/// Takes a lock from its holder, with the command of docs/locks.md.
async fn lose(fleet: &Fleet, name: &str) {
    let [lock, _] = lock_keys("shop", name);
    let _: u32 = fleet.redis.run(&["DEL", &lock, &format!("{lock}:c")]).await;
}

async fn until_waiting(fleet: &Fleet, name: &str) {
    until(Some(1), async || stored(fleet, name).await.map(|lock| lock.waiters.len())).await;
}

/// Fails if the lock is released when a client leaves during its commit, or if waiting buyers hold connections.
#[tokio::test]
async fn last_item_is_sold_once_although_its_buyer_leaves() {
    let fleet = Fleet::start("sale").await;
    fleet.link.delay(100 * MS);
    let commits = fleet.hold(COMMITS).await;
    let buyer = fleet.burst(1, POST, ITEM, "");
    fleet.until_blocked(1).await;
    let token = stored(&fleet, "stock:7").await.unwrap().token;
    fleet.leave(buyer).await;

    let retries = fleet.burst(12, POST, ITEM, "");
    fleet.until_gauge("requests", 12).await;
    until_waiting(&fleet, "stock:7").await;
    assert_eq!(stored(&fleet, "stock:7").await.unwrap().token, token);
    fleet.until_gauge("connections", 1).await;

    commits.release().await;
    assert_eq!(retries.join_all().await, ["409"; 12]);
    assert_eq!(fleet.number(SALES).await, 1);
}

/// Fails if a holder that has lost its lock during the commit lets the next one read the old stock, or if an old fence can write.
#[tokio::test]
async fn last_item_is_sold_once_although_the_lock_is_lost() {
    let fleet = Fleet::start("sale").await;
    let commits = fleet.hold(COMMITS).await;
    let first = fleet.burst(1, POST, ITEM, "");
    fleet.until_blocked(1).await;
    lose(&fleet, "stock:7").await;

    let second = tokio::spawn(fleet.replicas[1].send(MEMBER, POST, ITEM, ""));
    fleet.until_blocked(2).await;
    commits.release().await;
    assert_eq!(first.join_all().await, ["201"]);
    assert_ne!(second.await.unwrap(), "201");

    fleet.execute(&format!("UPDATE stock SET items = 1, fence = {}", i64::MAX)).await;
    assert_eq!(fleet.replicas[1].send(MEMBER, POST, ITEM, "").await, "500");
    assert_eq!(fleet.number(SALES).await, 1);
}

/// Fails if a hung query keeps the lock or its connection.
#[tokio::test]
async fn hung_sale_frees_the_lock() {
    let fleet = Fleet::start("sale").await;
    let inserts = fleet.hold("LOCK sales").await;
    assert_eq!(fleet.burst(1, POST, ITEM, "").join_all().await, ["500"]);
    until(true, async || stored(&fleet, "stock:7").await.is_none()).await;
    fleet.until_gauge("connections", 0).await;

    inserts.release().await;
    assert_eq!(fleet.replicas[1].send(MEMBER, POST, ITEM, "").await, "201");
}

/// Fails if a process that is paused in its transaction keeps the row lock that the next buyer needs.
#[tokio::test]
async fn paused_sale_does_not_block_the_next_buyer() {
    let fleet = Fleet::start("sale").await;
    let inserts = fleet.hold("LOCK sales").await;
    let _paused = fleet.burst(1, POST, ITEM, "");
    fleet.until_blocked(1).await;
    fleet.replicas[0].signal(Signal::STOP);
    inserts.release().await;

    until("201".to_owned(), async || fleet.replicas[1].send(MEMBER, POST, ITEM, "").await).await;
    assert_eq!(fleet.number(SALES).await, 1);
}

/// Fails if the process exits with its lock held, or before a sale whose client has left is complete.
#[tokio::test]
async fn sale_ends_and_frees_the_lock_after_sigterm() {
    let mut fleet = Fleet::start("sale").await;
    fleet.link.delay(100 * MS);
    let commits = fleet.hold(COMMITS).await;
    let buyer = fleet.burst(1, POST, ITEM, "");
    fleet.until_blocked(1).await;
    fleet.leave(buyer).await;

    fleet.replicas[0].stop_server().await;
    commits.release().await;
    fleet.replicas[0].until_exit().await;
    assert!(stored(&fleet, "stock:7").await.is_none());
    assert_eq!(fleet.number(SALES).await, 1);
}

/// Sends a message, and returns the process and the fence of the leader that handles it.
async fn next_leader(fleet: &Fleet) -> (i64, i64) {
    let id = fleet.number("INSERT INTO messages DEFAULT VALUES RETURNING id").await;
    let column = async |name| fleet.number(&format!("SELECT coalesce({name}, 0) FROM messages WHERE id = {id}")).await;
    until(true, async || column("process").await > 0).await;
    (column("process").await, column("fence").await)
}

/// Returns the index of the leader, once the other replica waits.
async fn elected(fleet: &Fleet) -> usize {
    until_waiting(fleet, "consumer").await;
    let (process, _) = next_leader(fleet).await;
    fleet.replicas.iter().position(|replica| replica.id() == process).unwrap()
}

/// Fails if a leader exits with its lock held, whether it is idle or in a commit.
#[tokio::test]
async fn leader_frees_the_lock_at_shutdown() {
    let mut fleet = Fleet::start("leader").await;
    fleet.link.delay(100 * MS);
    let first = elected(&fleet).await;
    let token = stored(&fleet, "consumer").await.unwrap().token;

    let commits = fleet.hold(COMMITS).await;
    fleet.execute("INSERT INTO messages DEFAULT VALUES").await;
    fleet.until_blocked(1).await;
    fleet.replicas[first].signal(Signal::TERM);
    fleet.replicas[first].until_exit().await;
    assert!(stored(&fleet, "consumer").await.is_none_or(|lock| lock.token != token));

    commits.release().await;
    assert_eq!(next_leader(&fleet).await.0, fleet.replicas[1 - first].id());
    fleet.replicas[1 - first].signal(Signal::TERM);
    fleet.replicas[1 - first].until_exit().await;
    assert!(stored(&fleet, "consumer").await.is_none());
}

/// Fails if a leader continues with a lock that it has lost, although no other replica has written yet.
#[tokio::test]
async fn leader_steps_down_when_its_lock_is_lost() {
    let mut fleet = Fleet::start("leader").await;
    let follower = 1 - elected(&fleet).await;
    fleet.replicas[follower].process.kill().await.unwrap();
    let (_, fence) = next_leader(&fleet).await;

    lose(&fleet, "consumer").await;
    until(true, async || fleet.log().contains("the lock \"consumer\" was lost")).await;
    assert!(next_leader(&fleet).await.1 > fence);
}

/// Fails if a leader that is paused in its transaction blocks its successor, or writes again after it.
#[tokio::test]
async fn paused_leader_is_replaced() {
    let fleet = Fleet::start("leader").await;
    let first = elected(&fleet).await;
    let updates = fleet.hold("LOCK messages").await;
    fleet.until_blocked(1).await;
    fleet.replicas[first].signal(Signal::STOP);
    updates.release().await;

    let successor = fleet.replicas[1 - first].id();
    assert_eq!(next_leader(&fleet).await.0, successor);
    fleet.replicas[first].signal(Signal::CONT);
    until_waiting(&fleet, "consumer").await;
    assert_eq!(next_leader(&fleet).await.0, successor);
}

/// Fails if a leader with a valid lock handles messages after a greater fence has written.
#[tokio::test]
async fn leader_with_an_old_fence_handles_nothing() {
    let fleet = Fleet::start("leader").await;
    elected(&fleet).await;
    fleet.execute(&format!("UPDATE leader SET fence = {}; INSERT INTO messages DEFAULT VALUES", i64::MAX)).await;

    until(true, async || fleet.log().contains("a later leader has written")).await;
    assert_eq!(fleet.number("SELECT count(*) FROM messages WHERE process IS NULL").await, 1);
}

/// Fails if callers deadlock on accounts in opposite orders, or on an account that is named twice.
#[tokio::test]
async fn accounts_are_locked_in_one_order() {
    let server = Server::start();
    let mut callers = JoinSet::new();
    for ids in [[1, 2, 3, 1], [3, 2, 1, 3]] {
        let redis = Redis::builder("bank").command_timeout(PATIENCE).connect(&server.url()).await.unwrap();
        callers.spawn(async move {
            for _ in 0..20 {
                assert_eq!(lock_accounts(&redis, &ids).await.unwrap().len(), 3);
            }
        });
    }
    timeout(PATIENCE, callers.join_all()).await.expect("no caller deadlocks");
}
