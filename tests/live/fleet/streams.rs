//! A large download through two proxies, with a fault in the middle of its body.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use axum::{Router, body::Body};
use bytes::Bytes;
use http::{HeaderMap, Request};
use http_body_util::{BodyExt, channel::Channel};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use rustix::process::Signal;
use tokio::{
    net::{TcpListener, TcpStream},
    sync::watch,
    task::{JoinHandle, JoinSet},
    time::timeout,
};

use super::within;
use crate::support::{Server, cluster::Cluster, example::Example, fleet::until, http2};

/// More than a replica keeps in memory.
const LENGTH: usize = 12 << 20;

/// From here on, the origin only trickles until the test lets it continue. Silence would count as a stall on a slow machine.
const MIDDLE: usize = 2 << 20;

#[derive(Clone, Copy, PartialEq)]
enum Content {
    Deterministic,
    DiffersOnEachRun,
}

struct Origin {
    content: Content,
    executions: AtomicUsize,
    continues: watch::Sender<bool>,
}

impl Origin {
    fn body(&self, execution: usize) -> Bytes {
        let salt = if self.content == Content::Deterministic { 0 } else { execution as u8 };
        let pattern: Vec<_> = (0..=250).map(|byte| byte ^ salt).collect();
        Bytes::from(pattern.repeat(LENGTH / 251 + 1)).slice(..LENGTH)
    }

    fn respond(&self) -> Body {
        let body = self.body(self.executions.fetch_add(1, SeqCst) + 1);
        let mut continues = self.continues.subscribe();
        let (mut sender, response) = Channel::<Bytes>::new(1);
        tokio::spawn(async move {
            sender.send_data(body.slice(..MIDDLE)).await.ok()?;
            let mut sent = MIDDLE;
            while timeout(Duration::from_millis(100), continues.wait_for(|continues| *continues)).await.is_err() {
                sender.send_data(body.slice(sent..=sent)).await.ok()?;
                sent += 1;
            }
            sender.send_data(body.slice(sent..)).await.ok()?;
            sender.send_trailers(trailers()).await.ok()
        });
        Body::new(response)
    }
}

fn trailers() -> HeaderMap {
    HeaderMap::from_iter([("x-rows".parse().unwrap(), "7".parse().unwrap())])
}

/// A leader with one client, and a follower with three, all of which have received the first part.
struct Download<S = Server> {
    origin: Arc<Origin>,
    server: S,
    leader: Example,
    follower: Example,
    led: Option<Client>,
    followed: Vec<Client>,
    _serving: JoinHandle<io::Result<()>>,
}

struct Client {
    body: Incoming,
    received: Vec<u8>,
    is_http2: bool,
}

impl Client {
    async fn start(place: String, is_http2: bool) -> Self {
        let request =
            |uri| Request::get(uri).header("host", "a.test").header("te", "trailers").body(http2::full("")).unwrap();
        let response = if is_http2 {
            http2::connect(&place).await.send_request(request("http://a.test/export")).await
        } else {
            let stream = TokioIo::new(TcpStream::connect(place).await.unwrap());
            let (mut client, connection) = hyper::client::conn::http1::handshake(stream).await.unwrap();
            tokio::spawn(connection);
            client.send_request(request("/export")).await
        };

        let mut body = response.unwrap().into_body();
        let mut received = Vec::new();
        while received.len() < MIDDLE {
            received.extend_from_slice(body.frame().await.unwrap().unwrap().data_ref().unwrap());
        }
        Self { body, received, is_http2 }
    }

    /// Returns the whole body, or `None` after an error.
    async fn finish(mut self) -> Option<Vec<u8>> {
        let rest = self.body.collect().await.ok()?;
        assert!(!self.is_http2 || rest.trailers() == Some(&trailers()));
        self.received.extend_from_slice(&rest.to_bytes());
        Some(self.received)
    }
}

impl Download {
    async fn start(content: Content, environment: &[(&str, &str)]) -> Self {
        let server = Server::start();
        let url = server.url();
        Self::on(server, &url, async |server| server.inboxes().await.len(), content, environment).await
    }

    async fn parcels(&self) -> Vec<String> {
        self.server.run(&["KEYS", "*:b:*"]).await
    }
}

impl<S> Download<S> {
    /// `connected` counts the replicas that listen to the `server`.
    async fn on(
        server: S,
        url: &str,
        connected: impl AsyncFn(&S) -> usize,
        content: Content,
        environment: &[(&str, &str)],
    ) -> Self {
        let origin =
            Arc::new(Origin { content, executions: AtomicUsize::new(0), continues: watch::Sender::new(false) });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let upstream = format!("http://{}", listener.local_addr().unwrap());
        let app = Router::new().fallback({
            let origin = Arc::clone(&origin);
            async move || origin.respond()
        });
        let _serving = tokio::spawn(async { axum::serve(listener, app).await });

        let flags = ["--upstream", &upstream, "--upstream-http2", "--redis", url, "--redis-budget-ms", "60000"];
        let leader = Example::start_in("reverse-proxy", &flags, environment).await;
        let follower = Example::start_in("reverse-proxy", &flags, environment).await;
        until(2, async || connected(&server).await).await;

        let led = Some(Client::start(leader.place.clone(), true).await);
        let followed =
            JoinSet::from_iter([false, true, true].map(|is_http2| Client::start(follower.place.clone(), is_http2)));
        let followed = followed.join_all().await;
        assert_eq!(origin.executions.load(SeqCst), 1);
        Self { origin, server, leader, follower, led, followed, _serving }
    }

    /// Lets all clients read the body of the first execution, one after the other. Returns the number of executions, which on a slow machine
    /// includes those that followers have started in vain.
    async fn assert_all_whole(&mut self) -> usize {
        self.origin.continues.send_replace(true);
        for client in self.followed.drain(..).chain(self.led.take()) {
            assert!(client.finish().await.is_some_and(|body| body == self.origin.body(1)));
        }
        self.origin.executions.load(SeqCst)
    }
}

/// Fails if a client that does not read holds up the others, if trailers are lost, or if a parcel or a file remains.
#[tokio::test]
async fn download_runs_once_and_leaves_nothing() {
    within(async {
        let mut download = Download::start(Content::DiffersOnEachRun, &[]).await;
        download.assert_all_whole().await;
        until(Vec::new(), async || download.parcels().await).await;
        until(0, async || download.leader.nameless_files() + download.follower.nameless_files()).await;
    })
    .await;
}

/// Fails if a deterministic body does not survive its leader, or if another body continues it.
#[tokio::test]
async fn killed_leader_is_replaced_if_the_body_is_the_same() {
    for content in [Content::Deterministic, Content::DiffersOnEachRun] {
        within(async {
            let download = Download::start(content, &[]).await;
            download.leader.signal(Signal::KILL);
            let reading = JoinSet::from_iter(download.followed.into_iter().map(Client::finish));
            until(true, async || download.origin.executions.load(SeqCst) > 1).await;
            download.origin.continues.send_replace(true);

            let expected = (content == Content::Deterministic).then(|| download.origin.body(1).to_vec());
            assert!(reading.join_all().await.iter().all(|body| *body == expected));
            assert!(download.led.unwrap().finish().await.is_none());
        })
        .await;
    }
}

#[tokio::test]
async fn download_survives_a_killed_redis() {
    within(async {
        let mut download = Download::start(Content::Deterministic, &[]).await;
        download.server.kill();
        assert!(download.assert_all_whole().await > 1);
    })
    .await;
}

/// Fails if the leader does not repeat what Redis has lost, or if a stream depends on the connections that it began with.
#[tokio::test]
async fn download_continues_after_a_flush_and_a_reconnect() {
    within(async {
        let mut download = Download::start(Content::DiffersOnEachRun, &[]).await;
        download.follower.signal(Signal::STOP);
        download.origin.continues.send_replace(true);
        until(false, async || download.parcels().await.is_empty()).await;
        let () = download.server.run(&["FLUSHDB"]).await;
        download.follower.signal(Signal::CONT);
        let _: u32 = download.server.run(&["CLIENT", "KILL", "TYPE", "pubsub"]).await;
        download.assert_all_whole().await;
    })
    .await;
}

#[tokio::test]
async fn download_continues_through_a_full_redis() {
    within(async {
        let mut download = Download::start(Content::DiffersOnEachRun, &[]).await;
        let () = download.server.run(&["CONFIG", "SET", "maxmemory-policy", "noeviction"]).await;
        let () = download.server.run(&["CONFIG", "SET", "maxmemory", "1"]).await;
        download.assert_all_whole().await;
    })
    .await;
}

#[tokio::test]
async fn download_needs_no_temporary_directory() {
    within(async {
        let mut download = Download::start(Content::DiffersOnEachRun, &[("TMPDIR", "/dev/null/missing")]).await;
        download.assert_all_whole().await;
    })
    .await;
}

/// Fails if a stream depends on the role of the node on which it began.
///
/// Repeated on: nothing. It starts its own cluster, whatever the topology.
#[tokio::test]
async fn download_continues_after_a_planned_failover() {
    within(async {
        let cluster = Cluster::start(1, 1).await;
        let url = cluster.url();
        let connected = async |cluster: &Cluster| cluster.servers[0].inboxes().await.len();
        let mut download = Download::on(cluster, &url, connected, Content::DiffersOnEachRun, &[]).await;
        let () = download.server.servers[1].run(&["CLUSTER", "FAILOVER"]).await;
        // A replica learns of the new primary when it writes. It may subscribe there more than once.
        until(true, async || {
            for proxy in [&download.leader, &download.follower] {
                let write = Request::post("http://a.test/other").body(http2::full("")).unwrap();
                http2::client(proxy).await.send_request(write).await.unwrap();
            }
            download.server.servers[1].inboxes().await.len() >= 2
        })
        .await;
        download.assert_all_whole().await;
    })
    .await;
}
