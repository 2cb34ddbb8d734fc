//! A running build of `lone-service`, with its own Redis.

use std::{ops::Range, path::Path, process::Stdio};

use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines},
    process::{Child, ChildStdin, ChildStdout, Command},
};

use crate::{cpu::seconds_of, redis_process};

/// Dropping it stops both processes.
pub struct Service {
    process: Child,
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
    redis_id: u32,
    _redis: support::Server,
}

/// CPU time in microseconds.
#[derive(Clone, Copy)]
pub struct Usage {
    pub service: f64,
    pub redis: f64,
}

impl Service {
    pub async fn start(program: &Path, has_permits: bool) -> Self {
        let redis = support::Server::start_with(&[]);
        let mut command = Command::new(program);
        command.arg(redis.url()).args(has_permits.then_some("--permits"));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut process =
            command.spawn().unwrap_or_else(|error| panic!("{} cannot be started: {error}", program.display()));
        let input = process.stdin.take().expect("the input is piped");
        let output = BufReader::new(process.stdout.take().expect("the output is piped")).lines();

        let mut service = Self { process, input, output, redis_id: redis_process::id(&redis).await, _redis: redis };
        // Its first line says that it has connected.
        service.receive().await;
        service
    }

    /// Requests each page once, and returns how often the handlers have run.
    pub async fn request(&mut self, method: &str, pages: Range<usize>) -> usize {
        let line = format!("{method} {} {}\n", pages.start, pages.end);
        self.input.write_all(line.as_bytes()).await.expect("the service reads its input");
        self.receive().await.parse().expect("the service prints a number")
    }

    /// Returns the CPU time since both processes started.
    pub fn usage(&self) -> Usage {
        let micros = |id| 1e6 * seconds_of(id).expect("the process is running");
        Usage { service: micros(self.process.id().expect("the service is running")), redis: micros(self.redis_id) }
    }

    async fn receive(&mut self) -> String {
        self.output.next_line().await.expect("the output can be read").expect("the service is running")
    }
}
