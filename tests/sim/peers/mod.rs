//! Hostile clients and a hostile upstream at once, on both sides of a proxy with the layer. Other clients must receive the
//! right response in time, and nothing may remain of the hostile ones.

mod hostile;
mod stack;
mod wire;

use std::{
    cell::Cell,
    ops::AddAssign,
    panic,
    sync::{
        Arc, Once,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use http::{Request, StatusCode, Uri};
use http_body_util::{BodyExt, Empty};
use hyper_util::client::legacy::{Client, connect::Connect};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::{
    runtime::Handle,
    task::JoinSet,
    time::{Instant, sleep, timeout},
};
use tower::Layer;
use tower_singleflight::{Limits, SingleflightLayer, backend::Memory, middleware::Singleflight};

use self::{
    hostile::Peer,
    stack::{Counts, MAX_BODY, PAGES, Upstream, client, page, serve, upstream},
    wire::{Wire, connection},
};

const HOSTILE_CLIENTS: usize = 300;

/// The longest time for which a client waits for a page.
const MAX_WAIT: Duration = Duration::from_secs(2);

/// The time after which nothing remains of the hostile peers.
const REST: Duration = Duration::from_secs(120);

/// Counts the events of a run, as proof that it is useful.
#[derive(Debug, Default)]
pub struct Tally {
    pages: u64,
    joined: u64,
    executions: u64,
    accepted: u64,
    refused: u64,
    longest: Duration,
}

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.pages += other.pages;
        self.joined += other.joined;
        self.executions += other.executions;
        self.accepted += other.accepted;
        self.refused += other.refused;
        self.longest = self.longest.max(other.longest);
    }
}

impl Tally {
    pub fn assert_not_empty(&self) {
        assert!(self.joined > 0, "no request has joined another one: {self:?}");
        assert!(self.accepted > 0 && self.refused > 0, "the hostile upstream had no effect: {self:?}");
    }
}

/// Attacks a proxy from both sides. Panics if a check fails.
pub async fn run(seed: u64) -> Tally {
    count_panics();
    let panics = PANICS.get();
    let mut random = StdRng::seed_from_u64(seed);
    let (memory, counts) = (Memory::new(), Arc::new(Counts::default()));
    let (stream_followers, upstream_http2) = (random.random(), random.random());
    let upstream = upstream(upstream_http2, &counts, random.fork());
    let proxy = |limits: Limits| {
        SingleflightLayer::new(memory.clone(), "peers")
            .ttl(Duration::from_millis(200))
            .stale_while_revalidate(Duration::from_millis(200))
            .cache_status(true)
            .stream_followers(stream_followers)
            .limits(limits.max_body(MAX_BODY).uncacheable_ttl(Duration::from_millis(100)))
            .layer(upstream.clone())
    };

    let mut tally = attack(proxy(Limits::new()), &mut random).await;
    // Requests without a client end meanwhile.
    sleep(REST).await;
    let count = |of: &AtomicU64| of.load(Ordering::Relaxed);
    tally.executions = count(&counts.executions);
    tally.accepted = count(&counts.accepted);
    tally.refused = count(&counts.refused);

    // These limits allow one body and two waiting requests. If a part of them were still in use, a request would bypass.
    let service = proxy(Limits::new().max_buffered(MAX_BODY).max_waiters(2));
    let mut burst = JoinSet::new();
    for _ in 0..3 {
        let client = client(false, connect_to(service.clone()));
        burst.spawn(async move { read(&client, 0).await });
    }
    burst.join_all().await;
    assert_eq!(count(&counts.executions), tally.executions + 1, "a limit is still in use");

    // Each connection has a task.
    drop((service, upstream));
    sleep(REST).await;
    assert_eq!(Handle::current().metrics().num_alive_tasks(), 0, "a task or a connection is left");
    assert_eq!(PANICS.get(), panics, "a task has panicked");
    tally
}

/// Connects hostile clients to a proxy, and other ones that read pages meanwhile.
async fn attack(proxy: Singleflight<Upstream>, random: &mut StdRng) -> Tally {
    let (mut readers, mut hostile) = (JoinSet::new(), JoinSet::new());
    let is_over = Arc::new(AtomicBool::new(false));
    for http2 in [false, false, true, true] {
        readers.spawn(read_pages(proxy.clone(), http2, random.fork(), Arc::clone(&is_over)));
    }
    for _ in 0..HOSTILE_CLIENTS {
        sleep(Duration::from_millis(random.random_range(0..30))).await;
        let (near, far) = connection();
        serve(far, proxy.clone());
        hostile.spawn(Peer { is_client: true, http2: random.random() }.run(near, random.fork()));
    }
    hostile.join_all().await;
    is_over.store(true, Ordering::Relaxed);
    let mut tally = Tally::default();
    for read in readers.join_all().await {
        tally += read;
    }
    tally
}

/// Reads random pages until the hostile clients have left.
async fn read_pages(proxy: Singleflight<Upstream>, http2: bool, mut random: StdRng, is_over: Arc<AtomicBool>) -> Tally {
    let client = client(http2, connect_to(proxy));
    let mut tally = Tally::default();
    while !is_over.load(Ordering::Relaxed) {
        sleep(Duration::from_millis(random.random_range(0..500))).await;
        tally += read(&client, random.random_range(0..PAGES)).await;
    }
    tally
}

/// Reads a page. Panics if the response is wrong or late.
async fn read(client: &Client<impl Connect + Clone + Send + Sync + 'static, Empty<Bytes>>, number: usize) -> Tally {
    let start = Instant::now();
    let request = Request::get(format!("http://a.test/page/{number}")).body(Empty::new()).unwrap();
    let response = timeout(MAX_WAIT, async {
        let (head, body) = client.request(request).await.expect("the proxy responds").into_parts();
        (head, body.collect().await.expect("the body is complete").to_bytes())
    });
    let (head, body) = response.await.unwrap_or_else(|_| panic!("page {number} took more than {MAX_WAIT:?}"));
    assert_eq!((head.status, &body[..]), (StatusCode::OK, page(number).as_bytes()), "page {number}: {head:?}");
    let joined = head.headers["cache-status"].as_bytes().ends_with(b"collapsed").into();
    Tally { pages: 1, joined, longest: start.elapsed(), ..Tally::default() }
}

/// Returns a function that opens a connection to the proxy.
fn connect_to(proxy: Singleflight<Upstream>) -> impl Fn(Uri) -> Wire + Clone + Send + Sync + 'static {
    move |_| {
        let (near, far) = connection();
        serve(far, proxy.clone());
        near
    }
}

thread_local! {
    /// The panics of this thread, which runs all tasks of a run.
    static PANICS: Cell<usize> = const { Cell::new(0) };
}

fn count_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let print = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            PANICS.set(PANICS.get() + 1);
            print(panic);
        }));
    });
}
