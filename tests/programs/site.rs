//! The handlers, the other middleware and the database of a program. They record what they see.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use axum::{
    extract::{MatchedPath, Request, State},
    http::{HeaderValue, StatusCode},
    middleware::Next,
    response::{IntoResponse, Response},
};
use tokio::time::{Instant, sleep};

use crate::{
    meaning::{Meaning, changes, page, varies},
    program::{Call, Middleware, Program},
};

/// The time that a handler takes for a read.
pub const WORK: Duration = Duration::from_millis(100);

pub struct Site {
    pub program: Program,
    /// The database: the version of a page is the number of writes that have changed it.
    writes: Mutex<Vec<Call>>,
    pub executions: Mutex<Vec<Execution>>,
}

/// The extension that tells handlers and middleware which request they serve.
#[derive(Clone)]
pub struct Sent {
    pub number: usize,
    pub call: Call,
    /// The places of the middleware that has run for the request, apart from layers.
    pub trace: Arc<Mutex<Vec<usize>>>,
    pub accesses: Arc<Mutex<Vec<Access>>>,
}

/// How a request has reached a layer.
#[derive(Clone, PartialEq)]
pub struct Access {
    pub name: &'static str,
    pub depth: usize,
    pub route: Option<String>,
    pub ignored: Option<&'static str>,
}

/// A run of the handler for reads.
#[derive(Clone, Copy)]
pub struct Execution {
    pub request: usize,
    pub call: Call,
    pub start: Instant,
}

impl Site {
    pub fn new(program: &Program) -> Arc<Self> {
        Arc::new(Self { program: program.clone(), writes: Mutex::default(), executions: Mutex::default() })
    }

    pub async fn read(self: Arc<Self>, Sent { number, call, .. }: Sent, body: String) -> Response {
        let version = self.writes.lock().unwrap().iter().filter(|write| changes(&self.program, write, &call)).count();
        let execution = {
            let mut executions = self.executions.lock().unwrap();
            executions.push(Execution { request: number, call, start: Instant::now() });
            executions.len() - 1
        };
        sleep(WORK).await;

        // In a header, so that the response to a `HEAD` has it too.
        let page = format!("{} v{version}", page(&self.program, &call));
        let headers = [("x-page", page), ("x-execution", execution.to_string()), ("x-source", number.to_string())];
        let mut response = (headers, format!("found {body}")).into_response();
        if varies(&self.program, &call) {
            response.headers_mut().insert("vary", HeaderValue::from_static("accept-language"));
        }
        response
    }

    pub async fn write(self: Arc<Self>, sent: Sent) -> String {
        sleep(WORK / 10).await;
        let mut writes = self.writes.lock().unwrap();
        writes.push(sent.call);
        format!("write {}", writes.len())
    }
}

pub async fn guard(State((place, middleware)): State<(usize, Middleware)>, request: Request, next: Next) -> Response {
    request.extensions().get::<Sent>().unwrap().trace.lock().unwrap().push(place);
    if let Middleware::Require(header, status) = middleware {
        // Meanwhile, other requests can join the flight of an outer layer.
        sleep(Duration::from_millis(2)).await;
        if !request.headers().contains_key(header) {
            return (StatusCode::from_u16(status).unwrap(), "sign in").into_response();
        }
    }
    next.run(request).await
}

/// Notes that a request is about to enter this layer.
pub fn enter(layer: &Meaning, request: Request) -> Request {
    let route = request.extensions().get::<MatchedPath>().map(|route| route.as_str().to_owned());
    let mut accesses = request.extensions().get::<Sent>().unwrap().accesses.lock().unwrap();
    let depth = accesses.iter().filter(|outer| outer.name == layer.name).count();
    accesses.push(Access { name: layer.name, depth, route, ignored: layer.ignored() });
    drop(accesses);
    request
}
