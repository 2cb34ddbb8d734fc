//! Sends the requests to two replicas of a program, and to the same router without layers.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use axum::{
    body::{Body, to_bytes},
    extract::Request,
};
use tokio::time::{Instant, sleep, timeout};
use tower::ServiceExt;
use tower_singleflight::backend::Memory;

use crate::{
    build::{App, app},
    program::{Call, Program, Step},
    site::{Access, Execution, Sent, Site},
};

/// A request, with what its client and the middleware saw.
#[derive(Clone)]
pub struct Seen {
    pub number: usize,
    pub call: Call,
    pub start: Instant,
    pub end: Instant,
    pub status: u16,
    pub response: String,
    /// The index of the execution that made the response.
    pub execution: Option<usize>,
    /// The number of the request for which that execution ran.
    pub source: Option<usize>,
    pub trace: Vec<usize>,
    /// A background refresh can take the request to further layers after its client has the response.
    accesses: Arc<Mutex<Vec<Access>>>,
}

impl Seen {
    pub fn last_access(&self) -> Option<Access> {
        self.accesses.lock().unwrap().last().cloned()
    }
}

pub struct History {
    pub requests: Vec<Seen>,
    pub executions: Vec<Execution>,
    restarts: Vec<(usize, Instant)>,
}

impl History {
    /// Returns whether two requests went to one replica, without a restart between them.
    pub fn is_same_process(&self, earlier: &Seen, later: &Seen) -> bool {
        let is_between = |&(replica, time): &(usize, Instant)| {
            replica == later.call.replica && earlier.start < time && time <= later.start
        };
        earlier.call.replica == later.call.replica && !self.restarts.iter().any(is_between)
    }
}

/// The same request without layers, before and after the write of its step.
pub struct Reference {
    pub before: Seen,
    pub after: Seen,
    /// The number of that write.
    pub write: Option<usize>,
}

pub async fn with_layers(program: &Program, steps: &[Step]) -> History {
    on_replicas([&Site::new(program); 2], steps).await
}

/// Runs each site on one replica. The URIs, and the executions in the history, are those of the first.
pub async fn on_replicas(sites: [&Arc<Site>; 2], steps: &[Step]) -> History {
    let Site { program, executions, .. } = &**sites[0];
    let memory = Memory::new();
    let start = |replica: usize| app(sites[replica], Some(memory.replica()));
    let mut replicas = [0, 1].map(start);

    let mut restarts = Vec::new();
    let mut requests = Vec::new();
    for step in steps {
        // With the millisecond, timestamps alone show which of two steps came first.
        sleep(Duration::from_secs(step.pause) + Duration::from_millis(1)).await;
        if let Some(replica) = step.restart {
            replicas[replica] = start(replica);
            restarts.push((replica, Instant::now()));
        }

        let spawn = |(&call, number): (&Call, _)| {
            tokio::spawn(send(replicas[call.replica].clone(), program.uri(&call), number, call))
        };
        let clients: Vec<_> = step.calls().zip(requests.len()..).map(spawn).collect();
        for client in clients {
            requests.push(client.await.unwrap());
        }
    }
    History { requests, restarts, executions: executions.lock().unwrap().clone() }
}

pub async fn without_layers(program: &Program, steps: &[Step]) -> Vec<Reference> {
    let app = app(&Site::new(program), None);
    let send = |number, call| send(app.clone(), program.uri(&call), number, call);

    let mut references = Vec::new();
    for step in steps {
        let first = references.len();
        for &call in step.calls() {
            let seen = send(references.len(), call).await;
            references.push(Reference { before: seen.clone(), after: seen, write: None });
        }
        if step.write.is_some() {
            let write = references.len() - 1;
            for read in &mut references[first..write] {
                read.after = send(read.before.number, read.before.call).await;
                read.write = Some(write);
            }
        }
    }
    references
}

pub async fn send(app: App, uri: String, number: usize, call: Call) -> Seen {
    let (method, body) = call.method.name_and_body();
    let sent = Sent { number, call, trace: Arc::default(), accesses: Arc::default() };
    let request = Request::builder().method(method).uri(uri).header("host", call.host).extension(sent.clone());
    let request = call.headers().fold(request, |request, (name, value)| request.header(name, value));
    sleep(Duration::from_millis(call.delay_ms)).await;

    let start = Instant::now();
    let receive = async {
        let (head, body) = app.oneshot(request.body(Body::from(body)).unwrap()).await.unwrap().into_parts();
        (head, to_bytes(body, usize::MAX).await.unwrap())
    };
    let (head, body) = timeout(Duration::from_secs(600), receive).await.expect("a request hangs");

    // A server drops the body of the response to a `HEAD`.
    let body = if method == "HEAD" { "".into() } else { String::from_utf8_lossy(&body) };
    let header = |name| head.headers.get(name).map(|value| value.to_str().unwrap());
    let status = head.status.as_u16();
    Seen {
        number,
        call,
        start,
        end: Instant::now(),
        status,
        response: format!("{status} {body:?} {}", header("x-page").unwrap_or_default()),
        execution: header("x-execution").map(|index| index.parse().unwrap()),
        source: header("x-source").map(|number| number.parse().unwrap()),
        trace: sent.trace.lock().unwrap().clone(),
        accesses: Arc::clone(&sent.accesses),
    }
}
