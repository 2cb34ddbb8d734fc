//! The program in `replica/` as a process, built with the release or with the checkout.

use std::process::Stdio;

use rustix::process::Signal;
use serde::de::DeserializeOwned;
use support::example::{self, Example};

use crate::{
    commands::{Command, Key, Page, Request, Served, Value},
    observe::PATIENCE,
    release,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    Release,
    Checkout,
}

impl Version {
    /// The release and the checkout, in both orders.
    pub const PAIRS: [[Self; 2]; 2] = [[Self::Release, Self::Checkout], [Self::Checkout, Self::Release]];
}

/// A running replica. Dropping it kills its process.
pub struct Replica {
    pub version: Version,
    process: Example,
    client: reqwest::Client,
}

impl Replica {
    pub async fn start(version: Version, redis: &str, flags: &[&str]) -> Self {
        let program = match version {
            Version::Release => release::replica(),
            Version::Checkout => example::build().join("compat-replica"),
        };
        // A test can cover both orders, and this tells in which one it has failed.
        println!("starting {version:?}");
        let process = Example::start_program(&program, &[&[redis], flags].concat(), Stdio::inherit()).await;
        Self { version, process, client: reqwest::Client::new() }
    }

    /// Sends a command now, and returns a future of its reply. The future panics if the command fails.
    pub fn ask<T: DeserializeOwned>(&self, command: Command) -> impl Future<Output = T> + use<T> {
        let reply = self.try_ask(&command);
        let version = self.version;
        async move {
            reply
                .await
                .unwrap_or_else(|error| panic!("{version:?} failed with {error} at {:.200}", format!("{command:?}")))
        }
    }

    /// The same for a command that may fail.
    pub fn try_ask<T: DeserializeOwned>(&self, command: &Command) -> impl Future<Output = Result<T, String>> + use<T> {
        let request = self.client.post(format!("http://{}/", self.process.place)).timeout(2 * PATIENCE);
        let request = request.header("content-type", "application/json").body(serde_json::to_vec(command).unwrap());
        let reply = tokio::spawn(async { request.send().await?.error_for_status()?.bytes().await });
        let version = self.version;

        async move {
            let reply = reply.await.unwrap().unwrap_or_else(|error| panic!("{version:?} does not reply: {error:?}"));
            serde_json::from_slice(&reply).expect("the reply has the documented type")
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

    /// Returns the sum of all series of each counter, at one moment.
    pub async fn counts<const N: usize>(&self, counters: [&str; N]) -> [u64; N] {
        let metrics: String = self.ask(Command::Metrics).await;
        counters.map(|counter| {
            let series = metrics.lines().filter(|line| line.starts_with(counter));
            series.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
        })
    }
}
