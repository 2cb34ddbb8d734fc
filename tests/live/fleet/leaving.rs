//! The leading client disconnects, or the leading process is shut down.

use std::time::Duration;

use tokio::time::sleep_until;

use super::{ProcessFleet, count, replies, send_all, until, within};
use crate::support::{Stopwatch, replica::Replica};

/// Waits until this many requests have joined the flight of another one on a replica with `--metrics`.
async fn until_joined(replica: &Replica, requests: usize) {
    let gauge = format!("singleflight_waiters {requests}");
    let mut client = replica.client().await;
    until(&gauge, async || {
        let metrics = client.get("/metrics").await.unwrap().body;
        String::from_utf8_lossy(&metrics).lines().any(|line| line == gauge).then_some(())
    })
    .await;
}

/// The work runs in a separate task, and does not end with the request that started it.
#[tokio::test]
async fn disconnect_of_the_leading_client_does_not_cancel_the_work() {
    within(30, async {
        let work = Duration::from_millis(1200);
        let fleet = ProcessFleet::start(2, &["--work-ms", "1200"]).await;
        let [leader, other] = &fleet.replicas[..] else { unreachable!() };
        let before = fleet.executions().await;
        let led = leader.stats().await.led;

        let mut client = leader.client().await;
        let start = tokio::time::Instant::now();
        let leading = client.send("/report/1").await;
        let mut flight = fleet.flight("/report/1").await;
        flight.is_led().await;
        let mut clients = other.clients(5).await;
        let following = send_all(&mut clients, "/report/1").await;
        flight.is_followed_by(1).await;
        sleep_until(start + work / 4).await;
        drop(client);
        assert!(leading.await.unwrap().is_err(), "the client received a response");

        let replies = replies(following).await;
        let took = start.elapsed();
        println!("the leading client left at a quarter of {work:?}: the others received the response after {took:?}");
        assert!(took >= work && took < work + Duration::from_secs(2), "the work did not continue to its end: {took:?}");
        assert_eq!(count(&replies, "joined elsewhere"), 5);
        assert!(replies.iter().all(|reply| reply.report().replica == leader.name));
        assert_eq!(fleet.executions().await - before, 1);
        // No client of this replica received a response.
        assert_eq!(leader.stats().await.led, led);
    })
    .await;
}

/// Fails if a replica exits before its own clients have their responses, or before the result is stored for the others.
#[tokio::test]
async fn replica_answers_all_replicas_before_it_exits() {
    within(60, async {
        let work = Duration::from_millis(1200);
        let mut fleet = ProcessFleet::start(6, &["--work-ms", "1200", "--lock-ttl-ms", "20000", "--metrics"]).await;
        for number in 0..5 {
            let target = format!("/report/{number}");
            let mut own = fleet.replicas[number].clients(3).await;
            let start = Stopwatch::start();
            let leading = send_all(&mut own, &target).await;
            let mut flight = fleet.flight(&target).await;
            flight.is_led().await;
            let mut clients = fleet.replicas[5].clients(3).await;
            let following = send_all(&mut clients, &target).await;
            flight.is_followed_by(1).await;
            // A server that stops closes the connections whose request it has not read yet.
            until_joined(&fleet.replicas[number], 2).await;
            // Without its clients, the server stops at once.
            let leading = if number % 2 == 0 {
                leading
            } else {
                own.clear();
                Vec::new()
            };
            fleet.replicas[number].terminate();
            replies(leading).await;
            let others = replies(following).await;
            let took = start.elapsed();
            println!("{target}: the others received the response {took:?} after the start of the work");
            assert_eq!(count(&others, "joined elsewhere"), 3);
            assert!(others.iter().all(|reply| reply.report().replica == fleet.replicas[number].name));
            assert!(took < work + Duration::from_secs(1), "{took:?}");
            assert!(fleet.replicas[number].ended().await.success());
        }
    })
    .await;
}
