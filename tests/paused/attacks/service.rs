//! A service that a client can break for its own request, with a header that is not part of the key.

use std::{
    collections::HashMap,
    convert::Infallible,
    future::{Future, poll_fn},
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use axum::{
    Router,
    body::Body,
    extract::Request,
    http::{
        StatusCode,
        header::{CACHE_CONTROL, SET_COOKIE},
    },
    middleware::{Next, from_fn},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use http_body::Frame;
use http_body_util::{BodyExt, Collected, Empty};
use hyper::{
    client::conn::http2::{SendRequest, handshake},
    server::conn::http2::Builder,
};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    service::TowerToHyperService,
};
use support::{MS, PATIENCE};
use tokio::{
    io::duplex,
    sync::watch,
    task::JoinHandle,
    time::{sleep, timeout},
};
use tower_singleflight::{Limits, SingleflightLayer, backend::Memory};

/// Breaks the response to its own request. The value is a status or a name: see [`respond`].
const BREAK: &str = "x-break";

/// The maximum size of a shared body in [`layer`].
const MAX_BODY: usize = 1000;

/// The number of executions for one path.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Executions {
    pub honest: usize,
    pub broken: usize,
}

#[derive(Default)]
struct Page {
    executions: Executions,
    /// The number of executions that may end.
    released: usize,
}

#[derive(Default)]
struct State {
    pages: watch::Sender<HashMap<String, Page>>,
    /// The number of requests that have reached the layer.
    arrived: watch::Sender<usize>,
}

pub struct Service {
    router: Router,
    state: Arc<State>,
}

#[expect(clippy::redundant_closure_for_method_calls, reason = "only the closure is generic over the lifetime")]
pub fn layer(memory: Memory) -> SingleflightLayer {
    // An attack is a header, which must not give the attacker a key of their own.
    SingleflightLayer::new(memory, "attacked").key(|key| key.trust_vary()).limits(Limits::new().max_body(MAX_BODY))
}

impl Service {
    /// Starts a service behind a layer. Its executions last until the test releases them.
    pub fn held(layer: SingleflightLayer) -> Self {
        Self::start(None, layer)
    }

    /// Starts a service whose executions last for `work`, or until the test releases them.
    pub fn start(work: Option<Duration>, layer: SingleflightLayer) -> Self {
        let state = Arc::new(State::default());
        let executing = Arc::clone(&state);
        let router = Router::new().fallback(move |request| execute(Arc::clone(&executing), work, request));
        let counting = Arc::clone(&state);
        let router =
            router.layer(layer).layer(from_fn(move |request, next| count(Arc::clone(&counting), request, next)));
        Self { router, state }
    }

    /// Opens an HTTP/2 connection.
    pub async fn connect<B>(&self) -> SendRequest<B>
    where
        B: http_body::Body<Data = Bytes, Error = Infallible> + Send + Unpin + 'static,
    {
        let (near, far) = duplex(64 << 10);
        let service = TowerToHyperService::new(self.router.clone());
        tokio::spawn(Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(far), service));
        let (client, connection) = handshake(TokioExecutor::new(), TokioIo::new(near)).await.unwrap();
        tokio::spawn(connection);
        client
    }

    /// Sends a `GET` on a new connection, and returns when it has reached the layer.
    pub async fn send(&self, path: &str, attack: Option<&'static str>) -> JoinHandle<String> {
        let arrived = *self.state.arrived.borrow();
        let reply = tokio::spawn(get(&self.connect().await, path, attack));
        self.arrived(arrived + 1).await;
        // Lets its flight begin before the next request arrives.
        sleep(MS).await;
        reply
    }

    /// Sends this many requests like [`send`](Self::send), one after the other.
    pub async fn send_all(&self, path: &str, attack: Option<&'static str>, requests: usize) -> Vec<JoinHandle<String>> {
        let mut replies = Vec::new();
        for _ in 0..requests {
            replies.push(self.send(path, attack).await);
        }
        replies
    }

    /// Waits until this many requests have reached the layer.
    pub async fn arrived(&self, requests: usize) {
        wait_for(&self.state.arrived, |arrived| *arrived >= requests, "a request has arrived").await;
    }

    /// Lets the first executions for a path end, up to this number.
    pub fn release(&self, path: &str, executions: usize) {
        self.state.pages.send_modify(|pages| pages.entry(path.to_owned()).or_default().released = executions);
    }

    /// Lets all executions for a path end.
    pub fn open(&self, path: &str) {
        self.release(path, usize::MAX);
    }

    pub fn executions(&self, path: &str) -> Executions {
        self.state.pages.borrow().get(path).map(|page| page.executions).unwrap_or_default()
    }

    /// Waits until this many executions for a path have started.
    pub async fn started(&self, path: &str, executions: usize) {
        let has_started = |pages: &HashMap<String, Page>| {
            pages.get(path).is_some_and(|page| page.executions.honest + page.executions.broken >= executions)
        };
        wait_for(&self.state.pages, has_started, &format!("{executions} executions for {path} have started")).await;
    }
}

async fn wait_for<T>(state: &watch::Sender<T>, condition: impl FnMut(&T) -> bool, event: &str) {
    let mut state = state.subscribe();
    let reached = timeout(PATIENCE, state.wait_for(condition)).await.is_ok();
    assert!(reached, "waited for too long until {event}");
}

/// Counts a request when it waits in the layer, or has passed it.
async fn count(state: Arc<State>, request: Request, next: Next) -> Response {
    let mut response = pin!(next.run(request));
    let first = poll_fn(|cx| Poll::Ready(response.as_mut().poll(cx))).await;
    state.arrived.send_modify(|arrived| *arrived += 1);
    match first {
        Poll::Ready(response) => response,
        Poll::Pending => response.await,
    }
}

/// Reads a request to its end, counts it, and works.
async fn execute(state: Arc<State>, work: Option<Duration>, request: Request) -> Response {
    let path = request.uri().path().to_owned();
    let attack = request.headers().get(BREAK).map(|value| value.to_str().unwrap().to_owned());
    drop(request.into_body().collect().await);
    let mut number = 0;
    state.pages.send_modify(|pages| {
        let Executions { honest, broken } = &mut pages.entry(path.clone()).or_default().executions;
        *if attack.is_some() { &mut *broken } else { &mut *honest } += 1;
        number = *honest + *broken;
    });
    match work {
        Some(work) => sleep(work).await,
        None => drop(state.pages.subscribe().wait_for(|pages| pages[&path].released >= number).await),
    }
    match attack {
        None => format!("page {number}").into_response(),
        Some(attack) => respond(&attack),
    }
}

/// Returns the response that an attacker has asked for.
fn respond(attack: &str) -> Response {
    match attack {
        "no-store" | "private" => ([(CACHE_CONTROL, attack)], "broken").into_response(),
        "cookie" => ([(SET_COOKIE, "session=1")], "broken").into_response(),
        "large" => vec![b'x'; MAX_BODY + 1].into_response(),
        "panic" => panic!("the request has `{BREAK}: panic`"),
        "cut" => Body::new(CutBody(0)).into_response(),
        status => (StatusCode::from_bytes(status.as_bytes()).unwrap(), "broken").into_response(),
    }
}

/// A body that pauses after its first frame, and breaks off as soon as it is polled again.
struct CutBody(usize);

impl http_body::Body for CutBody {
    type Data = Bytes;
    type Error = &'static str;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, &'static str>>> {
        self.0 += 1;
        match self.0 {
            1 => Poll::Ready(Some(Ok(Frame::data("start".into())))),
            2 => {
                cx.waker().wake_by_ref();
                Poll::Pending
            }
            _ => Poll::Ready(Some(Err("the request has `x-break: cut`"))),
        }
    }
}

/// Sends a `GET`, and returns the status and the body, such as "200 page 7". A body that breaks off is empty.
pub fn get(
    client: &SendRequest<Empty<Bytes>>,
    path: &str,
    attack: Option<&str>,
) -> impl Future<Output = String> + use<> {
    let uri = format!("http://a.test{path}");
    let request = attack.into_iter().fold(http::Request::get(uri), |request, attack| request.header(BREAK, attack));
    let mut client = client.clone();
    let reply = async move {
        let response = client.send_request(request.body(Empty::new()).unwrap());
        let (head, body) = response.await.ok()?.into_parts();
        let body = body.collect().await.map(Collected::to_bytes).unwrap_or_default();
        Some(format!("{} {}", head.status.as_u16(), String::from_utf8_lossy(&body)))
    };
    async { timeout(PATIENCE, reply).await.ok().flatten().unwrap_or_else(|| "no response".into()) }
}

/// Returns whether a reply is the page, and not the response to an attacker.
pub fn is_page(reply: &str) -> bool {
    reply.starts_with("200 page ")
}
