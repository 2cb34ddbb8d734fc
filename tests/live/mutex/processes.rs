//! Holders and waiting callers in real processes that are killed.

use std::{env, process::Stdio, slice};

use tokio::{
    io::{AsyncBufReadExt, BufReader, Lines},
    process::{Child, ChildStdout, Command},
    time::timeout,
};

use super::*;
use crate::support::PATIENCE;

/// Contains the address of the server when a test starts this binary again.
const CONTENDER: &str = "SINGLEFLIGHT_LIVE_CONTENDER";

/// The output of a contender that holds the lock.
const HELD: &str = "the lock is held";

/// A process that acquires the lock and holds it until it is killed.
struct Contender {
    process: Child,
    output: Lines<BufReader<ChildStdout>>,
}

impl Contender {
    fn start(server: &Server) -> Self {
        let mut process = Command::new(env::current_exe().expect("the test binary has a path"))
            .args(["--exact", "mutex::processes::release_skips_killed_processes", "--nocapture"])
            .env(CONTENDER, server.url())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .expect("the test binary starts");
        let output = BufReader::new(process.stdout.take().expect("the output is captured")).lines();
        Self { process, output }
    }

    async fn holds(&mut self) {
        let held = async {
            while let Some(line) = self.output.next_line().await.expect("the output is text") {
                // The test harness may have begun the line.
                if line.ends_with(HELD) {
                    return;
                }
            }
            panic!("the contender ended");
        };
        timeout(PATIENCE, held).await.expect("the contender acquires the lock");
    }

    /// Kills it with SIGKILL, and waits until Redis has noticed it.
    async fn kill(mut self, server: &Server) {
        let before = inboxes(server).await;
        self.process.kill().await.expect("the process can be killed");
        until(before - 1, async || inboxes(server).await).await;
    }
}

async fn inboxes(server: &Server) -> usize {
    server.inboxes().await.len()
}

/// What a [`Contender`] does.
async fn hold(url: &str) {
    let guard = Mutex::new(patient(APP).connect(url).await.unwrap(), NAME).ttl(LONG).lock().await.unwrap();
    println!("{HELD}");
    guard.lost().await;
}

/// Fails if the lock of a killed process is free before the end of its lease, or is not acquired then.
#[tokio::test]
async fn lock_of_killed_process_is_free_after_its_lease() {
    let server = Server::start();
    let mut first = Contender::start(&server);
    first.holds().await;
    let token = holder(&server, NAME).await;
    first.kill(&server).await;
    assert!(is_taken(process(slice::from_ref(&server)).await.try_lock().await));
    assert_eq!(holder(&server, NAME).await, token, "the killed process did not release the lock");

    // A lease that is short from the start could end too early on a busy machine.
    let lock = &lock_keys(APP, NAME)[0];
    assert!(server.run::<i64>(&["PTTL", lock]).await > 0);
    let () = server.run(&["UNLINK", &format!("{lock}:c")]).await;
    let () = server.run(&["PEXPIRE", lock, "500"]).await;
    Contender::start(&server).holds().await;
    assert_ne!(holder(&server, NAME).await, token);
}

/// Fails if the lock is granted to a killed process. It would be held for the whole lease.
#[tokio::test]
async fn release_skips_killed_processes() {
    // Each `Contender` enters the binary through this test.
    if let Ok(url) = env::var(CONTENDER) {
        return hold(&url).await;
    }

    let server = Server::start();
    let (mutex, other) = (process(slice::from_ref(&server)).await, process(slice::from_ref(&server)).await);
    let guard = mutex.lock().await.unwrap();
    let killed = [Contender::start(&server), Contender::start(&server)];
    waiting(&server, NAME, 2).await;
    let waiter = tokio::spawn(async move { other.lock().await });
    waiting(&server, NAME, 3).await;
    for contender in killed {
        contender.kill(&server).await;
    }
    waiting(&server, NAME, 3).await;
    guard.unlock().await.unwrap();
    let next = timeout(PATIENCE, waiter).await.expect("the living process receives the lock").unwrap().unwrap();
    next.unlock().await.unwrap();
}
