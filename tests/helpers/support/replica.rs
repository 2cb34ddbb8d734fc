//! Replicas: the example `axum` in separate processes, which can be stopped and killed.

use std::process::ExitStatus;

use bytes::Bytes;
use http::{Request, StatusCode};
use http_body_util::{BodyExt, Empty};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use rustix::process::Signal;
use serde::Deserialize;
use tokio::{net::TcpStream, task::JoinHandle};

use crate::example::Example;

/// A process that serves `GET /report/{id}`. Dropping it kills the process.
pub struct Replica {
    pub name: String,
    example: Example,
}

/// The response to `GET /stats`.
#[derive(Clone, Copy, Debug, Deserialize)]
pub struct Stats {
    pub executions: u64,
    pub led: u64,
}

impl Replica {
    /// Starts a replica on a free port, with these further arguments of the example.
    pub async fn start(name: &str, redis: &str, args: &[&str]) -> Self {
        let args = [&["--replica", name, "--redis", redis], args].concat();
        Self { name: name.to_owned(), example: Example::start("axum", &args).await }
    }

    /// Returns the address and port on which it listens.
    pub fn place(&self) -> &str {
        &self.example.place
    }

    /// Opens a connection.
    pub async fn client(&self) -> Client {
        let place = &self.example.place;
        let stream = TcpStream::connect(place).await.expect("the replica accepts connections");
        stream.set_nodelay(true).expect("a connected socket has options");
        let (sender, connection) = handshake(TokioIo::new(stream)).await.expect("the replica accepts connections");
        // The request returns the error of its connection as well.
        let connection = tokio::spawn(async move { drop(connection.await) });
        Client { place: place.clone(), sender, connection }
    }

    /// Opens this many connections.
    pub async fn clients(&self, number: usize) -> Vec<Client> {
        let mut clients = Vec::new();
        for _ in 0..number {
            clients.push(self.client().await);
        }
        clients
    }

    /// Returns its counters.
    pub async fn stats(&self) -> Stats {
        let mut client = self.client().await;
        let reply = client.get("/stats").await.expect("the replica responds");
        serde_json::from_slice(&reply.body).expect("numbers")
    }

    /// Returns how often its handler was called.
    pub async fn executions(&self) -> u64 {
        self.stats().await.executions
    }

    /// Kills the process with SIGKILL.
    pub fn kill(&self) {
        self.example.signal(Signal::KILL);
    }

    /// Asks the process to exit, with SIGTERM.
    pub fn terminate(&self) {
        self.example.signal(Signal::TERM);
    }

    /// Waits until the process exits.
    pub async fn ended(&mut self) -> ExitStatus {
        self.example.ended().await
    }
}

/// A client with one connection to a replica. Dropping it closes the connection.
pub struct Client {
    place: String,
    sender: SendRequest<Empty<Bytes>>,
    connection: JoinHandle<()>,
}

/// A future response, or an error if the connection closes before it.
pub type Pending = JoinHandle<hyper::Result<Reply>>;

/// A response.
#[derive(Clone, Debug)]
pub struct Reply {
    pub status: StatusCode,
    /// The outcome of the request in the layer.
    pub outcome: String,
    pub body: Bytes,
}

/// The body of a response: the replica that ran the work, and the number of the execution on it.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Report {
    pub replica: String,
    pub execution: u64,
}

impl Client {
    /// Sends a request, after the previous one was answered.
    pub async fn send(&mut self, target: &str) -> Pending {
        self.sender.ready().await.expect("the connection is open");
        let request = Request::get(target).header("host", &self.place).body(Empty::new()).expect("a target");
        let response = self.sender.send_request(request);
        tokio::spawn(async move {
            let (head, body) = response.await?.into_parts();
            let outcome = head.headers.get("x-outcome").map(|outcome| outcome.to_str().expect("visible ASCII").into());
            let body = body.collect().await?.to_bytes();
            Ok(Reply { status: head.status, outcome: outcome.unwrap_or_default(), body })
        })
    }

    /// Sends a request, and waits for the response.
    pub async fn get(&mut self, target: &str) -> hyper::Result<Reply> {
        self.send(target).await.await.expect("reading a response does not panic")
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.connection.abort();
    }
}

impl Reply {
    pub fn report(&self) -> Report {
        serde_json::from_slice(&self.body).expect("a report")
    }
}
