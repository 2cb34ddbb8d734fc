//! Redis users with exactly the documented rights.
//!
//! Repeated on: versions.

use std::time::Duration;

use tokio::time::timeout;
use tower_singleflight::{
    backend::{
        Backend, BackendError, Begun, Completed, ErrorKind, Fence, Notice, Owner, Purge, Reason, Tag, Uncacheable,
        contract::{LockName, LockReplica},
    },
    protocol::lock::{Grant, Release},
};

use crate::support::{
    Server,
    calls::{LONG, PATIENCE, begin, key, next_notice, noise, record},
    cluster::Cluster,
    locks::{ask as alone, back, waiting},
    patient,
    server::{acl_without_info, documented_acl},
};

/// Creates a user, and returns its URL.
async fn limited(server: &Server, rights: &[String]) -> String {
    let rights: Vec<&str> = rights.iter().map(String::as_str).collect();
    let () = server.run(&rights).await;
    server.url().replace("redis://", &format!("redis://{}:password@", rights[2]))
}

/// Returns the first error. Any operation can fail, because it also reports a command that a background probe was denied.
async fn all_operations(url: &str) -> Result<(), BackendError> {
    let (a, b) = (patient("shop").connect(url).await?, patient("shop").connect(url).await?);
    for (number, size) in [(1, 10), (2, 20_000), (3, 100_000)] {
        let key = key(&format!("rights {number}")).variant("one");
        a.begin(&key, begin(1)).await?;
        let Begun::Lead { fence, watch: _leading, .. } = a.begin(&key, begin(1)).await? else { panic!("a must lead") };
        b.begin(&key, begin(2)).await?;
        let Begun::Follow { mut watch, .. } = b.begin(&key, begin(2)).await? else { panic!("b must follow") };
        a.renew(&key, Owner(1), LONG).await?;
        assert_eq!(a.complete(&key, Owner(1), fence, record(noise(size), LONG)).await?, Completed::Stored);
        assert!(matches!(next_notice(&mut watch).await, Notice::Landed(..)));
        a.complete(&key, Owner(1), fence, record(noise(size), LONG)).await?;
        assert!(matches!(b.begin(&key, begin(4)).await?, Begun::Hit(found) if found.payload.len() == size));
        b.get(&key).await?;
        b.invalidate(&key).await?;
        b.put(&key, record(noise(size), LONG)).await?;
        b.invalidate(&key).await?;
        let uncacheable = Uncacheable { ttl: Duration::from_micros(1), waited: true, evicts: true };
        let uncacheable = Reason::Uncacheable(uncacheable);
        for reason in [Reason::Retry, Reason::Abandon, uncacheable, uncacheable] {
            a.begin(&key, begin(3)).await?;
            a.abort(&key, Owner(3), reason).await?;
        }
    }
    a.purge(Purge::Tags(vec![Tag::new("a")])).await?;
    locks([a.into(), b.into()]).await
}

async fn locks([a, b]: [LockReplica; 2]) -> Result<(), BackendError> {
    let lock = LockName::new("rights");
    let mut grants = b.grants(&lock);
    a.acquire(&lock, alone("a", LONG), None).await?;
    b.acquire(&lock, waiting("b", 1), None).await?;
    a.extend(&lock, "a", Some(1), LONG).await?;
    a.raise(&lock, "a", Fence(1)).await?;
    a.inspect(&lock).await?;
    a.release(&lock, back("a")).await?;
    let granted = timeout(PATIENCE, grants.next()).await.expect("the lock is granted");
    assert!(matches!(granted, Some(Grant { ticket: 1, .. })));
    b.release(&lock, Release { undo: true, ..back("b") }).await?;
    // There is no replica to acknowledge the lock, but the command must be allowed.
    let acknowledged = LockName::new("acknowledged").acknowledged_by(1, Duration::from_millis(1));
    match a.acquire(&acknowledged, alone("a", LONG), None).await {
        Err(error) if error.kind() != ErrorKind::Unknown => Err(error),
        _ => Ok(()),
    }
}

/// Asserts that the ACL log is empty. On Redis 6, a script learns only by trying that it may not run the optional `INFO`.
async fn assert_nothing_denied(server: &Server) {
    let is_redis_6 = server.run::<String>(&["INFO", "server"]).await.contains("redis_version:6.");
    let mut denied: Vec<Vec<redis::Value>> = server.run(&["ACL", "LOG"]).await;
    denied.retain(|entry| !(is_redis_6 && entry.contains(&redis::Value::BulkString(b"info".to_vec()))));
    assert!(denied.is_empty(), "{denied:?}");
}

#[tokio::test]
async fn documented_rights_suffice() {
    for rights in [documented_acl("shop"), acl_without_info()] {
        let server = Server::start();
        assert!(rights.len() > 20, "{rights:?}");
        let url = limited(&server, &rights).await;
        all_operations(&url).await.unwrap();
        assert_nothing_denied(&server).await;
    }
}

#[tokio::test]
async fn documented_rights_suffice_on_a_cluster() {
    let cluster = Cluster::start(2, 0).await;
    let further = "+cluster|slots +asking";
    assert!(include_str!("../../docs/redis.md").contains(&format!("On a cluster it also needs `{further}`")));
    let rights: Vec<_> = documented_acl("shop").into_iter().chain(further.split(' ').map(str::to_owned)).collect();
    for server in &cluster.servers {
        limited(server, &rights).await;
    }
    let url = cluster.url().replace("://", "://shop:password@");
    all_operations(&url).await.unwrap();
    patient("shop").connect(&url).await.unwrap().check().await.unwrap();
    for server in &cluster.servers {
        assert_nothing_denied(server).await;
    }
}

/// Fails if a documented right is unnecessary, or if the error for a missing right does not name the cause.
#[tokio::test]
async fn missing_right_is_a_named_error() {
    let rights = documented_acl("shop");
    // Without these, a dead leader is replaced later, and a restart from a snapshot goes unnoticed.
    let needed = |right: &str| right.starts_with('+') && !["+pubsub|numsub", "+info"].contains(&right);
    for (index, right) in rights.iter().enumerate().filter(|(_, right)| needed(right)) {
        let server = Server::start();
        let mut fewer = rights.clone();
        fewer.remove(index);
        let url = limited(&server, &fewer).await;
        let error = all_operations(&url).await.expect_err(right);
        assert_eq!(error.kind(), ErrorKind::Config, "{right}: {error}");
        assert!(error.to_string().contains("right"), "{right}: {error}");
    }
}

#[tokio::test]
async fn documented_rights_exclude_other_applications() {
    let server = Server::start();
    let url = limited(&server, &documented_acl("shop")).await;
    let error = patient("other").connect(&url).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Config, "{error}");
}

/// Fails if another user with the documented rights can forge a response, or read one.
#[tokio::test]
async fn other_user_has_no_access_to_keys_and_channels() {
    // The default before Redis 7.
    let server = Server::start_with(&["--acl-pubsub-default", "allchannels"]);
    let shop = patient("shop").connect(&limited(&server, &documented_acl("shop")).await).await.unwrap();
    shop.put(&key("stored"), record("true", LONG)).await.unwrap();
    let names: Vec<String> = server.run(&["KEYS", "*"]).await;
    let inboxes: Vec<String> = server.run(&["PUBSUB", "CHANNELS"]).await;
    let (name, inbox) = (&*names[0], &*inboxes[0]);
    let blog = redis::Client::open(limited(&server, &documented_acl("blog")).await).unwrap();
    let mut blog = blog.get_multiplexed_async_connection().await.unwrap();
    let publish = "return redis.call('PUBLISH', ARGV[1], 'forged')";
    for (command, is_allowed) in [
        (&["PUBLISH", "blog:news", "x"][..], true),
        (&["SET", "blog:page", "x"], true),
        (&["PUBLISH", inbox, "forged"], false),
        (&["EVAL", publish, "0", inbox], false),
        (&["SUBSCRIBE", inbox], false),
        (&["PSUBSCRIBE", "*"], false),
        (&["SET", name, "forged"], false),
        (&["GET", name], false),
        (&["MONITOR"], false),
    ] {
        let reply = redis::cmd(command[0]).arg(&command[1..]).query_async::<redis::Value>(&mut blog).await;
        assert_eq!(reply.is_ok(), is_allowed, "{command:?}: {reply:?}");
    }
}
