//! Handlers that fail or panic.

use std::time::Instant;

use http::StatusCode;

use super::{ProcessFleet, count, replies, send_all, until, within};

/// A failure can be due to one request or one replica, so several others try. The rest receives their failure.
///
/// Fails if a failure reaches another replica, or if more requests reach the handler.
#[tokio::test]
async fn server_error_is_shared_after_several_failures() {
    within(30, async {
        let fleet = ProcessFleet::start(4, &["--work-ms", "1200"]).await;
        let target = "/report/1?mode=fail";
        let before = fleet.executions().await;
        let mut first = fleet.replicas[0].client().await;
        let start = Instant::now();
        let leading = first.send(target).await;
        let mut flight = fleet.flight(target).await;
        flight.is_led().await;
        let mut clients = Vec::new();
        for replica in &fleet.replicas {
            clients.extend(replica.clients(5).await);
        }
        let waiting = send_all(&mut clients, target).await;
        flight.is_followed_by(3).await;

        let first = leading.await.unwrap().unwrap();
        assert_eq!((&*first.outcome, first.status), ("led", StatusCode::INTERNAL_SERVER_ERROR));
        let others = replies(waiting).await;
        println!("21 requests for work of 1.2 s that fails, all answered after {:?}", start.elapsed());
        assert!(others.iter().all(|reply| reply.status == StatusCode::INTERNAL_SERVER_ERROR));
        assert!(others.iter().all(|reply| reply.body != first.body), "the first failure was shared");
        // After the first one, one more request failed, and then two on each replica.
        assert_eq!(["joined here", "joined elsewhere"].map(|outcome| count(&others, outcome)), [11, 0]);
        assert_eq!(fleet.executions().await - before, 10);

        // The failure is not stored.
        let next = fleet.replicas[1].client().await.get(target).await.unwrap();
        assert_eq!(next.outcome, "led");
        assert_eq!(fleet.executions().await - before, 11);
    })
    .await;
}

/// A panic closes the connection of its client. It is not shared, so with a handler that always panics each request
/// calls it once.
#[tokio::test]
async fn panic_closes_only_the_connection_of_its_client() {
    within(30, async {
        let fleet = ProcessFleet::start(3, &["--work-ms", "150"]).await;
        let target = "/report/1?mode=panic";
        let before = fleet.executions().await;
        let mut first = fleet.replicas[0].client().await;
        let leading = first.send(target).await;
        // The lease is gone after 150 ms, so a test that looks for it can miss it.
        until("the handler has started", async || (fleet.executions().await > before).then_some(())).await;
        let mut clients = Vec::new();
        for replica in &fleet.replicas {
            clients.extend(replica.clients(4).await);
        }
        let waiting = send_all(&mut clients, target).await;

        let broken = leading.await.unwrap().unwrap_err();
        assert!(broken.is_incomplete_message(), "expected a closed connection: {broken}");
        for broken in waiting {
            let broken = broken.await.unwrap().unwrap_err();
            assert!(broken.is_incomplete_message(), "expected a closed connection: {broken}");
        }
        assert_eq!(fleet.executions().await - before, 13);

        // The processes still coalesce requests.
        let mut clients = Vec::new();
        for replica in &fleet.replicas {
            clients.extend(replica.clients(4).await);
        }
        let pending = send_all(&mut clients, "/report/2?work_ms=1500").await;
        let replies = replies(pending).await;
        assert_eq!(["led", "joined here", "joined elsewhere"].map(|outcome| count(&replies, outcome)), [1, 3, 8]);
        assert_eq!(fleet.executions().await - before, 14);
    })
    .await;
}
