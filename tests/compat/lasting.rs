//! Lasting keys: the copies from which a replica restores an evicted lock or job, and the indexes from which it sweeps them.
//!
//! The fixtures contain these samples, so a sample cannot change once it is recorded.

use support::Server;

use crate::{
    commands::{Command, Held, Key, Value},
    fleet::MixedFleet,
    observe::{record_with, until},
    process::Replica,
    samples::value,
};

const LOCK: &str = "sf2:shop:lock:{stock}";
const PREFIXED_LOCK: &str = "sf2:shop:jobs:{stock}";
const INDEX: &str = "sf2:shop:{shop}:x";

/// A time in 2049, in microseconds. The samples last longer, unlike the key of a withdrawn attempt or the result of a job with a usual TTL.
const FAR: f64 = 2.5e15;

const RESULT: &str = "of a lasting job";

async fn run_job(replica: &Replica, text: &str) -> String {
    replica.ask::<Value>(Command::RunStrict { key: Key::Lasting(1000), value: value(text, &[]) }).await.text
}

pub async fn write_job(replica: &Replica) {
    assert_eq!(run_job(replica, RESULT).await, RESULT);
}

/// Fails if the job runs again after its record was evicted.
async fn assert_job_is_restored(replica: &Replica, server: &Server) {
    evict(server, &record_with(server, RESULT).await.expect("the job has a record")).await;
    assert_eq!(run_job(replica, "a second run").await, RESULT);
}

async fn evict(server: &Server, key: &str) {
    assert!(server.run::<bool>(&["DEL", key]).await, "{key} does not exist");
}

/// Fails if the copy of a job or a lock, the expiry of an idempotency key or the index change.
pub async fn assert_open(replica: &Replica, server: &Server) {
    assert_job_is_restored(replica, server).await;
    assert_expired_entry_is_swept(server).await;

    evict(server, PREFIXED_LOCK).await;
    assert!(!replica.ask::<bool>(Command::TryPrefixedLock).await, "the evicted lock has a second holder");
}

/// Lets a recorded idempotency key expire, and makes all keys of the index due. Fails unless the sweeper removes only that one.
async fn assert_expired_entry_is_swept(server: &Server) {
    let mut lasting: Vec<String> = server.run(&["ZRANGEBYSCORE", INDEX, &FAR.to_string(), "+inf"]).await;
    let position = lasting.iter().position(|key| key.ends_with(":i")).expect("the index has an idempotency key");
    let expired = lasting.swap_remove(position);
    let _: u32 = server.run(&["HSET", &expired, "z", "1"]).await;
    for key in lasting.iter().chain([&expired]) {
        let _: u32 = server.run(&["ZADD", INDEX, "1", key]).await;
    }

    until(false, async || server.run(&["EXISTS", &expired]).await).await;
    for key in &lasting {
        until(true, async || server.run::<f64>(&["ZSCORE", INDEX, key]).await > FAR).await;
        assert_eq!(server.run::<i64>(&["PTTL", key]).await, -1, "{key} must last");
    }
}

impl MixedFleet<'_> {
    /// Fails if a replica does not restore a lock that the other has taken or received from the queue, or restores a released one.
    pub async fn evicted_lock_stays_taken(&self) {
        let Self { a, b, .. } = self;
        let lock = |replica: &Replica, token: &str| replica.ask::<Held>(Command::Lock { token: token.into() });
        let assert_restores = async |replica: &Replica, holder: Held| {
            evict(&self.servers[0], LOCK).await;
            let second: Option<Held> = replica.ask(Command::TryLock { token: "other".into() }).await;
            assert_eq!(second, None, "the lock has two holders");
            assert_eq!(replica.ask::<Option<Held>>(Command::Holder).await, Some(holder));
        };

        assert_restores(b, lock(a, "first").await).await;

        let second = lock(b, "second");
        until(true, async || self.has_queued("second").await).await;
        a.execute(Command::Unlock { token: "first".into() }).await;
        assert_restores(a, second.await).await;

        a.execute(Command::Unlock { token: "second".into() }).await;
        for replica in [a, b] {
            assert_eq!(replica.ask::<Option<Held>>(Command::Holder).await, None);
        }
    }

    /// Fails if `b` does not find the copy of a job that `a` has run.
    pub async fn evicted_job_is_not_repeated(&self) {
        write_job(&self.a).await;
        assert_job_is_restored(&self.b, &self.servers[0]).await;
    }
}
