//! Replicas fill the cache together before they accept requests.

use super::{ProcessFleet, within};
use crate::support::{Server, replica::Replica};

/// Fails if a report runs on two replicas, if a replica gives up while it connects to Redis, or if clients have another key.
#[tokio::test]
async fn replicas_that_start_together_run_each_report_once() {
    within(60, async {
        let server = Server::start();
        let (url, args) = (server.url(), ["--warm-up", "40", "--result-ttl-ms", "60000", "--work-ms", "20"]);
        let start = |name| Replica::start(name, &url, &args);
        let (one, two, three) = tokio::join!(start("r1"), start("r2"), start("r3"));
        let mut fleet = ProcessFleet { replicas: vec![one, two, three], server };
        assert_eq!(fleet.executions().await, 40);

        fleet.replicas.push(Replica::start("r4", &url, &args).await);
        for replica in &fleet.replicas {
            assert_eq!(replica.client().await.get("/report/40").await.unwrap().outcome, "hit");
        }
        assert_eq!(fleet.executions().await, 40);
    })
    .await;
}
