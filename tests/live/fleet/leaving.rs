//! The leading client disconnects, or the leading process is shut down.

use super::{CACHED, replies, send_all, start, within};
use crate::support::{flights::leaders, until};

/// The work never ends, so only the departure of its client can free the key.
#[tokio::test]
async fn other_replica_leads_after_the_leading_client_has_disconnected() {
    within(async {
        let fleet = start(2, &["--work-ms=3600000", CACHED]).await;
        let [leader, other] = &fleet.replicas[..] else { unreachable!() };
        let mut client = leader.client().await;
        let leading = client.send("/report/1").await;
        until(1, async || leader.executions().await).await;
        let mut clients = other.clients(1).await;
        let _following = send_all(&mut clients, "/report/1").await;

        drop((client, leading));
        until(1, async || other.executions().await).await;
        until(1, async || leaders(&fleet.server).await.len()).await;
    })
    .await;
}

/// Fails if a replica exits before its own clients have their responses, or before the result is stored for the others.
#[tokio::test]
async fn replica_answers_all_replicas_before_it_exits() {
    within(async {
        let mut fleet = start(2, &["--work-ms=500", CACHED]).await;
        let mut clients = fleet.replicas[1].clients(3).await;
        let leader = &mut fleet.replicas[0];
        let mut own = leader.clients(1).await;
        let mut requests = send_all(&mut own, "/report/1").await;
        until(1, async || leader.executions().await).await;
        requests.extend(send_all(&mut clients, "/report/1").await);

        leader.terminate();
        assert!(replies(requests).await.iter().all(|reply| reply.report().replica == leader.name));
        assert!(leader.ended().await.success());
    })
    .await;
}
