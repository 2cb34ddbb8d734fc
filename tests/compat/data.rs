//! The data that this crate has left in Redis, as committed fixtures.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{Seek, Write},
    path::Path,
    process::Command as Program,
    slice::from_ref,
};

use support::Server;

use crate::{
    commands::{Command, Held},
    fixture::Fixture,
    fleet::MixedFleet,
    journal, lasting, nesting,
    observe::until,
    process::{Replica, Version},
    release, samples, unfinished, writers,
};

/// Stands for the id of the server's process, which the list of purges contains. Replicas take another id for a restart from a snapshot,
/// and purge everything, whereas a deploy finds the same server.
const RUN_ID: &str = "<run_id>";

/// Fails if a key, a record, a response, the list of purges, a lock, an idempotency key, a fingerprint, a pool of permits, the tag of
/// a rule, a window, an expiry, the journal, a depth, a provisional mark, the note of an inner layer, an audience, a lasting key, the
/// list of writers or a recorded lag changes its name or its format.
#[tokio::test]
async fn each_fixture_opens_whole() {
    for fixture in Fixture::ALL {
        assert_open(&fixture.file("redis"), fixture).await;
    }
}

/// Fails if the fixture of the release can no longer be made again. `tests/compat/run record` copies this recording.
#[tokio::test]
async fn new_recording_of_the_release_opens_whole() {
    let recording = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{}.redis", release::commit()));
    fs::write(&recording, record().await).unwrap();
    assert_open(&recording, Fixture::Release).await;
}

async fn record() -> String {
    let server = Server::start_with(&[]);
    let replica = Replica::start(Version::Release, &server.url(), &[]).await;
    samples::write(&replica).await;
    journal::write(&replica, &server).await;
    nesting::write_note(&replica, &server).await;
    lasting::write_job(&replica).await;
    let _writer = writers::start_writer(Version::Release, &server).await;

    assert!(replica.ask::<bool>(Command::TryPrefixedLock).await);
    // A lock with a holder, and a caller in its queue.
    let _: Held = replica.ask(Command::Lock { token: "holder".into() }).await;
    let _waiter = replica.ask::<Held>(Command::Lock { token: "waiter".into() });
    until(true, async || crate::fleet::is_queued(&server, "waiter").await).await;

    let lags = writers::lags_of(Version::Release).await;

    // This comes last, because its notes expire within seconds.
    let fleet = MixedFleet::start([Version::Release; 2], from_ref(&server), &server.url(), &[]).await;
    fleet.leave_work_unfinished().await;
    writers::put_lags(&server, &lags).await;
    dump(&server).await
}

async fn assert_open(commands: &Path, fixture: Fixture) {
    println!("loading {}", commands.display());
    let server = Server::start_with(&[]);
    let commands = fs::read_to_string(commands).expect("`tests/compat/run record` makes the fixture");
    load(&server, &commands).await;
    // Otherwise each write below would wait for them.
    let lags = writers::take_lags(&server).await;
    let checkout = Replica::start(Version::Checkout, &server.url(), &[]).await;

    samples::assert_open(&checkout, fixture).await;
    if fixture >= Fixture::Rules {
        journal::assert_open(&checkout, &server).await;
    }
    if fixture.has_marked_pages() {
        nesting::assert_note_opens(&checkout, &server).await;
    }
    if fixture >= Fixture::Flights {
        unfinished::assert_open(&checkout).await;
    }

    if fixture >= Fixture::Release {
        writers::assert_lost_writer_is_purged(&checkout, &server).await;
        writers::assert_write_waits(&checkout, &server, &lags).await;
        lasting::assert_open(&checkout, &server).await;
    }

    // A pool under another name would give a limit twice its permits during a deploy.
    let recorded = commands.lines().filter_map(|line| line.split(' ').nth(1)).filter(|key| key.ends_with("}:e"));
    let recorded: BTreeSet<_> = recorded.map(str::to_owned).collect();
    assert_eq!(server.run::<BTreeSet<String>>(&["KEYS", "*}:e"]).await, recorded, "the pools of permits");

    assert!(!checkout.ask::<bool>(Command::TryPrefixedLock).await, "the lock with a prefix has a second holder");
    let try_lock = async || checkout.ask::<Option<Held>>(Command::TryLock { token: "next".into() }).await;
    assert_eq!(try_lock().await, None, "the recorded lock has a second holder");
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
        // The lifetime is read first, so that a key which expires in between is left out.
        let left: i64 = server.run(&["PTTL", key]).await;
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
            "none" => continue,
            other => panic!("{key} is a {other}, which this crate never writes"),
        };
        commands += &format!("{command} {key} {}\n", arguments.join(" "));
        if left >= 0 {
            commands += &format!("PEXPIRE {key} {left}\n");
        }
    }
    commands.replace(&run_id(server).await, RUN_ID)
}

async fn run_id(server: &Server) -> String {
    let info: String = server.run(&["INFO", "server"]).await;
    info.lines().find_map(|line| line.strip_prefix("run_id:")).expect("a server has an id").to_owned()
}

async fn load(server: &Server, commands: &str) {
    let mut input = tempfile::tempfile().unwrap();
    input.write_all(commands.replace(RUN_ID, &run_id(server).await).as_bytes()).unwrap();
    input.rewind().unwrap();

    let mut cli = Program::new("redis-cli");
    cli.args(["-p", &server.port().to_string()]).stdin(input);
    let output = cli.output().expect("redis-cli is missing: run `./test release`, which installs it");

    let replies = String::from_utf8_lossy(&output.stdout);
    let is_accepted = |reply: &str| reply == "OK" || reply.parse::<u32>().is_ok();
    assert!(output.status.success() && replies.lines().all(is_accepted), "{output:?}");
}
