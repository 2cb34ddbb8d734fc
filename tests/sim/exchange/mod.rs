//! Random requests and responses through two replicas and a faulty network. No client may receive a response that is meant
//! for another one.
//!
//! The [`oracle`] implements the sharing rules again, without code of the crate. The [`origin`] records the request behind
//! each response.

mod oracle;
mod origin;

use std::{ops::AddAssign, sync::Arc, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, Method, Request, request::Builder};
use http_body_util::{BodyExt, Empty};
use tokio::time::{sleep, timeout};
use tower::{Layer, ServiceExt, service_fn};
use tower_singleflight::{
    BypassReason, Handle, HttpCaching, Identity, Limits, Outcome, SingleflightLayer, backend::Memory,
};

use self::{
    oracle::{Got, check},
    origin::{Origin, Template},
};
use crate::net::Net;

const REQUESTS: u64 = 60;

/// The lifetimes of the route.
const TTL: Duration = Duration::from_millis(300);
const WARMUP: Duration = Duration::from_millis(200);

/// The parameters of a run.
#[derive(Debug)]
pub struct Plan {
    pub policy: Policy,
    /// Follow RFC 9111 for responses to requests with `Authorization`.
    pub rfc: bool,
    pub faults: bool,
}

/// Counts the events of a run, as proof that it is useful.
#[derive(Debug, Default)]
pub struct Tally {
    executions: u64,
    own: u64,
    joined: u64,
    hits: u64,
    stale: u64,
    unshareable: u64,
    hidden_users: u64,
    not_modified: u64,
    parts: u64,
    heads: u64,
    confirmed: u64,
    changes: u64,
    left: u64,
}

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.executions += other.executions;
        self.own += other.own;
        self.joined += other.joined;
        self.hits += other.hits;
        self.stale += other.stale;
        self.unshareable += other.unshareable;
        self.hidden_users += other.hidden_users;
        self.not_modified += other.not_modified;
        self.parts += other.parts;
        self.heads += other.heads;
        self.confirmed += other.confirmed;
        self.changes += other.changes;
        self.left += other.left;
    }
}

impl Tally {
    pub fn assert_not_empty(&self, plan: &Plan) {
        let must = [
            (true, self.own, "led"),
            (true, self.joined, "joined"),
            (true, self.hits, "hit"),
            (true, self.stale, "stale"),
            (true, self.unshareable, "uncacheable"),
            (true, self.hidden_users, "a user in an extension"),
            (true, self.not_modified, "not modified"),
            (true, self.parts, "partial content"),
            (true, self.heads, "HEAD from a stored GET"),
            (plan.policy == Policy::Origin, self.confirmed, "revalidated"),
            (true, self.changes, "changed"),
            (true, self.left, "cancelled"),
        ];
        for (expected, number, event) in must {
            assert!(!expected || number > 0, "no event of the kind `{event}`: {self:?}");
        }
    }

    fn count(&mut self, outcome: Outcome) {
        match outcome {
            Outcome::Led => self.own += 1,
            Outcome::Joined { .. } => self.joined += 1,
            Outcome::Hit { .. } => self.hits += 1,
            Outcome::Stale { .. } => self.stale += 1,
            Outcome::Bypassed(BypassReason::Uncacheable) => self.unshareable += 1,
            Outcome::Bypassed(BypassReason::Extension) => self.hidden_users += 1,
            _ => {}
        }
    }
}

/// A request as its client sent it.
#[derive(Clone, Debug)]
pub struct Asked {
    id: u64,
    method: Method,
    path: usize,
    fields: Vec<(&'static str, String)>,
    /// Outer middleware has moved it into an extension, from which the handler reads it.
    user: Option<User>,
    /// The time of the request in milliseconds.
    at: u64,
    /// The oldest version of the target that the client may receive. The change to it had finished before the request.
    floor: u64,
}

#[derive(Clone, Copy, Debug)]
struct User;

/// The headers that a handler reads without sending `Vary`, unless the layer follows HTTP's rules for caches.
const READ_HEADERS: [&str; 4] = ["accept", "accept-language", "origin", "x-shop"];

impl Asked {
    fn field(&self, name: &str) -> Option<&str> {
        self.fields.iter().find(|(known, _)| *known == name).map(|(_, line)| &**line)
    }
}

const PATHS: [&str; 2] = ["http://a.test/one", "http://a.test/two"];

/// Returns a random request from a small set.
fn any_request(net: &Net, origin: &Origin, id: u64) -> Asked {
    let mut fields = Vec::new();
    let mut perhaps = |one_in: u64, name, lines: &[&str]| {
        if net.below(one_in) == 0 {
            fields.push((name, lines[net.below(lines.len() as u64) as usize].to_owned()));
        }
    };
    perhaps(1, "x-id", &[&id.to_string()]);
    perhaps(2, "accept-language", &["de", "en"]);
    for name in ["accept", "origin", "x-shop"] {
        perhaps(12, name, &["a", "b"]);
    }
    perhaps(6, "authorization", &["Bearer ada", "Bearer bob"]);
    perhaps(12, "cookie", &["sid=1", "sid=2"]);
    perhaps(10, "range", &["bytes=2-5"]);
    let known = origin.some_tag(net);
    perhaps(8, "if-none-match", &["*", known.as_deref().unwrap_or("\"none\"")]);
    perhaps(8, "cache-control", &["no-store", "only-if-cached", "no-cache", "max-age=0"]);
    let method = match net.below(16) {
        0 => Method::PUT,
        1 | 2 => Method::HEAD,
        _ => Method::GET,
    };
    let path = usize::from(net.below(4) == 0);
    let user = (net.below(12) == 0).then_some(User);
    Asked { id, method, path, fields, user, at: origin.now(), floor: origin.floor(path) }
}

/// The source of a response's TTL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    /// The TTL of the layer.
    Route,
    /// The headers of the response.
    Origin,
}

/// Runs a plan. Panics if a check fails.
pub async fn run(plan: &Plan, seed: u64) -> Tally {
    let net = Net::new(seed, plan.faults, false);
    let (store, origin) = (Memory::new(), Arc::new(Origin::new(&net)));
    let identity = || if plan.rfc { Identity::new().rfc9111_authorization() } else { Identity::new() };
    let layers = [(); 2].map(|()| {
        let limits = Limits::new()
            .lease_ttl(Duration::from_millis(500))
            .wait_timeout(Duration::from_secs(3))
            // A pause would keep requests apart that could be mixed up, and its length is random.
            .uncacheable_ttl(Duration::ZERO);
        let layer = SingleflightLayer::new(net.replica(&store), "test").identity(identity()).limits(limits);
        let layer = layer.key(|key| key.ignore_headers(["x-id"]));
        match plan.policy {
            Policy::Origin => layer.http_caching(HttpCaching::new()),
            Policy::Route => layer.ttl(TTL).stale_while_revalidate(WARMUP),
        }
    });
    let mut clients = Vec::new();
    for id in 0..REQUESTS {
        // In bursts.
        let pause = if net.below(3) == 0 { 400 } else { 20 };
        sleep(Duration::from_millis(net.below(pause))).await;
        let layer = layers[net.below(2) as usize].clone();
        let asked = any_request(&net, &origin, id);
        let time_limit = (net.below(10) == 0).then(|| Duration::from_millis(net.below(150)));
        clients.push((asked.clone(), tokio::spawn(client(layer, Arc::clone(&origin), asked, time_limit))));
        if net.below(30) == 0 {
            let handle = layers[0].handle();
            tokio::spawn(application(handle, Arc::clone(&origin), net.below(2) as usize));
        }
    }
    let mut tally = Tally::default();
    let mut answers = Vec::new();
    for (asked, client) in clients {
        let got =
            timeout(Duration::from_secs(120), client).await.expect("every request ends").expect("no client panics");
        answers.push((asked, got));
    }
    net.heal();
    let books = origin.close();
    for (asked, got) in &answers {
        match got {
            Some(got) => check(plan, &books, asked, got, &mut tally),
            None => tally.left += 1,
        }
    }
    tally.executions += books.len() as u64;
    tally
}

/// Sends a request, and cancels it after a timeout.
async fn client(
    layer: SingleflightLayer,
    origin: Arc<Origin>,
    asked: Asked,
    time_limit: Option<Duration>,
) -> Option<Got> {
    let request = Request::builder().method(asked.method.clone()).uri(PATHS[asked.path]);
    let request = asked.fields.iter().fold(request, |request, (name, line)| request.header(*name, line));
    let request = asked.user.into_iter().fold(request, Builder::extension).body(Empty::<Bytes>::new()).unwrap();
    let handler = {
        let (origin, asked) = (Arc::clone(&origin), asked.clone());
        service_fn(move |request: Request<Empty<Bytes>>| {
            let (origin, asked) = (Arc::clone(&origin), asked.clone());
            async move { origin.answer(asked, request.headers()).await }
        })
    };
    let call = async {
        let response = match layer.layer(handler).oneshot(request).await {
            Ok(response) => response,
            Err(of) => return Got::Error(of),
        };
        let (head, body) = response.into_parts();
        let body = body.collect().await.expect("every body is complete").to_bytes();
        Got::Response {
            status: head.status.as_u16(),
            outcome: *head.extensions.get().expect("every response has an outcome"),
            has_template: head.extensions.get::<Template>().is_some(),
            headers: head.headers,
            body: String::from_utf8(body.into()).unwrap(),
        }
    };
    let got = match time_limit {
        Some(time_limit) => timeout(time_limit, call).await.ok()?,
        None => call.await,
    };
    // Before another request can start.
    if asked.method == Method::PUT && matches!(got, Got::Response { status: 200, .. }) {
        origin.is_through(asked.path, asked.id);
    }
    Some(got)
}

/// Changes a target within the application, and invalidates it.
async fn application(handle: Handle, origin: Arc<Origin>, path: usize) {
    let version = origin.change(path);
    if handle.invalidate(PATHS[path]).await.is_ok() {
        origin.is_through_at(path, version);
    }
}

fn named<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).map(|line| line.to_str().unwrap())
}
