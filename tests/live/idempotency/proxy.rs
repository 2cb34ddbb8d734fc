//! Keyed writes through the example `reverse-proxy`.

use std::{
    process::Output,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use axum::{Router, serve::ListenerExt};
use bytes::Bytes;
use h2::Reason;
use http::{Response, StatusCode};
use rustix::process::Signal;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
    process::Command,
    time::timeout,
};

use crate::{
    reverse_proxy::{self, Reply},
    support::{
        Server,
        example::{self, Example, within},
        server::free_port,
        until,
    },
};

/// Returns the socket of an upstream, and a proxy in front of it.
async fn start(flags: &[&str]) -> (TcpListener, Example) {
    let upstream = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let flags = [&["--idempotency-scope", "x-user"], flags].concat();
    let proxy = reverse_proxy::proxy(&upstream.local_addr().unwrap().to_string(), &flags).await;
    (upstream, proxy)
}

fn write(key: &str, body: &str) -> String {
    let headers = format!("X-User: ada\r\nIdempotency-Key: {key}\r\nContent-Length: {}\r\n", body.len());
    reverse_proxy::request("POST", "/pay", &headers) + body
}

async fn post(proxy: &Example, key: &str) -> Reply {
    reverse_proxy::send(proxy, write(key, "250")).await
}

/// Accepts the request of `post`, and returns its connection and its head.
async fn accept(upstream: &TcpListener) -> (TcpStream, String) {
    let mut stream = BufReader::new(upstream.accept().await.unwrap().0);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert_ne!(stream.read_line(&mut head).await.unwrap(), 0);
    }
    stream.read_exact(&mut [0; 3]).await.unwrap();
    (stream.into_inner(), head)
}

#[tokio::test]
async fn exempt_statuses_free_the_key() {
    within(async {
        let (upstream, proxy) = start(&[]).await;
        let runs = Arc::new(AtomicUsize::new(0));
        let app = Router::new().fallback(async move || {
            StatusCode::from_u16([429, 401, 403, 200][runs.fetch_add(1, Ordering::Relaxed)]).unwrap()
        });
        tokio::spawn(async { axum::serve(upstream, app).await });

        for status in [429, 401, 403, 403] {
            assert_eq!(post(&proxy, "a").await.status(), status);
        }
    })
    .await;
}

/// Fails if a request that was refused counts as unknown, or if one that may have been processed is sent again.
#[tokio::test]
async fn request_that_an_http2_upstream_has_refused_is_sent_again() {
    within(async {
        let (upstream, proxy) = start(&["--upstream-http2"]).await;
        tokio::spawn(async move {
            // The empty SETTINGS of a server, and a GOAWAY that accepts no stream, once the request has begun.
            let (mut first, _) = upstream.accept().await.unwrap();
            first.write_all(&[0, 0, 0, 4, 0, 0, 0, 0, 0]).await.unwrap();
            first.read_exact(&mut [0; 24]).await.unwrap();
            let mut frame = [0; 9];
            while frame[3] != 1 {
                first.read_exact(&mut frame).await.unwrap();
                first.read_exact(&mut vec![0; usize::from(u16::from_be_bytes([frame[1], frame[2]]))]).await.unwrap();
            }
            first.write_all(&[0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]).await.unwrap();

            let mut second = h2::server::handshake(upstream.accept().await.unwrap().0).await.unwrap();
            let mut resets = [Some(Reason::REFUSED_STREAM), None, Some(Reason::INTERNAL_ERROR)].into_iter();
            while let Some(Ok((request, mut respond))) = second.accept().await {
                match resets.next().flatten() {
                    Some(reason) => respond.send_reset(reason),
                    None => drop(tokio::spawn(async move {
                        let body: Bytes = request.into_body().data().await.unwrap().unwrap();
                        respond.send_response(Response::new(()), false).unwrap().send_data(body, true).unwrap();
                    })),
                }
            }
        });

        let reply = post(&proxy, "refused twice").await;
        assert_eq!((reply.status(), reply.body()), (200, "250".into()));
        assert_eq!(post(&proxy, "reset").await.status(), 502);
        assert!(post(&proxy, "reset").await.body().contains("outcome-unknown"));
    })
    .await;
}

#[tokio::test]
async fn refused_upload_is_read_to_its_end() {
    within(async {
        let (_upstream, proxy) = start(&[]).await;
        // More than the buffers of both sockets hold, so sending fails if the proxy closes its own.
        let body = "x".repeat(16 << 20);
        assert_eq!(reverse_proxy::send(&proxy, write("a", &body)).await.status(), 413);
        let impatient = write("a", &body).replacen("X-User", "Expect: 100-continue\r\nX-User", 1);
        let reply = reverse_proxy::send(&proxy, impatient).await;
        assert!((reply.head() + &reply.body()).contains(" 413 "), "a client need not wait for the 100");
        assert_eq!(reverse_proxy::send(&proxy, write("\"", &body)).await.status(), 400);
    })
    .await;
}

#[tokio::test]
async fn upstream_is_asked_to_close_the_connection_of_a_key() {
    within(async {
        let (upstream, proxy) = start(&[]).await;
        let (reply, head) = tokio::join!(post(&proxy, "a"), async {
            let (mut stream, head) = accept(&upstream).await;
            stream.write_all(b"HTTP/1.1 201 Created\r\nContent-Length: 0\r\nConnection: close\r\n\r\n").await.unwrap();
            head
        });
        assert_eq!(reply.status(), 201);
        assert!(head.contains("\r\nconnection: close\r\n"), "{head}");
    })
    .await;
}

#[tokio::test]
async fn operator_settles_unknown_keys() {
    within(async {
        let server = Server::start();
        let url = server.url();
        let (upstream, proxy) = start(&["--redis", &url, "--redis-budget-ms", "30000"]).await;
        let run = async |args: &[&str]| -> Output {
            Command::new(example::build().join("reverse-proxy"))
                .args(["--redis", &url])
                .args(args)
                .output()
                .await
                .unwrap()
        };
        let hang_up = async |key| {
            let attempt = until(502, async || post(&proxy, key).await.status());
            tokio::join!(attempt, async { drop(accept(&upstream).await) });
            until(true, async || run(&["state", "ada", key]).await.stdout == b"Unknown\n").await;
        };

        hang_up("booked").await;
        assert!(!run(&["resolve", "ada", "booked", "101"]).await.status.success(), "no client could receive this");
        assert!(run(&["resolve", "ada", "booked", "201", "{}"]).await.status.success());
        let reply = post(&proxy, "booked").await;
        assert_eq!((reply.status(), reply.body()), (201, "{}".into()));
        assert!(!run(&["release", "ada", "booked"]).await.status.success(), "a completed key stays");

        hang_up("lost").await;
        assert!(run(&["release", "ada", "lost"]).await.status.success());
        assert_eq!(run(&["state", "ada", "lost"]).await.stdout, b"Unused\n");
    })
    .await;
}

/// Fails if the proxy allows a write only the 10 s that it allows its backend.
#[tokio::test]
async fn sigterm_lets_a_write_run_until_the_upstream_timeout() {
    within(async {
        let (upstream, mut proxy) = start(&["--upstream-timeout-ms", "170000"]).await;
        let mut client = TcpStream::connect(&proxy.place).await.unwrap();
        client.write_all(write("a", "250").as_bytes()).await.unwrap();
        let (mut stream, _) = accept(&upstream).await;
        drop(client);

        proxy.signal(Signal::TERM);
        assert!(timeout(Duration::from_secs(12), proxy.ended()).await.is_err(), "the write was abandoned");
        stream.write_all(b"HTTP/1.1 201 Created\r\nContent-Length: 0\r\n\r\n").await.unwrap();
        assert!(proxy.ended().await.success());
    })
    .await;
}

#[tokio::test]
async fn proxies_send_a_retried_post_upstream_once() {
    within(async {
        let server = Server::start();
        let upstream = format!("127.0.0.1:{}", free_port());
        let url = server.url();
        let flags = ["--redis", &url, "--redis-budget-ms", "30000", "--idempotency-scope", "x-user"];
        let proxies = [reverse_proxy::proxy(&upstream, &flags).await, reverse_proxy::proxy(&upstream, &flags).await];
        let post = async |index: usize, target: &str, user: &str| {
            let headers = format!("X-User: {user}\r\nIdempotency-Key: {target}\r\nContent-Length: 0\r\n");
            reverse_proxy::send(&proxies[index], reverse_proxy::request("POST", target, &headers)).await
        };
        for index in 0..2 {
            // An upstream that cannot be reached has done nothing, so this leaves the key unused.
            until(502, async || post(index, "/pay", "ada").await.status()).await;
        }

        let runs = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&runs);
        let app = Router::new().fallback(async move |uri: http::Uri| {
            let run = count.fetch_add(1, Ordering::Relaxed) + 1;
            assert_ne!(uri.path(), "/crash", "the upstream closes the connection");
            format!("run {run}")
        });
        let connections = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&connections);
        let listener = TcpListener::bind(&upstream).await.unwrap().tap_io(move |_| {
            count.fetch_add(1, Ordering::Relaxed);
        });
        tokio::spawn(async { axum::serve(listener, app).await });

        let (first, second) = tokio::join!(post(0, "/pay", "ada"), post(1, "/pay", "ada"));
        assert_eq!((first.body(), second.body()), ("run 1".into(), "run 1".into()));
        assert_ne!(first.header("idempotent-replayed"), second.header("idempotent-replayed"));
        assert_eq!(post(0, "/pay", "eve").await.body(), "run 2");

        assert_eq!(post(0, "/crash", "ada").await.status(), 502);
        assert!(post(1, "/crash", "ada").await.body().contains("outcome-unknown"));
        assert_eq!(runs.load(Ordering::Relaxed), 3);
        assert_eq!(connections.load(Ordering::Relaxed), 3, "a pooled connection could close just as it is used");
    })
    .await;
}
