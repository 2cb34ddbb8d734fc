//! The request that starts a flight polls its driver, until anybody else may depend on that.

use std::{future::poll_fn, task::Poll};

use tokio::{
    runtime::Handle,
    time::{sleep, timeout},
};

use super::{SECOND, Shop, on_both};
use crate::rig::{Endpoint, MOMENT, Server, takes};

fn alive_tasks() -> usize {
    Handle::current().metrics().num_alive_tasks()
}

/// Fails if a miss has a task while its handler runs, or while its response is stored.
#[tokio::test(start_paused = true)]
async fn uncontended_miss_has_no_task() {
    on_both(async |backends| {
        let shop = Shop::slow(backends, 2 * MOMENT);
        // This starts the timer.
        shop.request(0, "first").await;
        sleep(MOMENT).await;
        let before = alive_tasks();

        let mut request = shop.request(0, "a");
        timeout(MOMENT, &mut request).await.unwrap_err();
        assert_eq!((shop.held(), alive_tasks()), (1, before));
        assert_eq!(request.await, "acme 1");
        assert_eq!(alive_tasks(), before);

        sleep(MOMENT).await;
        assert_eq!(shop.request(1, "a").await, "acme 1");
    })
    .await;
}

/// Fails if the lease ends because the leader's request is not polled, so that another replica runs the handler too.
#[tokio::test(start_paused = true)]
async fn lease_of_a_request_that_is_not_polled_is_renewed() {
    on_both(async |backends| {
        let shop = Shop::slow(backends, 3 * SECOND);
        let mut leader = shop.request(0, "a");
        let mut follower = shop.request(1, "a");
        timeout(MOMENT, &mut leader).await.unwrap_err();

        timeout(2 * SECOND, &mut follower).await.unwrap_err();
        assert_eq!(tokio::join!(leader, follower), ("acme 0".to_owned(), "acme 0".to_owned()));
    })
    .await;
}

/// Fails if a request that joins must wait until the driver of a leader that is not polled gets old.
#[tokio::test(start_paused = true)]
async fn joining_request_does_not_depend_on_the_first_one() {
    let server = Server::start();
    let shop = Shop::slow([server.connect().await.into(), server.connect().await.into()], MOMENT);
    shop.request(1, "a").await;
    sleep(MOMENT).await;

    let mut first = shop.request(0, "a");
    assert!(poll_fn(|cx| Poll::Ready(first.as_mut().poll(cx))).await.is_pending());
    assert_eq!(takes(..=MOMENT, shop.request(0, "a")).await, "acme 0");
}
