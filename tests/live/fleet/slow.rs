//! Work that takes longer than its lease.

use std::time::Instant;

use super::{ProcessFleet, count, replies, send_all, within};

/// Fails if the lease is not renewed during the work.
#[tokio::test]
async fn work_of_three_leases_runs_once() {
    within(30, async {
        let fleet = ProcessFleet::start(2, &["--work-ms", "2400", "--lock-ttl-ms", "800"]).await;
        let before = fleet.executions().await;
        let mut clients = fleet.replicas[0].clients(3).await;
        clients.extend(fleet.replicas[1].clients(3).await);
        let start = Instant::now();
        let pending = send_all(&mut clients, "/report/1").await;
        let replies = replies(pending).await;
        println!("work of 2.4 s with a lease of 0.8 s: 6 responses after {:?}", start.elapsed());
        assert_eq!(["led", "joined here", "joined elsewhere"].map(|outcome| count(&replies, outcome)), [1, 2, 3]);
        assert!(replies.iter().all(|reply| reply.body == replies[0].body));
        assert_eq!(fleet.executions().await - before, 1);
    })
    .await;
}
