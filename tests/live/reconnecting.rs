//! Reconnecting: after a failover, and after the end of the runtime.

use std::sync::{
    Arc,
    atomic::{AtomicU16, Ordering::SeqCst},
};

use tower_singleflight::backend::{Backend, Notice, Owner};

use crate::support::{
    Server,
    calls::{LONG, follow, key, lead, next_notice, record, until_ok},
    fleet::until,
    patient,
    switch::switch,
};

/// After a failover the address leads to another server, and the old one refuses writes but keeps its connections.
///
/// Fails if the subscription stays on the old server.
#[tokio::test]
async fn subscription_follows_a_failover() {
    let (old, new) = (Server::start(), Server::start());
    let target = Arc::new(AtomicU16::new(old.port()));
    let url = format!("redis://127.0.0.1:{}/", switch(Arc::clone(&target)).await);
    let redis = patient("moved").connect(&url).await.unwrap();
    let other = patient("moved").connect(&old.url()).await.unwrap();
    lead(&other, &key("parked"), 1).await;
    let (_, mut watch) = follow(&redis, &key("parked"), 2).await;
    target.store(new.port(), SeqCst);
    // As a replica of itself, it receives no messages from the new server.
    let () = old.run(&["REPLICAOF", "127.0.0.1", &old.port().to_string()]).await;
    until_ok(async || redis.put(&key("a"), record("y", LONG)).await).await;
    assert_eq!(next_notice(&mut watch).await, Notice::Retry, "waiting callers retry");
    until(1, async || new.inboxes().await.len()).await;
    until(1, async || old.inboxes().await.len()).await;
    let leader = patient("moved").connect(&new.url()).await.unwrap();
    let (fence, _watch) = lead(&leader, &key("b"), 1).await;
    let (_, mut watch) = follow(&redis, &key("b"), 2).await;
    leader.complete(&key("b"), Owner(1), fence, record("z", LONG)).await.unwrap();
    assert!(matches!(next_notice(&mut watch).await, Notice::Landed(landed, Some(_)) if landed == fence));
}

/// The background tasks of the connections end with their runtime.
#[test]
fn error_names_a_runtime_that_has_ended() {
    let runtime = || tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let (ended, lives) = (runtime(), runtime());
    let server = Server::start();
    let redis = ended.block_on(patient("gone").connect(&server.url())).unwrap();
    drop(ended);
    lives.block_on(async {
        until(0, async || server.inboxes().await.len()).await;
        let error = redis.get(&key("a")).await.unwrap_err();
        assert!(error.to_string().contains("runtime"), "{error}");
    });
}
