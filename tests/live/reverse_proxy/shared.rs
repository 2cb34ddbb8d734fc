//! Two proxies with one Redis.

use rustix::process::Signal;
use tokio::{io::AsyncWriteExt, net::TcpStream, sync::watch};

use super::{Answer, Origin, flights_end, get, origin::ok, proxy, read, request, send, within};
use crate::support::{Proxy, Server, example::Example, fleet::until};

/// Caches responses, and waits for Redis even on a busy machine.
const CACHED: [&str; 4] = ["--ttl-ms", "600000", "--redis-budget-ms", "60000"];

/// Starts two proxies, and waits until they are connected to Redis.
async fn two(origin: &Origin, server: &Server) -> [Example; 2] {
    let url = server.url();
    let args = [&CACHED[..], &["--redis", &url]].concat();
    let proxies = [proxy(&origin.address, &args).await, proxy(&origin.address, &args).await];
    for (number, proxy) in proxies.iter().enumerate() {
        until(true, async || {
            let reply = get(proxy, &format!("/warm-up/{number}")).await;
            reply.cache_status().contains("stored") || reply.cache_status().contains("hit")
        })
        .await;
    }
    proxies
}

/// Returns the number of requests for a path.
fn count(origin: &Origin, path: &str) -> usize {
    let has_path = |request: &&Vec<u8>| String::from_utf8_lossy(request).split(' ').nth(1) == Some(path);
    origin.requests().iter().filter(has_path).count()
}

#[tokio::test]
async fn response_cached_by_one_proxy_is_a_hit_on_the_other() {
    within(async {
        let (origin, server) = (Origin::start(|_, before| ok(&before.to_string())).await, Server::start());
        let [one, other] = two(&origin, &server).await;
        let first = get(&one, "/x").await;
        assert_eq!((first.status(), &*first.cache_status()), (200, "reverse-proxy; fwd=uri-miss; stored"));
        flights_end(&server).await;
        let second = get(&other, "/x").await;
        assert_eq!((second.status(), second.body()), (200, first.body()));
        assert!(second.cache_status().starts_with("reverse-proxy; hit; ttl="), "{second:?}");
        assert_eq!(count(&origin, "/x"), 1);
    })
    .await;
}

/// Fails unless `--near-cache-lag-ms` makes the writer wait, and limits the copies of a reader whose subscription is late.
#[tokio::test]
async fn write_through_one_proxy_shows_in_the_near_cache_of_the_other() {
    within(async {
        let origin = Origin::start(|_, before| ok(&before.to_string())).await;
        let server = Server::start();
        let link = Proxy::start(server.port()).await;
        let start = async |url: String| {
            let flags = ["--near-cache-mb", "1", "--near-cache-lag-ms", "200", "--redis", &url];
            proxy(&origin.address, &[&CACHED[..], &flags].concat()).await
        };
        let [writer, reader] = [start(server.url()).await, start(link.url()).await];
        until(true, async || get(&writer, "/warm-up").await.cache_status().contains("hit")).await;

        let reads = || link.commands().iter().filter(|name| ["MGET", "EVALSHA"].contains(&name.as_str())).count();
        until(true, async || {
            let before = reads();
            get(&reader, "/x").await.cache_status().contains("hit") && reads() == before
        })
        .await;
        let old = get(&reader, "/x").await;
        link.hold_subscriptions(true);
        assert_eq!(send(&writer, &request("PUT", "/x", "")).await.status(), 200);
        assert_ne!(get(&reader, "/x").await.body(), old.body());
    })
    .await;
}

/// Fails if the proxies do not share flights.
#[tokio::test]
async fn concurrent_requests_to_two_proxies_are_forwarded_once() {
    within(async {
        let (open, opened) = watch::channel(false);
        let origin = Origin::start(move |request, before| match ok(&before.to_string()) {
            Answer::Keep(bytes) if request.contains("/burst") => Answer::Held(opened.clone(), bytes),
            other => other,
        })
        .await;
        let server = Server::start();
        let proxies = two(&origin, &server).await;
        let mut streams = Vec::new();
        for proxy in proxies.iter().cycle().take(40) {
            let mut stream = TcpStream::connect(&proxy.place).await.unwrap();
            stream.write_all(request("GET", "/burst", "").as_bytes()).await.unwrap();
            streams.push(stream);
        }
        origin.receives("/burst").await;
        open.send_replace(true);
        let mut replies = Vec::new();
        for stream in streams {
            replies.push(read(stream).await);
        }
        assert!(replies.iter().all(|reply| reply.status() == 200 && reply.body == replies[0].body), "{replies:?}");
        assert_eq!(count(&origin, "/burst"), 1);
    })
    .await;
}

/// Fails if a response is still cached after a `PUT`, on the proxy that received it or on the other.
#[tokio::test]
async fn put_invalidates_on_both_proxies() {
    within(async {
        let (origin, server) = (Origin::start(|_, before| ok(&before.to_string())).await, Server::start());
        let proxies = two(&origin, &server).await;
        let all = async || {
            let mut bodies = Vec::new();
            for proxy in &proxies {
                bodies.push(get(proxy, "/x").await.body());
            }
            bodies
        };
        let before = all().await;
        assert_eq!(before[0], before[1]);
        for proxy in &proxies {
            let old = all().await;
            assert_eq!(send(proxy, request("PUT", "/x", "Content-Length: 0\r\n")).await.status(), 200);
            let new = all().await;
            assert_eq!(new[0], new[1]);
            assert_ne!(new, old);
        }
        assert_eq!(count(&origin, "/x"), 5, "a `GET` for each of three versions, and two `PUT`");
    })
    .await;
}

#[tokio::test]
async fn different_hosts_share_nothing() {
    within(async {
        let origin = Origin::start(|request, _| {
            ok(request.lines().find_map(|line| line.strip_prefix("host: ")).unwrap_or_default())
        })
        .await;
        let server = Server::start();
        let proxies = two(&origin, &server).await;
        for proxy in &proxies {
            for host in ["a.test", "b.test"] {
                let sent = format!("GET /x HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
                assert_eq!(send(proxy, sent).await.body(), host);
            }
        }
        assert_eq!(count(&origin, "/x"), 2);
    })
    .await;
}

#[tokio::test]
async fn proxy_without_redis_caches_in_memory() {
    within(async {
        let origin = Origin::start(|_, before| ok(&before.to_string())).await;
        let proxy = proxy(&origin.address, &CACHED).await;
        assert_eq!((get(&proxy, "/x").await.body(), get(&proxy, "/x").await.body()), ("0".into(), "0".into()));
        assert_eq!(origin.count(), 1);
        assert!(get(&proxy, "/x").await.cache_status().contains("hit"));
    })
    .await;
}

/// Fails if the proxy exits at once, or never.
#[tokio::test]
async fn terminated_proxy_answers_requests_in_flight() {
    within(async {
        let (open, opened) = watch::channel(false);
        let origin =
            Origin::start(move |_, _| Answer::Held(opened.clone(), b"HTTP/1.1 204 No Content\r\n\r\n".into())).await;
        let mut proxy = proxy(&origin.address, &[]).await;
        let mut stream = TcpStream::connect(&proxy.place).await.unwrap();
        // Without `Connection: close`, the client may send more.
        stream.write_all(b"POST /x HTTP/1.1\r\nHost: a.test\r\n\r\n").await.unwrap();
        origin.receives("/x").await;
        proxy.signal(Signal::TERM);
        until(false, async || TcpStream::connect(&proxy.place).await.is_ok()).await;
        open.send_replace(true);
        assert_eq!(read(stream).await.status(), 204);
        assert!(proxy.ended().await.success());
    })
    .await;
}
