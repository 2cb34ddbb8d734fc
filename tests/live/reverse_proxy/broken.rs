//! An upstream that is unreachable, silent, or closes its connection early.

use std::time::Duration;

use http::Request;
use tokio::{io::AsyncWriteExt, net::TcpStream, sync::watch, time::sleep};

use super::{
    Answer, Origin, get,
    origin::{ok, plain},
    proxy, read, request, send, within,
};
use crate::support::{
    example::Example,
    http2::{client, full},
    server::free_port,
    until,
};

#[tokio::test]
async fn unreachable_upstream_is_a_502() {
    within(async {
        let proxy = proxy(&format!("127.0.0.1:{}", free_port()), &[]).await;
        for method in ["GET", "POST"] {
            let reply = send(&proxy, request(method, "/", "")).await;
            assert_eq!((reply.status(), reply.body()), (502, String::new()));
            assert_eq!(reply.header("proxy-status").unwrap(), "reverse-proxy; error=destination_unavailable");
        }
    })
    .await;
}

/// The upstream may have processed the request. Fails if the proxy sends it again after a new connection has failed.
#[tokio::test]
async fn connection_closed_before_the_response_is_a_502_without_retry() {
    within(async {
        for broken in [|| Answer::Reset, || Answer::Close(Vec::new()), || Answer::Close(b"HTTP/1.1 20".into())] {
            let origin =
                Origin::start(move |request, _| if request.contains("/reused") { ok("") } else { broken() }).await;
            let proxy = proxy(&origin.address, &[]).await;
            for (requests, method) in ["GET", "PUT", "PURGE"].into_iter().enumerate() {
                let reply = send(&proxy, request(method, "/new", "")).await;
                assert_eq!((reply.status(), origin.count(), origin.connections()), (502, requests + 1, requests + 1));
                assert_eq!(reply.header("proxy-status").unwrap(), "reverse-proxy; error=connection_terminated");
            }
        }
    })
    .await;
}

/// Fails if a safe request fails with a kept-alive connection, if it is retried more than once, or if another request is retried.
#[tokio::test]
async fn safe_request_is_retried_once_after_kept_alive_connection_closes() {
    within(async {
        for closed in [|| Answer::Reset, || Answer::Close(Vec::new())] {
            for (method, failures, status, count) in [("GET", 1, 200, 3), ("GET", 2, 502, 3), ("DELETE", 1, 502, 2)] {
                let fails = 1..=failures;
                let origin =
                    Origin::start(move |_, before| if fails.contains(&before) { closed() } else { ok("") }).await;
                let proxy = proxy(&origin.address, &[]).await;
                assert_eq!(get(&proxy, "/first").await.status(), 200);

                let reply = send(&proxy, request(method, "/second", "")).await;
                assert_eq!((reply.status(), origin.count()), (status, count), "{method}, {failures} failures");
            }
        }
    })
    .await;
}

#[tokio::test]
async fn invalid_response_is_a_502() {
    within(async {
        for answer in
            ["220 mail.test ESMTP\r\n", "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n"]
        {
            let origin = Origin::start(move |_, _| Answer::Close(answer.into())).await;
            let proxy = proxy(&origin.address, &[]).await;
            let reply = send(&proxy, request("GET", "/", "Connection: upgrade\r\nUpgrade: x\r\n")).await;
            assert_eq!((reply.status(), origin.count()), (502, 1), "{answer}");
        }
    })
    .await;
}

#[tokio::test]
async fn silent_upstream_is_a_504_without_retry() {
    within(async {
        let origin = Origin::start(|_, _| Answer::Silence).await;
        let proxy = proxy(&origin.address, &["--upstream-timeout-ms", "200"]).await;
        for (requests, method) in ["GET", "POST"].into_iter().enumerate() {
            let reply = send(&proxy, request(method, "/", "")).await;
            assert_eq!(reply.status(), 504);
            until(requests + 1, async || origin.count()).await;
            assert_eq!(reply.header("proxy-status").unwrap(), "reverse-proxy; error=http_response_timeout");
        }
    })
    .await;
}

/// Fails if a failure is an error for the layer, after which each waiting request would try again.
#[tokio::test]
async fn broken_upstream_receives_four_requests_for_many_clients() {
    within(async {
        let (open, opened) = watch::channel(false);
        let origin = Origin::start(move |request, _| match request.contains("/broken") {
            true => Answer::Held(opened.clone(), b"not HTTP\r\n".into()),
            false => plain("200 OK", "Connection: close\r\n", ""),
        })
        .await;
        let args = ["--upstream", &format!("http://{}", origin.address)];
        // With a second thread, a later request could overtake the others.
        let proxy = Example::start_in("reverse-proxy", &args, &[("TOKIO_WORKER_THREADS", "1")]).await;
        let mut client = client(&proxy).await;
        let get = |path| Request::get(format!("http://a.test/{path}")).body(full("")).unwrap();
        let responses: Vec<_> = (0..20).map(|_| client.send_request(get("broken"))).collect();
        // After the response to a later request, the others have arrived.
        client.send_request(get("later")).await.unwrap();

        open.send_replace(true);
        for response in responses {
            assert_eq!(response.await.unwrap().status(), 502);
        }
        assert_eq!(origin.count(), 1 + 4);
    })
    .await;
}

/// The upstream may have committed. Fails if the old response stays.
#[tokio::test]
async fn change_without_response_expires_its_uri() {
    within(async {
        let origin = Origin::start(|request, before| match request.starts_with("PUT") {
            true => Answer::Reset,
            false => ok(&before.to_string()),
        })
        .await;
        let proxy = proxy(&origin.address, &["--ttl-ms", "600000"]).await;
        assert_eq!((get(&proxy, "/").await.body(), get(&proxy, "/").await.body()), ("0".into(), "0".into()));
        let reply = send(&proxy, request("PUT", "/", "Content-Length: 0\r\n")).await;
        assert_eq!((reply.status(), reply.body()), (502, String::new()));
        assert_eq!(get(&proxy, "/").await.body(), "2");
    })
    .await;
}

/// Fails if the timeout of the upstream includes the time for sending the request.
#[tokio::test]
async fn slow_request_body_does_not_time_out() {
    within(async {
        let origin = Origin::start(|_, _| Answer::Silence).await;
        let proxy = proxy(&origin.address, &["--upstream-timeout-ms", "200"]).await;
        let mut stream = TcpStream::connect(&proxy.place).await.unwrap();
        stream.write_all(request("PUT", "/", "Content-Length: 4\r\n").as_bytes()).await.unwrap();
        for byte in [b"a", b"b", b"c", b"d"] {
            // Part of the test: the client is slow.
            sleep(Duration::from_millis(150)).await;
            stream.write_all(byte).await.unwrap();
        }
        origin.receives("abcd").await;
        assert_eq!(read(stream).await.status(), 504, "the timeout starts after the body");
    })
    .await;
}

/// Fails if the failure becomes a response that the layer caches, such as a 501.
#[tokio::test]
async fn failure_is_not_cached() {
    within(async {
        let origin = Origin::start(|_, before| if before == 0 { Answer::Reset } else { ok("there") }).await;
        let proxy = proxy(&origin.address, &["--ttl-ms", "600000"]).await;
        assert_eq!(get(&proxy, "/").await.status(), 502);
        for _ in 0..2 {
            assert_eq!(get(&proxy, "/").await.body(), "there");
        }
        assert_eq!(origin.count(), 2, "a failure, and a cached response");
    })
    .await;
}

/// Fails if the proxy ends a truncated body instead of closing the connection: with a length or in chunks, below and above the
/// limit of the layer.
#[tokio::test]
async fn truncated_body_is_never_complete() {
    within(async {
        let origin = Origin::start(|request, _| {
            let size = if request.contains("/long") { 3 << 20 } else { 3 };
            let (framing, start) = match request.contains("/chunks") {
                true => ("Transfer-Encoding: chunked".to_owned(), format!("{size:x}\r\n")),
                false => (format!("Content-Length: {}", size + 1), String::new()),
            };
            let body = "x".repeat(size);
            Answer::Close(format!("HTTP/1.1 200 OK\r\n{framing}\r\n\r\n{start}{body}").into())
        })
        .await;
        let proxy = proxy(&origin.address, &["--ttl-ms", "600000"]).await;
        for target in ["/length", "/chunks", "/long/length", "/long/chunks"] {
            for method in ["GET", "GET", "POST"] {
                let reply = send(&proxy, request(method, target, "")).await;
                assert!(!reply.is_complete(), "{method} {target}: {}", reply.head());
                assert!(matches!(reply.status(), 0 | 200), "{method} {target}: {}", reply.head());
                if target.starts_with("/long") {
                    assert!(!reply.body.is_empty(), "{method} {target}: the first part is forwarded: {}", reply.head());
                }
            }
        }
        assert_eq!(origin.count(), 12, "each request was forwarded once");
    })
    .await;
}

#[tokio::test]
async fn upstream_502_is_forwarded() {
    within(async {
        let origin = Origin::start(|_, _| plain("502 Bad Gateway", "", "upstream")).await;
        let proxy = proxy(&origin.address, &[]).await;
        let reply = get(&proxy, "/").await;
        assert_eq!((reply.status(), reply.body(), reply.header("proxy-status")), (502, "upstream".to_owned(), None));
    })
    .await;
}
