//! A response whose header, and not the layer, has a `stale-while-revalidate` window.

use std::time::Duration;

use axum::response::IntoResponse;
use http::header::CACHE_CONTROL;
use tokio::time::sleep;
use tower_singleflight::{SingleflightLayer, backend::Redis};

use super::{HANGS, SECOND, Shop, on_both, page_after};
use crate::rig::{APP, Endpoint, MOMENT, Server, takes};

async fn stale_soon(_: String, execution: usize) -> impl IntoResponse {
    ([(CACHE_CONTROL, "max-age=5, stale-while-revalidate=600")], page_after(SECOND, execution).await)
}

/// Caches a page, and waits until it is stale.
async fn fill(shop: &Shop) {
    assert_eq!(shop.request(0, "a").await, "acme 0");
    sleep(6 * SECOND).await;
}

type Set = fn(SingleflightLayer) -> SingleflightLayer;

#[tokio::test(start_paused = true)]
async fn request_runs_the_refresh_that_it_triggers_and_others_do_not_wait() {
    let settings: [Set; 2] = [|layer| layer, |layer| layer.max_executions(1)];
    for set in settings {
        on_both(async |backends| {
            let shop = Shop::new(backends, set, stale_soon);
            fill(&shop).await;

            let trigger = shop.get(0, "a", HANGS);
            sleep(SECOND / 2).await;
            for replica in [0, 1] {
                assert_eq!(takes(..MOMENT, shop.request(replica, "a")).await, "acme 0");
            }
            assert_eq!(trigger.await.unwrap().as_deref(), Some("acme 1"));
            sleep(MOMENT).await;
            assert_eq!(takes(..MOMENT, shop.request(1, "a")).await, "acme 1");
        })
        .await;
    }
}

/// Fails if a task finishes the refresh, or if each impatient client in turn loses the stale response to another one.
#[tokio::test(start_paused = true)]
async fn refresh_is_dropped_with_its_request_and_backs_off() {
    on_both(async |backends| {
        let shop = Shop::new(backends, |layer| layer, stale_soon);
        fill(&shop).await;

        shop.give_up(0, "a", SECOND / 2).await;
        assert_eq!(takes(..MOMENT, shop.request(0, "a")).await, "acme 0");
        assert_eq!((shop.executions(), shop.held()), (2, 0));

        sleep(SECOND).await;
        assert_eq!(shop.request(0, "a").await, "acme 2");
    })
    .await;
}

/// Fails if a refresh that is slower than the clients' patience never finishes, and so costs one client after another its stale response.
#[tokio::test(start_paused = true)]
async fn requests_for_the_stale_response_advance_a_parked_refresh() {
    on_both(async |backends| {
        let shop = Shop::new(backends, |layer| layer, stale_soon);
        fill(&shop).await;

        let mut pages = Vec::new();
        for _ in 0..4 {
            pages.push(shop.get(0, "a", SECOND * 7 / 10).await.unwrap());
            sleep(SECOND * 2 / 5).await;
        }
        assert_eq!(pages.iter().map(Option::is_some).collect::<Vec<_>>(), [false, false, true, true]);
        assert_eq!((pages[3].as_deref(), shop.executions()), (Some("acme 2"), 3));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn three_settings_refresh_in_the_background() {
    let settings: [Set; 3] =
        [|layer| layer.scope(|call| call), |layer| layer.stale_while_revalidate(HANGS), SingleflightLayer::outgoing];
    for set in settings {
        on_both(async |backends| {
            let shop = Shop::new(backends, set, stale_soon);
            fill(&shop).await;

            assert_eq!(takes(..MOMENT, shop.request(0, "a")).await, "acme 0");
            sleep(2 * SECOND).await;
            assert_eq!(takes(..MOMENT, shop.request(1, "a")).await, "nobody 1");
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn request_runs_the_refresh_of_an_outage_copy() {
    let server = Server::start();
    let redis = server.connect_with(Redis::builder(APP).outage_cache(Duration::from_secs(600), 1 << 20)).await;
    let shop = Shop::new([redis.clone().into(), redis.into()], |layer| layer, stale_soon);
    server.kill();
    fill(&shop).await;

    assert_eq!(shop.request(0, "a").await, "acme 1");
    assert_eq!(takes(..SECOND / 2, shop.request(0, "a")).await, "acme 1");
}
