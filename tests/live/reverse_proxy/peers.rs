//! A client and an upstream that a test moves step by step, over HTTP/1.1 or HTTP/2.

use std::future::poll_fn;

use bytes::Bytes;
use h2::{
    RecvStream,
    client::{ResponseFuture, SendRequest},
    server::SendResponse,
};
use http::{Request, Response, Version};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
    sync::mpsc,
};

use super::proxy;
use crate::support::example::Example;

/// An upstream that passes each request to the test.
pub struct Upstream {
    address: String,
    version: Version,
    requests: mpsc::UnboundedReceiver<Exchange>,
}

impl Upstream {
    pub async fn start(version: Version) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (sender, requests) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                socket.set_nodelay(true).unwrap();
                tokio::spawn(serve(socket, version, sender.clone()));
            }
        });
        Self { address, version, requests }
    }

    /// Starts a proxy in front of this upstream.
    pub async fn proxy(&self, args: &[&str]) -> Example {
        let version: &[&str] = if self.version == Version::HTTP_2 { &["--upstream-http2"] } else { &[] };
        proxy(&self.address, &[version, args].concat()).await
    }

    pub async fn next(&mut self) -> Exchange {
        self.requests.recv().await.unwrap()
    }
}

async fn serve(socket: TcpStream, version: Version, requests: mpsc::UnboundedSender<Exchange>) {
    if version == Version::HTTP_2 {
        let mut connection = h2::server::handshake(socket).await.unwrap();
        while let Some(Ok((request, stream))) = connection.accept().await {
            if request.uri().path() == "/goaway" {
                connection.graceful_shutdown();
            }
            let _ = requests.send(Exchange::Http2(request.into_body(), stream));
        }
    } else {
        let mut socket = BufReader::new(socket);
        read_head(&mut socket).await;
        let _ = requests.send(Exchange::Http1(socket));
    }
}

/// A request that has reached the upstream.
pub enum Exchange {
    Http1(BufReader<TcpStream>),
    Http2(RecvStream, SendResponse<Bytes>),
}

impl Exchange {
    /// Sends an informational response, or a final one without a body.
    pub async fn send(&mut self, status: u16, headers: &[(&str, &str)]) {
        match self {
            Self::Http1(socket) => {
                let lines: String = headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
                let end = if status < 200 { "" } else { "content-length: 0\r\nconnection: close\r\n" };
                socket.write_all(format!("HTTP/1.1 {status} X\r\n{lines}{end}\r\n").as_bytes()).await.unwrap();
            }
            Self::Http2(_, stream) => {
                let head = headers.iter().fold(Response::builder(), |head, &(name, value)| head.header(name, value));
                let head = head.status(status).body(()).unwrap();
                if status < 200 {
                    stream.send_informational(head).unwrap();
                } else {
                    stream.send_response(head, true).unwrap();
                }
            }
        }
    }
}

/// A connection to a proxy.
pub enum Client {
    Http1(BufReader<TcpStream>),
    Http2(SendRequest<Bytes>, Option<ResponseFuture>),
}

impl Client {
    /// Connects, and sends a `GET`.
    pub async fn start(proxy: &Example, version: Version, path: &str) -> Self {
        let socket = TcpStream::connect(&proxy.place).await.unwrap();
        let mut client = if version == Version::HTTP_2 {
            let (sender, connection) = h2::client::handshake(socket).await.unwrap();
            tokio::spawn(connection);
            Self::Http2(sender, None)
        } else {
            Self::Http1(BufReader::new(socket))
        };
        client.get(path).await;
        client
    }

    pub async fn get(&mut self, path: &str) {
        match self {
            Self::Http1(socket) => {
                socket.write_all(format!("GET {path} HTTP/1.1\r\nHost: a.test\r\n\r\n").as_bytes()).await.unwrap();
            }
            Self::Http2(sender, response) => {
                let request = Request::get(format!("http://a.test{path}")).body(()).unwrap();
                *response = Some(sender.send_request(request, true).unwrap().0);
            }
        }
    }

    /// Returns the next informational or final response, without its body.
    pub async fn next(&mut self) -> Response<()> {
        match self {
            Self::Http1(socket) => {
                let text = read_head(socket).await;
                let head = Response::builder().status(&text.strip_prefix("HTTP/1.1 ").unwrap()[..3]);
                let headers = text.lines().filter_map(|line| line.split_once(": "));
                headers.fold(head, |head, (name, value)| head.header(name, value)).body(()).unwrap()
            }
            Self::Http2(_, response) => {
                let response = response.as_mut().unwrap();
                match poll_fn(|cx| response.poll_informational(cx)).await {
                    Some(head) => head.unwrap(),
                    None => response.await.unwrap().map(drop),
                }
            }
        }
    }
}

async fn read_head(socket: &mut BufReader<TcpStream>) -> String {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert!(socket.read_line(&mut head).await.unwrap() > 0, "the connection has closed after {head:?}");
    }
    head
}
