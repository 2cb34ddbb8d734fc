//! `ttl_jitter` on layers and groups.

use std::{collections::BTreeSet, time::Duration};

use crate::{
    commands::{Key, Layer},
    fleet::MixedFleet,
    invalidation::grpc_reply,
    observe::fresh_times,
    process::Replica,
    samples::{GRPC, page, request, value},
};

const DAY: Duration = Duration::from_secs(86_400);

/// Reads a page, a gRPC reply and a value with this number, and returns their outcomes.
async fn outcomes(replica: &Replica, number: u64) -> [String; 3] {
    let get = request(Layer::Jittered, "GET", &format!("/{number}"), &[], "");
    let method = format!("/shop.Catalog/Find{number}");
    let call = request(Layer::GrpcJittered, "POST", &method, &[GRPC, ("te", "trailers")], "\0\0\0\0\x03ask");
    [
        replica.request(&get, &page(&[], "page")).await.outcome,
        replica.request(&call, &grpc_reply("reply")).await.outcome,
        replica.run(&Key::Jittered(number), &value("value", &[])).await.outcome,
    ]
}

impl MixedFleet<'_> {
    /// Fails if `a` leaves a kind of result its whole TTL, or shortens one by more than half, or if `b` misses such a result.
    pub async fn jittered_results_are_hits(&self) {
        for number in 0..4 {
            assert_eq!(outcomes(&self.a, number).await, ["led"; 3]);
            assert_eq!(outcomes(&self.b, number).await, ["hit"; 3]);
        }

        let times = fresh_times(&self.servers[0]).await;
        assert!(times.len() == 12 && times.iter().all(|time| (DAY / 2..=DAY).contains(time)), "{times:?}");
        // Two times can be equal by chance, whereas a kind without jitter has four equal ones.
        assert!(BTreeSet::from_iter(&times).len() > 9, "{times:?}");
    }
}
