//! Compares `attempts.lua` with its model, which `Memory` executes.
//!
//! Repeated on: versions.

use std::{collections::HashSet, mem::discriminant, time::Duration};

use rand::{RngExt, SeedableRng, rngs::StdRng};
use tower_singleflight::{
    Key,
    backend::{
        Extras, Fence, Memory, Owner,
        attempts::{Attempt, Ending, Operation, Reply},
    },
};

use crate::support::{LONG, Server, fleet::APP, patient};

/// Moves the deadline of each lease a second back. The clock of a machine can step back, which revives a lease that has just ended.
const AGE_LEASES: &str = "
    for _, key in ipairs(redis.call('KEYS', '*')) do
      if redis.pcall('HEXISTS', key, 'd') == 1 then redis.call('HINCRBY', key, 'd', -1000000) end
    end";

fn any_operation(random: &mut StdRng) -> Operation {
    let owner = random.random_range(0..5);
    // Another request, the same with another multipart boundary, with the same bytes and no boundary, and twice the same.
    let (request, multipart) = [(1, Some(1)), (2, Some(0)), (0, None), (0, Some(0)), (0, Some(0))][owner];
    let attempt =
        Attempt { owner: Owner(owner as u128), request: [request; 32], multipart: multipart.map(|hash| [hash; 32]) };
    let response = vec![random.random()].into();
    // A lease has either ended at once or does not end, so the two clocks do not matter.
    let lease = if random.random() { LONG } else { Duration::ZERO };
    match random.random_range(0..16) {
        0..8 => Operation::Begin { attempt, lease, reruns: random.random() },
        8 => Operation::End(attempt, Ending::Response(response)),
        9..12 => Operation::End(attempt, Ending::Withdrawn),
        12 => Operation::End(attempt, Ending::Unknown),
        13 => Operation::Resolve(Some(response)),
        14 => Operation::Resolve(None),
        _ => Operation::Read,
    }
}

/// Replaces a fence by the number of times that it has grown.
fn ranked(mut reply: Reply, last: &mut (Fence, u64)) -> Reply {
    if let Reply::Owned { fence, .. } | Reply::Unknown(fence) = &mut reply {
        assert!(*fence >= last.0, "a fence went back");
        *last = (*fence, last.1 + u64::from(*fence > last.0));
        *fence = Fence(last.1);
    }
    reply
}

#[tokio::test]
async fn script_replies_as_the_model_does() {
    let server = Server::start();
    let redis = patient(APP).connect(&server.url()).await.unwrap().attempt_store().unwrap();
    let model = Memory::new().attempt_store().unwrap();
    let mut seen = HashSet::new();
    for seed in 0..300_u64 {
        let mut random = StdRng::seed_from_u64(seed);
        let key = Key::builder("history").part(seed.to_be_bytes()).finish();
        let [mut model_fence, mut redis_fence] = [(Fence::NONE, 0); 2];
        for step in 0..12 {
            let operation = any_operation(&mut random);
            let expected = ranked(model.apply(&key, &operation, LONG).await.unwrap(), &mut model_fence);
            let reply = ranked(redis.apply(&key, &operation, LONG).await.unwrap(), &mut redis_fence);
            assert_eq!(reply, expected, "seed {seed}, step {step}: {operation:?}");
            if let (Operation::Begin { lease: Duration::ZERO, .. }, Reply::Owned { .. }) = (&operation, &reply) {
                let () = server.run(&["EVAL", AGE_LEASES, "0"]).await;
            }
            seen.insert(discriminant(&reply));
        }
    }
    assert_eq!(seen.len(), 6, "each kind of reply occurs");
}
