//! The leader's request is alive, but nothing polls it, as in a loop over `buffered`.

use tokio::time::{sleep, timeout};

use super::{HANGS, SECOND, Shop, on_both, page_after};
use crate::rig::{MOMENT, takes};

/// Fails if the work is passed from one stalled request to the next, or to a task.
#[tokio::test(start_paused = true)]
async fn request_that_is_polled_takes_over_among_many_stalled_ones() {
    on_both(async |backends| {
        let shop = Shop::slow(backends, SECOND);
        let mut stalled: Vec<_> = (0..20).map(|_| shop.request(0, "a")).collect();
        timeout(MOMENT, &mut stalled[0]).await.unwrap_err();
        let polled = shop.get(0, "a", HANGS);
        for request in &mut stalled[1..] {
            timeout(MOMENT / 10, request).await.unwrap_err();
        }

        assert_eq!(takes(..2 * SECOND, polled).await.unwrap().as_deref(), Some("acme 0"));
        for request in stalled {
            assert_eq!(request.await, "acme 0");
        }
    })
    .await;
}

/// Fails if the stalled leader keeps its key or its permit, or has no response when it resumes.
#[tokio::test(start_paused = true)]
async fn lone_stalled_leader_gives_way_after_five_seconds_and_keeps_its_work() {
    on_both(async |backends| {
        let two_steps = async |_, execution| {
            sleep(SECOND / 2).await;
            page_after(SECOND / 2, execution).await
        };
        let shop = Shop::new(backends, |layer| layer.max_executions(1), two_steps);
        sleep(SECOND).await;
        let mut stalled = shop.request(0, "a");
        timeout(SECOND / 4, &mut stalled).await.unwrap_err();

        assert_eq!(takes(5 * SECOND..7 * SECOND, shop.request(1, "a")).await, "acme 1");
        assert_eq!(stalled.await, "acme 0");
    })
    .await;
}
