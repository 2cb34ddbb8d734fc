//! The order of layers in `docs/layers.md`, with the real `axum-sqlx-tx`, on two replicas under stress.

mod begins;
mod shop;

use std::iter;

use reqwest::Method;
use rustix::process::{Pid, Signal, kill_process};
use support::{
    MS,
    wait::{PATIENCE, until},
};
use tokio::{net::TcpStream, task::JoinSet, time::timeout};

use self::shop::{Answer, COMMITS, INSERTS, Shop, receipts};

const NO_PAGE: Vec<&str> = Vec::new();

/// Four payments leave one connection of the pool to other requests.
const KEYS: [Option<usize>; 4] = [Some(1), Some(2), Some(3), Some(4)];

#[test]
fn guide_has_the_recipe() {
    let (_, recipe) = include_str!("recipe.rs").split_once("\n\n").unwrap();
    let guide = include_str!("../../../docs/layers.md");
    assert!(guide.contains(&format!("```rust,ignore\n{recipe}```")), "copy recipe.rs into docs/layers.md");
}

/// Fails if the cache answers before the login, or gives one user the page of another.
#[tokio::test]
async fn hits_need_a_login_and_belong_to_their_user() {
    let shop = Shop::start("guide").await;
    let ada = &shop.replicas[0];
    receipts(ada.start_payments([Some(1)])).await;
    until(true, async || ada.get("/payments").await.is_hit).await;

    assert_eq!(ada.as_user("bob").get("/payments").await.body, "[]");
    assert_eq!(ada.as_user("eve").get("/payments").await.status, 401);
}

/// Clients leave while their payments wait for `lock`, and retry on the other replica. Returns their retries.
async fn leave_and_retry(shop: &Shop, lock: &str) -> JoinSet<Answer> {
    let hold = shop.hold(lock).await;
    let clients = shop.replicas[0].start_payments(KEYS);
    shop.until_blocked(4).await;
    shop.replicas[0].leave(clients).await;
    shop.outdated_pages().await;

    let retries = shop.replicas[1].start_payments(KEYS);
    hold.release().await;
    retries
}

/// Fails if a receipt has no row, if a retry books again, or if the list of payments stays outdated.
#[tokio::test]
async fn clients_that_leave_and_retry_pay_once() {
    for lock in [INSERTS, COMMITS] {
        let shop = Shop::start("guide").await;
        assert_eq!(receipts(leave_and_retry(&shop, lock).await).await, shop.rows().await, "{lock}");
        assert_eq!(shop.outdated_pages().await, NO_PAGE, "{lock}");
    }
}

/// Reads the pages while a payment and a tagged write commit. Returns the pages that are outdated after both have answered.
async fn read_during_commits(shop: &Shop) -> Vec<&'static str> {
    let hold = shop.hold(COMMITS).await;
    let mut writes = shop.replicas[0].start_payments([Some(1)]);
    writes.spawn(shop.replicas[0].clone().insist(Method::PUT, "/products/1", None));
    shop.until_blocked(2).await;
    shop.outdated_pages().await;

    hold.release().await;
    assert!(writes.join_all().await.iter().all(|answer| answer.status == 200));
    shop.outdated_pages().await
}

#[tokio::test]
async fn slow_commits_leave_no_page_outdated() {
    assert_eq!(read_during_commits(&Shop::start("guide").await).await, NO_PAGE);
}

/// Fails if a payment that was rolled back has a receipt, or if a commit outside the layer leaves a page outdated.
#[tokio::test]
async fn transaction_outside_gives_no_receipt_without_a_row_and_leaves_no_page_outdated() {
    let shop = Shop::start("released").await;
    for answer in leave_and_retry(&shop, INSERTS).await.join_all().await {
        assert!(answer.body.contains("outcome-unknown"), "{answer:?}");
    }
    assert!(shop.rows().await.is_empty());

    let shop = Shop::start("released").await;
    read_during_commits(&shop).await;
    // Pages that stay outdated would do so for a minute.
    timeout(PATIENCE / 2, until(NO_PAGE, async || shop.outdated_pages().await)).await.unwrap();
}

/// Fails if a rolled back commit is replayed, or if any other failed commit runs again or cannot be resolved.
#[tokio::test]
async fn failed_commit_runs_again_only_if_it_was_rolled_back() {
    let shop = Shop::start("guide").await;
    for (key, code, statuses, rows) in
        [(1, "08007", [500, 500], 0), (2, "40001", [503, 200], 1), (3, "23505", [422, 200], 2)]
    {
        let pay = |replica: usize| shop.replicas[replica].clone().insist(Method::POST, "/payments", Some(key));
        shop.execute(&format!("INSERT INTO refusals VALUES ('{code}')")).await;
        let first = pay(0).await;
        shop.execute("DELETE FROM refusals").await;
        let retry = pay(1).await;

        assert_eq!(([first.status, retry.status], shop.rows().await.len()), (statuses, rows), "{code}");
        assert_eq!(retry.body.contains("outcome-unknown"), rows == 0, "{code}");
    }
}

/// The layer cannot see an outer commit. Fails if it replays a receipt, or withholds the first one.
#[tokio::test]
async fn failed_commit_outside_leaves_no_receipt() {
    let shop = Shop::start("released").await;
    let pay = |replica: usize, key| shop.replicas[replica].send(Method::POST, "/payments", Some(key));
    shop.execute("INSERT INTO refusals VALUES ('40001')").await;
    assert_eq!(pay(0, 1).await.status, 500);
    shop.execute("DELETE FROM refusals").await;
    assert!(pay(1, 1).await.body.contains("outcome-unknown"));

    let receipt = pay(0, 2).await.body;
    assert!(pay(1, 2).await.body.contains("outcome-unknown"));
    assert_eq!(Vec::from_iter(shop.rows().await), [receipt.parse::<i64>().unwrap()]);
}

/// Fails if a connection returns to the pool inside the transaction of a client that has left, so that later writes on it are lost.
#[tokio::test]
async fn client_that_leaves_during_begin_loses_no_later_write() {
    let shop = Shop::start("guide").await;
    let replica = &shop.replicas[0];
    shop.begins.stall(true);
    let client = replica.start_payments([None]);
    until(1, async || shop.open_transactions().await).await;
    replica.leave(client).await;
    shop.begins.stall(false);

    until(0, async || shop.open_transactions().await).await;
    assert_eq!(receipts(replica.start_payments([None; 10])).await, shop.rows().await);
}

/// Fails if a retry books again after Redis has evicted all that it can.
#[tokio::test]
async fn full_redis_books_no_payment_twice() {
    let shop = Shop::start("guide").await;
    let paid = receipts(shop.replicas[0].start_payments(KEYS)).await;
    shop.server.run::<()>(&["CONFIG", "SET", "maxmemory-policy", "volatile-lru"]).await;
    shop.server.evict_all().await;

    assert_eq!(receipts(shop.replicas[1].start_payments(KEYS)).await, paid);
    assert_eq!(shop.rows().await, paid);
}

/// Fails if an attempt goes on after its client was told of a failure, or if that failure is replayed.
#[tokio::test]
async fn retries_after_a_locked_table_book_once_with_and_without_a_key() {
    let shop = Shop::start("guide").await;
    let keys = [None, None, None, Some(1), Some(2)];
    let hold = shop.hold(INSERTS).await;
    for replica in &shop.replicas {
        let attempts: JoinSet<_> = keys.iter().map(|key| replica.send(Method::POST, "/payments", *key)).collect();
        assert!(attempts.join_all().await.iter().all(|answer| answer.status >= 500));
    }
    hold.release().await;

    let receipts = receipts(shop.replicas[0].start_payments(keys)).await;
    for replica in &shop.replicas {
        until(0, async || replica.gauge("connections").await).await;
    }
    assert_eq!(receipts, shop.rows().await);
    assert_eq!(shop.outdated_pages().await, NO_PAGE);
}

/// Fails if reads or writes that hang keep the pool after their clients have left.
#[tokio::test]
async fn other_routes_answer_beside_a_hung_upstream_as_without_the_layers() {
    for order in ["no-layer", "guide"] {
        let shop = Shop::start(order).await;
        let replica = &shop.replicas[0];
        let mut number = 0;
        for (method, has_key) in [(Method::GET, false), (Method::POST, false), (Method::POST, true)] {
            let hung = |number| replica.send(method.clone(), &format!("/upstream/{number}"), has_key.then_some(number));
            let mut clients = JoinSet::new();
            // A slow machine can time out the first handlers before the last ones have started.
            until(5, async || {
                while clients.try_join_next().is_some() {}
                while clients.len() < 5 {
                    number += 1;
                    clients.spawn(hung(number));
                }
                replica.gauge("connections").await
            })
            .await;
            replica.leave(clients).await;

            let miss = replica.get(&format!("/products/2?after={number}")).await;
            assert_eq!((miss.status, &*miss.body), (200, "0"), "{order}, {method}");
            until(0, async || replica.gauge("connections").await).await;
        }
    }
}

/// Fails if a request holds a connection while it waits for Redis: five such requests would stall all others.
#[tokio::test]
async fn requests_wait_for_a_slow_redis_without_a_connection() {
    let shop = Shop::start("guide").await;
    let replica = &shop.replicas[0];
    let start_reads = || -> JoinSet<_> {
        iter::repeat_with(|| replica.clone().insist(Method::GET, "/products/2", None)).take(40).collect()
    };
    replica.get("/products/2").await;

    shop.redis.hang(true);
    let reads = start_reads();
    until((40, 0), async || (replica.gauge("requests").await, replica.gauge("connections").await)).await;
    shop.redis.delay(100 * MS);
    shop.redis.hang(false);

    let payments = replica.start_payments((0..10).map(Some));
    for reads in [reads, start_reads()] {
        assert!(reads.join_all().await.iter().all(|answer| (answer.status, &*answer.body) == (200, "0")));
    }
    assert_eq!(receipts(payments).await, shop.rows().await);
    assert_eq!(shop.outdated_pages().await, NO_PAGE);
}

/// The replica stops as the rustdoc of `drain` does. Fails if it exits before the writes of departed clients have ended.
#[tokio::test]
async fn sigterm_during_commits_loses_no_receipt_and_no_invalidation() {
    let rustdoc = include_str!("../../../src/backend/redis/handle.rs").replace("    /// ", "    ");
    let replica = include_str!("replica.rs");
    let stop = &replica[replica.find("    let mut terminate").unwrap()..replica.find("    let listener").unwrap()];
    assert!(rustdoc.contains(stop), "the rustdoc of `Redis::drain` must handle signals as replica.rs does");

    let mut shop = Shop::start("guide").await;
    let hold = shop.hold(COMMITS).await;
    let mut clients = shop.replicas[0].start_payments([Some(1)]);
    clients.spawn(shop.replicas[0].clone().insist(Method::PUT, "/products/1", None));
    shop.until_blocked(2).await;
    shop.replicas[0].leave(clients).await;

    let pid = Pid::from_raw(shop.processes[0].id().unwrap().cast_signed()).unwrap();
    kill_process(pid, Signal::TERM).unwrap();
    until(true, async || TcpStream::connect(&shop.replicas[0].address).await.is_err()).await;
    hold.release().await;
    assert!(timeout(PATIENCE, shop.processes[0].wait()).await.expect("the replica exits").unwrap().success());

    assert_eq!((shop.price().await, shop.outdated_pages().await), (1, NO_PAGE));
    assert_eq!(receipts(shop.replicas[1].start_payments([Some(1)])).await, shop.rows().await);
}

/// Fails if a timeout ends a write with an idempotency key in its commit, if its page then stays, or if the log is silent about the slow write.
#[tokio::test]
async fn tagged_commit_that_outlasts_both_timeouts_purges_its_pages() {
    let shop = Shop::start("guide").await;
    let hold = shop.hold(COMMITS).await;
    let write = tokio::spawn(shop.replicas[0].send(Method::PUT, "/products/1", Some(1)));
    shop.until_blocked(1).await;
    assert_eq!(write.await.unwrap().status, 504);
    until(true, async || shop.log().contains("/products/{id}\" still runs")).await;
    assert_eq!((shop.price().await, shop.outdated_pages().await), (0, NO_PAGE));

    hold.release().await;
    until((1, NO_PAGE), async || (shop.price().await, shop.outdated_pages().await)).await;

    assert_eq!(shop.replicas[1].clone().insist(Method::PUT, "/products/1", Some(1)).await.status, 200);
    assert_eq!(shop.price().await, 1);
}
