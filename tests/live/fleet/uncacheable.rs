//! Responses that cannot be shared.

use std::time::{Duration, Instant};

use super::{ProcessFleet, count, replies, send_all, within};

/// The first response turns out to be private, and the second one too. Then all waiting requests run at the same time, and
/// later ones do not wait. One at a time leads, and checks if its response can be shared.
///
/// Fails if waiting requests are released one by one, or if other replicas do not learn that the key is uncacheable.
#[tokio::test]
async fn uncacheable_response_delays_only_the_first_burst() {
    within(30, async {
        let work = Duration::from_millis(1000);
        let fleet = ProcessFleet::start(2, &["--work-ms", "1000"]).await;
        let target = "/report/1?mode=private";
        let before = fleet.executions().await;
        let mut clients = fleet.replicas[0].clients(5).await;
        clients.extend(fleet.replicas[1].clients(5).await);
        let mut flight = fleet.flight(target).await;

        let start = Instant::now();
        let mut pending = send_all(&mut clients[..1], target).await;
        flight.is_led().await;
        pending.extend(send_all(&mut clients[1..], target).await);
        flight.is_followed_by(1).await;
        let first = replies(pending).await;
        let took = start.elapsed();
        assert_eq!((count(&first, "led"), count(&first, "bypassed: uncacheable")), (3, 7));
        assert_eq!(fleet.executions().await - before, 10);
        println!("first uncacheable burst of 10, with work of {work:?}: {took:?}");
        assert!(took >= work * 3, "the waiting requests did not wait: {took:?}");

        for burst in 2..=3 {
            // While the last flight has its lease, no request of this burst could lead.
            flight.is_over().await;
            let start = Instant::now();
            let replies = replies(send_all(&mut clients, target).await).await;
            println!("burst {burst}: {:?}", start.elapsed());
            assert_eq!(count(&replies, "bypassed: uncacheable"), 9, "in burst {burst}");
            assert_eq!(fleet.executions().await - before, burst * 10);
            let mut reports: Vec<_> = replies.iter().map(|reply| &reply.body).collect();
            reports.sort();
            reports.dedup();
            assert_eq!(reports.len(), 10, "a response was shared");
        }
    })
    .await;
}
