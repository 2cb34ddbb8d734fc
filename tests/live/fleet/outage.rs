//! Redis starts after the replicas, or dies.

use std::time::Instant;

use super::{PATIENT, ProcessFleet, count, replies, send_all, until, within};
use crate::support::Server;

const UNCOORDINATED: &str = "bypassed: backend unavailable";

#[tokio::test]
async fn replicas_coalesce_separately_until_redis_starts() {
    within(60, async {
        let mut server = Server::start();
        server.kill();
        let mut fleet = ProcessFleet::on(server, 3, &[["--work-ms", "800"], PATIENT].concat()).await;
        let mut clients = Vec::new();
        for replica in &fleet.replicas {
            clients.extend(replica.clients(5).await);
        }

        // Each process runs the work once, and its other clients join.
        for round in 1..=3 {
            let replies = replies(send_all(&mut clients, &format!("/report/{round}")).await).await;
            assert_eq!((count(&replies, UNCOORDINATED), count(&replies, "joined here")), (3, 12), "in round {round}");
            for own in replies.chunks(5) {
                assert!(own.iter().all(|reply| reply.body == own[0].body), "in round {round}");
            }
            assert_eq!(fleet.executions().await, 3 * round);
        }

        fleet.server.restart().await;
        let start = Instant::now();
        let mut round = 3;
        // The replicas reconnect at different times. When all have, a round runs once.
        until("a round of all processes runs once", async || {
            round += 1;
            let replies = replies(send_all(&mut clients, &format!("/report/{round}")).await).await;
            let (led, uncoordinated) = (count(&replies, "led"), count(&replies, UNCOORDINATED));
            assert!((1..=3).contains(&(led + uncoordinated)), "{led} and {uncoordinated} executions in round {round}");
            (led == 1 && uncoordinated == 0).then_some(())
        })
        .await;
        println!("redis has started: one flight per round after {} rounds and {:?}", round - 3, start.elapsed());
        let before = fleet.executions().await;
        for round in 1..=5 {
            let replies = replies(send_all(&mut clients, &format!("/report/10{round}")).await).await;
            assert_eq!(["led", "joined here", "joined elsewhere"].map(|outcome| count(&replies, outcome)), [1, 4, 10]);
            assert_eq!(fleet.executions().await - before, round);
        }
    })
    .await;
}

#[tokio::test]
async fn production_example_counts_the_hits_of_its_cache_for_outages() {
    within(60, async {
        let mut server = Server::start();
        server.kill();
        let fleet = ProcessFleet::on(server, 1, &["--metrics", "--result-ttl-ms", "600000"]).await;
        let mut client = fleet.replicas[0].client().await;
        for expected in [UNCOORDINATED, "outage hit", "outage hit"] {
            assert_eq!(client.get("/report/1").await.unwrap().outcome, expected);
        }

        let metrics = client.get("/metrics").await.unwrap().body;
        let hits = r#"singleflight_requests_total{layer="reports",outcome="hit",reason="outage"} 2"#;
        assert!(String::from_utf8_lossy(&metrics).contains(hits), "{metrics:?}");
    })
    .await;
}
