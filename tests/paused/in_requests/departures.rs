//! The client of the leader leaves.

use fakes::job::answers;
use http::header::CACHE_CONTROL;
use tokio::time::sleep;

use super::{HANGS, SECOND, Shop, on_both, page_after};
use crate::rig::{MOMENT, takes};

/// Fails if a departure costs an execution, or if a task finishes the work without the tenant.
#[tokio::test(start_paused = true)]
async fn waiting_requests_take_over_one_after_the_other() {
    on_both(async |backends| {
        let shop = Shop::slow(backends, 3 * SECOND);
        let leader = shop.get(0, "a", SECOND);
        sleep(MOMENT).await;
        let patient = [shop.get(0, "a", HANGS), shop.get(1, "a", HANGS)];
        let newest = shop.get(0, "a", 2 * SECOND);

        assert_eq!(answers([leader, newest]).await, [None, None]);
        assert_eq!(answers(patient).await, [(); 2].map(|()| Some("acme 0".to_owned())));
        assert_eq!((shop.request(1, "a").await.as_str(), shop.executions()), ("acme 0", 1));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn request_that_takes_over_never_receives_a_private_response() {
    on_both(async |backends| {
        let private = async |_, execution| ([(CACHE_CONTROL, "private")], page_after(2 * SECOND, execution).await);
        let shop = Shop::new(backends, |layer| layer, private);
        let _leader = shop.get(0, "a", SECOND);
        sleep(MOMENT).await;
        assert_eq!(shop.request(0, "a").await, "acme 1");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn work_without_a_request_is_dropped_and_another_replica_leads_immediately() {
    on_both(async |backends| {
        let shop = Shop::slow(backends, 3 * SECOND);
        let _leader = shop.get(0, "a", SECOND);
        sleep(MOMENT).await;
        let follower = shop.get(1, "a", HANGS);

        sleep(SECOND).await;
        assert_eq!((shop.executions(), shop.held()), (2, 1));
        assert_eq!(takes(..=3 * SECOND, follower).await.unwrap().as_deref(), Some("acme 1"));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn scope_keeps_work_running_without_a_request() {
    on_both(async |backends| {
        let shop =
            Shop::new(backends, |layer| layer.scope(|call| call), |_, execution| page_after(2 * SECOND, execution));
        shop.give_up(0, "a", SECOND).await;
        sleep(2 * SECOND).await;
        assert_eq!(takes(..MOMENT, shop.request(1, "a")).await, "nobody 0");
    })
    .await;
}

/// Fails if the hung work stays after its heir has the result of the hedge.
#[tokio::test(start_paused = true)]
async fn hedge_frees_requests_from_work_that_they_have_taken_over() {
    on_both(async |backends| {
        let hangs_once = |_, execution| page_after(if execution == 0 { HANGS } else { MOMENT }, execution);
        let shop = Shop::new(backends, |layer| layer, hangs_once);
        let _leader = shop.get(0, "a", SECOND);
        sleep(MOMENT).await;
        let heir = shop.get(0, "a", HANGS);
        sleep(2 * SECOND).await;

        let pages = takes(..SECOND / 4, answers([heir, shop.get(0, "a", HANGS)])).await;
        assert_eq!(pages, [(); 2].map(|()| Some("acme 1".to_owned())));
        sleep(MOMENT).await;
        assert_eq!(shop.held(), 0);
    })
    .await;
}

/// Fails if the hedge ends the flight for its leader too, or if the next retry finds no hedge left.
#[tokio::test(start_paused = true)]
async fn hedge_whose_client_leaves_costs_the_leader_nothing() {
    on_both(async |backends| {
        let shop = Shop::slow(backends, 6 * SECOND);
        let leader = shop.get(0, "a", HANGS);
        sleep(MOMENT).await;
        for executions in 1..=3 {
            shop.give_up(1, "a", SECOND).await;
            assert_eq!((shop.executions(), shop.held()), (executions, 1));
        }

        assert_eq!(leader.await.unwrap().as_deref(), Some("acme 0"));
        assert_eq!(takes(..MOMENT, shop.request(1, "a")).await, "acme 0");
    })
    .await;
}

/// Sends a client with a timeout of a second every 100 ms, and returns after how many seconds the first one that is served has arrived.
async fn seconds_until_served(shop: &Shop, replicas: usize) -> usize {
    let mut clients = Vec::new();
    for client in 0..450 {
        clients.push(shop.get(client % replicas, "a", SECOND));
        sleep(SECOND / 10).await;
    }
    answers(clients).await.iter().position(Option::is_some).expect("a client is served") / 10
}

/// Fails if the clients of a hot page pass a hung query and its hung hedge to each other until `max_work`.
#[tokio::test(start_paused = true)]
async fn hot_page_recovers_from_two_hung_executions_after_ten_seconds() {
    for replicas in [1, 2] {
        on_both(async |backends| {
            let hangs_twice = |_, execution| page_after(if execution < 2 { HANGS } else { MOMENT }, execution);
            let shop = Shop::new(backends, |layer| layer, hangs_twice);
            assert!((9..=12).contains(&seconds_until_served(&shop, replicas).await));
            assert_eq!(shop.held(), 0);
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn slow_hot_page_gets_more_time_and_is_never_dropped_under_a_patient_client() {
    for (has_patient_client, expected) in [(true, 14..=14), (false, 24..=27)] {
        on_both(async |backends| {
            let shop = Shop::slow(backends, 15 * SECOND);
            let _leader = shop.get(0, "a", SECOND);
            sleep(MOMENT).await;
            let _patient = has_patient_client.then(|| shop.get(0, "a", HANGS));

            let seconds = seconds_until_served(&shop, 1).await;
            assert!(expected.contains(&seconds), "{seconds} s");
        })
        .await;
    }
}
