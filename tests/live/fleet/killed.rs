//! The leading process is killed.

use std::time::Duration;

use super::{ProcessFleet, count, replies, send_all, within};
use crate::support::{Server, Stopwatch};

/// The number of other keys that expire during the test. They delay the expiry of keys in Redis.
const OTHERS: usize = 100_000;

/// Creates keys that expire after one second to one minute.
const FILL: &str = "
    for i = ARGV[1], ARGV[2] do
        redis.call('SET', 'other:' .. i, 'value', 'PX', 1000 + math.floor(i * 59000 / ARGV[3]))
    end
    return redis.call('DBSIZE')";

async fn fill(server: &Server) {
    // A server that is nearly full would evict these keys.
    let (_, limit): (String, u64) = server.run(&["CONFIG", "GET", "maxmemory"]).await;
    if limit > 0 {
        let () = server.run(&["CONFIG", "SET", "maxmemory", &(limit + (32 << 20)).to_string()]).await;
    }

    let chunk = OTHERS / 20;
    for from in (0..OTHERS).step_by(chunk) {
        let args = [from, from + chunk - 1, OTHERS].map(|arg| arg.to_string());
        let keys: usize = server.run(&["EVAL", FILL, "0", &args[0], &args[1], &args[2]]).await;
        assert!(keys > 0);
    }
}

/// Fails if followers wait for the end of the lease, or for Redis to expire a key, or if more than one of them runs the work.
#[tokio::test]
async fn killed_leader_is_replaced_within_a_second() {
    within(60, async {
        let work = Duration::from_millis(800);
        let fleet = ProcessFleet::start(4, &["--work-ms", "800", "--lock-ttl-ms", "20000"]).await;
        let [leader, survivors @ ..] = &fleet.replicas[..] else { unreachable!() };
        fill(&fleet.server).await;
        let mut before = 0;
        for survivor in survivors {
            before += survivor.executions().await;
        }

        let mut lost = leader.clients(3).await;
        let leading = send_all(&mut lost, "/report/1").await;
        let mut flight = fleet.flight("/report/1").await;
        flight.is_led().await;
        let mut clients = Vec::new();
        for survivor in survivors {
            clients.extend(survivor.clients(10).await);
        }
        let following = send_all(&mut clients, "/report/1").await;
        flight.is_followed_by(3).await;
        let keys: usize = fleet.server.run(&["DBSIZE"]).await;
        leader.kill();
        let killed = Stopwatch::start();

        for lost in leading {
            assert!(lost.await.unwrap().is_err(), "the killed process sent a response");
        }
        let replies = replies(following).await;
        let took = killed.elapsed();
        println!("killed with {keys} keys: responses after {took:?}, with work of {work:?}");
        assert!(keys > OTHERS / 2, "too many keys have expired: {keys}");
        assert_eq!(["led", "joined here", "joined elsewhere"].map(|outcome| count(&replies, outcome)), [1, 9, 20]);
        assert!(replies.iter().all(|reply| reply.body == replies[0].body));
        let mut after = 0;
        for survivor in survivors {
            after += survivor.executions().await;
        }
        assert_eq!(after - before, 1);
        assert!(took < work + Duration::from_secs(1), "{took:?}");
    })
    .await;
}
