//! The data that the release has left in Redis, as committed fixtures.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    path::Path,
    process::Command as Program,
};

use crate::{
    commands::{Command, Held},
    process::{Replica, Version},
    samples,
    support::{Server, fleet::until},
};

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/compat/fixtures/393e657.redis");

/// `tests/compat/run record` copies this file to [`FIXTURES`].
const RECORDING: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/393e657.redis");

/// Fails if a key, a record, a response, the list of purges or a lock changes its name or its format.
#[tokio::test]
async fn fixtures_of_the_release_open_whole() {
    assert_open(Path::new(FIXTURES)).await;
}

/// Fails if the fixtures can no longer be made again.
#[tokio::test]
async fn new_recording_of_the_release_opens_whole() {
    let server = Server::start_with(&[]);
    let release = Replica::start(Version::Release, &server.url(), &[]).await;
    samples::write(&release).await;

    assert!(release.ask::<bool>(Command::TryPrefixedLock).await);
    // A lock with a holder, and a caller in its queue.
    let _: Held = release.ask(Command::Lock { token: "holder".into() }).await;
    let _waiter = release.ask::<Held>(Command::Lock { token: "waiter".into() });
    until(true, async || crate::fleet::is_queued(&server, "waiter").await).await;

    fs::write(RECORDING, dump(&server).await).unwrap();
    assert_open(Path::new(RECORDING)).await;
}

async fn assert_open(commands: &Path) {
    let server = Server::start_with(&[]);
    load(&server, commands);
    let checkout = Replica::start(Version::Checkout, &server.url(), &[]).await;

    samples::assert_open(&checkout).await;

    assert!(!checkout.ask::<bool>(Command::TryPrefixedLock).await, "the lock with a prefix has a second holder");
    let try_lock = async || checkout.ask::<Option<Held>>(Command::TryLock { token: "next".into() }).await;
    assert_eq!(try_lock().await, None, "the lock of the release has a second holder");
    let holder = checkout.ask::<Option<Held>>(Command::Holder).await.expect("the lock is held");
    assert_eq!(holder.metadata.as_deref(), Some("holder"));
    checkout.execute(Command::Unlock { token: "holder".into() }).await;
    let next = try_lock().await.expect("the caller in the queue has gone, so the lock is free");
    assert!(next.fence > holder.fence, "{next:?} after {holder:?}");
}

/// Returns all keys as input for `redis-cli`. `DUMP` would tie the fixtures to one version of Redis. Lifetimes are relative, and so
/// records have the same age whenever they are loaded.
async fn dump(server: &Server) -> String {
    let quoted = |bytes: &[u8]| format!("\"{}\"", bytes.escape_ascii());
    let mut keys: Vec<String> = server.run(&["KEYS", "*"]).await;
    keys.sort();

    let mut commands = String::new();
    for key in &keys {
        let (command, arguments) = match &*server.run::<String>(&["TYPE", key]).await {
            "string" => ("SET", vec![quoted(&server.run::<Vec<u8>>(&["GET", key]).await)]),
            "hash" => {
                let fields: BTreeMap<String, Vec<u8>> = server.run(&["HGETALL", key]).await;
                ("HSET", fields.iter().map(|(field, value)| format!("{field} {}", quoted(value))).collect())
            }
            "zset" => {
                let members: Vec<(Vec<u8>, String)> = server.run(&["ZRANGE", key, "0", "-1", "WITHSCORES"]).await;
                ("ZADD", members.iter().map(|(member, score)| format!("{score} {}", quoted(member))).collect())
            }
            other => panic!("{key} is a {other}, which the release does not write"),
        };
        commands += &format!("{command} {key} {}\n", arguments.join(" "));
        if let left @ 0.. = server.run::<i64>(&["PTTL", key]).await {
            commands += &format!("PEXPIRE {key} {left}\n");
        }
    }
    commands
}

fn load(server: &Server, commands: &Path) {
    let mut cli = Program::new("redis-cli");
    cli.args(["-p", &server.port().to_string()]).stdin(File::open(commands).expect("the fixtures exist"));
    let output = cli.output().expect("redis-cli is missing: run `./test compat`, which installs it");

    let replies = String::from_utf8_lossy(&output.stdout);
    let is_accepted = |reply: &str| reply == "OK" || reply.parse::<u32>().is_ok();
    assert!(output.status.success() && replies.lines().all(is_accepted), "{output:?}");
}
