//! Work that is slower than its clients' patience.

use std::sync::Arc;

use fakes::job::answers;
use tokio::{sync::Mutex, time::sleep};

use super::{HANGS, SECOND, Shop, on_both, page_after};
use crate::rig::{MOMENT, takes};

/// Runs three queries, which take 2.4 s together.
async fn three_queries(_: String, execution: usize) -> String {
    sleep(SECOND * 4 / 5).await;
    sleep(SECOND * 4 / 5).await;
    page_after(SECOND * 4 / 5, execution).await
}

/// Each client waits for a second, and none meets another. On two replicas, they alternate as behind a round-robin balancer.
#[tokio::test(start_paused = true)]
async fn slow_page_gets_cached_for_impatient_clients() {
    for (replicas, lost) in [(1, 4), (2, 14)] {
        on_both(async |backends| {
            let shop = Shop::new(backends, |layer| layer, three_queries);
            let mut clients = Vec::new();
            for client in 0..20 {
                clients.push(shop.get(client % replicas, "a", SECOND));
                sleep(SECOND * 3 / 2).await;
            }

            let pages = answers(clients).await;
            assert!(
                pages[lost..].iter().all(|page| page.as_ref().is_some_and(|it| it.starts_with("acme"))),
                "{pages:?}"
            );
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn hung_reads_hold_one_connection_at_most_and_not_for_long() {
    on_both(async |backends| {
        let shop = Shop::slow(backends, HANGS);
        let mut held = Vec::new();
        for _ in 0..3 {
            answers(["a", "b", "c", "d", "e"].map(|page| shop.get(0, page, SECOND))).await;
            sleep(SECOND / 4).await;
            held.push(shop.held());
        }
        sleep(5 * SECOND).await;
        assert_eq!((held, shop.held()), (vec![0, 1, 1], 0));
    })
    .await;
}

/// Fails if parked work keeps a lock that it was granted for longer than a second.
#[tokio::test(start_paused = true)]
async fn parked_work_is_dropped_a_second_after_it_is_woken() {
    on_both(async |backends| {
        let mutex = Arc::new(Mutex::new(()));
        let wanted = Arc::clone(&mutex);
        let shop = Shop::new(
            backends,
            |layer| layer,
            move |_, _| {
                let lock = Arc::clone(&wanted).lock_owned();
                async { drop(lock.await) }
            },
        );
        let guard = mutex.lock().await;
        shop.give_up(0, "a", 20 * SECOND).await;
        shop.give_up(0, "a", SECOND).await;
        sleep(5 * SECOND).await;
        assert_eq!(shop.held(), 1);

        drop(guard);
        drop(takes(SECOND..SECOND + MOMENT, mutex.lock()).await);
        assert_eq!(shop.held(), 0);
    })
    .await;
}

/// The parked work is too young for a hedge, so only dropping it lets the other replica start.
#[tokio::test(start_paused = true)]
async fn parked_work_is_dropped_when_another_replica_waits() {
    on_both(async |backends| {
        let hangs_twice = |_, execution| page_after(if execution < 2 { HANGS } else { MOMENT }, execution);
        let shop = Shop::new(backends, |layer| layer, hangs_twice);
        shop.give_up(0, "a", 20 * SECOND).await;
        shop.give_up(0, "a", SECOND / 10).await;
        assert_eq!(shop.held(), 1);

        assert_eq!(takes(..SECOND / 3, shop.request(1, "a")).await, "acme 2");
        assert_eq!(shop.held(), 0);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn hung_key_loses_the_place_to_a_slow_one() {
    on_both(async |backends| {
        let handler = async |page: String, execution| match &*page {
            "hung" => page_after(HANGS, execution).await,
            _ => page_after(SECOND * 3 / 2, execution).await,
        };
        let shop = Shop::new(backends, |layer| layer, handler);
        shop.give_up(0, "hung", 20 * SECOND).await;
        shop.give_up(0, "hung", SECOND).await;

        shop.give_up(0, "slow", SECOND).await;
        shop.give_up(0, "slow", SECOND).await;
        assert_eq!(shop.held(), 1);
        assert_eq!(shop.get(0, "slow", SECOND).await.unwrap().as_deref(), Some("acme 3"));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn drain_does_not_wait_for_parked_work() {
    on_both(async |backends| {
        let stopping = backends[0].clone();
        let shop = Shop::slow(backends, HANGS);
        shop.give_up(0, "a", 20 * SECOND).await;
        shop.give_up(0, "a", SECOND).await;
        assert_eq!(shop.held(), 1);

        takes(..SECOND, stopping.drain(10 * SECOND)).await;
        assert_eq!(shop.held(), 0);
    })
    .await;
}
