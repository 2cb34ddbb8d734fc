//! The leading process is paused for longer than its lease, and then continues its work.

use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};

use super::{ProcessFleet, count, replies, send_all, until, within};
use crate::support::replica::{Replica, Reply};

/// Asserts that one request has this outcome, and that the others joined it on the same replica.
fn assert_from(replies: &[Reply], replica: &str, outcome: &str) {
    assert_eq!((count(replies, outcome), count(replies, "joined here")), (1, replies.len() - 1));
    assert!(replies.iter().all(|reply| reply.report().replica == replica && reply.body == replies[0].body));
}

/// Asserts that a replica serves only the successor's report, and waits until it is a hit. Until the successor has the reply to its
/// completion, a request still joins its flight.
async fn until_hit(replica: &Replica, of_successor: &Reply) {
    until("the result is a hit", async || {
        let later = replica.client().await.get("/report/1").await.unwrap();
        assert_eq!(later.body, of_successor.body, "from {}", replica.name);
        (later.outcome == "hit").then_some(())
    })
    .await;
}

/// The paused leader finishes after its successor.
///
/// Fails if its older result replaces the stored one.
#[tokio::test]
async fn paused_leader_cannot_store_after_its_successor() {
    within(60, async {
        let lease = Duration::from_millis(700);
        let args = ["--work-ms", "1000", "--lock-ttl-ms", "700", "--result-ttl-ms", "600000"];
        let fleet = ProcessFleet::start(2, &args).await;
        let [paused, other] = &fleet.replicas[..] else { unreachable!() };
        let before = fleet.executions().await;
        let mut own = paused.clients(1).await;
        let leading = send_all(&mut own, "/report/1").await;
        let mut flight = fleet.flight("/report/1").await;
        flight.is_led().await;
        let mut clients = other.clients(3).await;
        let following = send_all(&mut clients, "/report/1").await;
        flight.is_followed_by(1).await;
        paused.pause();
        let since = Instant::now();

        let second = replies(following).await;
        assert_from(&second, &other.name, "led");
        assert!(leading.iter().all(|pending| !pending.is_finished()), "the paused process sent a response");
        sleep_until(since + lease * 3).await;
        paused.resume();

        // Its work and its renewal are both overdue, so either may end first.
        let first = replies(leading).await;
        assert!(["led", "bypassed: lease lost"].contains(&&*first[0].outcome), "{}", first[0].outcome);
        assert_eq!(first[0].report().replica, paused.name);
        for replica in [paused, other] {
            until_hit(replica, &second[0]).await;
        }
        assert_eq!(fleet.executions().await - before, 2);
    })
    .await;
}

/// The paused leader finishes before its successor.
///
/// Fails if later requests receive its result, or if it is stored.
#[tokio::test]
async fn paused_leader_cannot_store_before_its_successor() {
    within(60, async {
        // The work outlasts the head start and the pause, of three leases each. The successor ends about four leases after the leader.
        let lease = Duration::from_millis(900);
        let args = ["--work-ms", "8000", "--lock-ttl-ms", "900", "--result-ttl-ms", "600000"];
        let fleet = ProcessFleet::start(2, &args).await;
        let [paused, other] = &fleet.replicas[..] else { unreachable!() };
        let before = fleet.executions().await;
        let mut own = paused.clients(1).await;
        let leading = send_all(&mut own, "/report/1").await;
        let mut flight = fleet.flight("/report/1").await;
        flight.is_led().await;
        sleep(lease * 3).await;
        let mut clients = other.clients(3).await;
        let following = send_all(&mut clients, "/report/1").await;
        flight.is_followed_by(1).await;
        paused.pause();
        sleep(lease * 3).await;
        paused.resume();

        let first = replies(leading).await;
        // Its first renewal failed, because another replica leads.
        assert_from(&first, &paused.name, "bypassed: lease lost");
        assert!(following.iter().all(|pending| !pending.is_finished()), "the successor has finished");
        let later = own[0].send("/report/1").await;
        let second = replies(following).await;
        assert_from(&second, &other.name, "led");
        let later = later.await.unwrap().unwrap();
        assert_eq!((&*later.outcome, &later.body), ("joined elsewhere", &second[0].body));
        for replica in [paused, other] {
            until_hit(replica, &second[0]).await;
        }
        assert_eq!(fleet.executions().await - before, 2);
    })
    .await;
}
