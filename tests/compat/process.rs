//! The program in `replica/` as a process, built with the release or with the checkout.

use std::{
    path::{Path, PathBuf},
    process::Stdio,
    sync::OnceLock,
    time::Duration,
};

use rustix::process::Signal;
use serde::de::DeserializeOwned;

use crate::{
    commands::{Command, Key, Page, Request, Served, Value},
    support::example::{self, Example},
};

/// Longer than the time limits of a replica, whose errors say more.
const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug)]
pub enum Version {
    Release,
    Checkout,
}

/// A running replica. Dropping it kills its process.
pub struct Replica {
    version: Version,
    process: Example,
    client: reqwest::Client,
}

impl Replica {
    pub async fn start(version: Version, redis: &str, flags: &[&str]) -> Self {
        let program = match version {
            Version::Release => build_release().to_owned(),
            Version::Checkout => example::build().join("compat-replica"),
        };
        let process = Example::start_program(&program, &[&[redis], flags].concat(), Stdio::inherit()).await;
        Self { version, process, client: reqwest::Client::new() }
    }

    /// Sends a command now, and returns a future of its reply. The future panics if the command fails.
    pub fn ask<T: DeserializeOwned>(&self, command: Command) -> impl Future<Output = T> + use<T> {
        let request = self.client.post(format!("http://{}/", self.process.place)).timeout(PATIENCE);
        let request = request.header("content-type", "application/json").body(serde_json::to_vec(&command).unwrap());
        let reply = tokio::spawn(async { request.send().await?.error_for_status()?.bytes().await });
        let version = self.version;

        async move {
            let reply = reply.await.unwrap().unwrap_or_else(|error| panic!("{version:?} does not reply: {error:?}"));
            let reply: Result<T, String> = serde_json::from_slice(&reply).expect("the reply has the documented type");
            reply.unwrap_or_else(|error| panic!("{version:?} failed with {error} at {:.200}", format!("{command:?}")))
        }
    }

    /// Executes a command without a result.
    pub async fn execute(&self, command: Command) {
        self.ask::<()>(command).await;
    }

    /// Sends a request, and waits until Redis has its response. If the handler runs, it returns `page`.
    pub async fn request(&self, request: &Request, page: &Page) -> Served<Page> {
        let served = self.ask(Command::Request { request: request.clone(), page: page.clone() }).await;
        self.execute(Command::Drain).await;
        served
    }

    /// Calls the group, and waits until Redis has the result. If the work runs, it returns `value`.
    pub async fn run(&self, key: &Key, value: &Value) -> Served<Value> {
        let served = self.ask(Command::Run { key: key.clone(), value: value.clone() }).await;
        self.execute(Command::Drain).await;
        served
    }

    pub fn kill(&self) {
        self.process.signal(Signal::KILL);
    }

    pub async fn executions(&self) -> u64 {
        self.ask(Command::Executions).await
    }
}

/// Builds the replica with the release, and returns its path. Only the first call takes time.
fn build_release() -> &'static Path {
    static PROGRAM: OnceLock<Option<PathBuf>> = OnceLock::new();
    let program = PROGRAM.get_or_init(|| {
        let mut build = example::without_package(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/compat/run"));
        let output = build.arg("build-release").stderr(Stdio::inherit()).output().expect("bash is installed");
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim_end().into())
    });
    program.as_deref().expect("the release cannot be built: `tests/compat/run build-release` prints the reason")
}
