//! Connections from clients, over HTTP/1 and HTTP/2.

use std::{
    cell::RefCell,
    io::{self, Cursor},
    pin::pin,
    time::Duration,
};

use http::Request;
use hyper::{server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::{
    io::{AsyncReadExt, join},
    net::{TcpListener, TcpStream},
    select,
    sync::watch,
    time::{sleep, timeout},
};
use tower::BoxError;

use crate::{
    body::Received,
    front::{self, Client, Proxy},
    http1_writer::Writer,
    http2_server,
    informational::Queue,
};

/// The first bytes of an HTTP/2 connection (RFC 9113, section 3.4).
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The time for the first bytes of a connection. hyper allows the same time for the headers of a request.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// Accepts connections until `shutdown`, and then completes the requests in flight.
pub async fn serve(listener: TcpListener, proxy: Proxy, shutdown: impl Future<Output = ()>) {
    // Each connection has a receiver until it closes.
    let connections = watch::Sender::new(());
    let mut shutdown = pin!(shutdown);
    loop {
        let accepted = select! {
            accepted = listener.accept() => accepted,
            () = &mut shutdown => break,
        };
        let Ok((stream, client)) = accepted else {
            // Usually the process has too many open files. Others close soon.
            sleep(Duration::from_millis(100)).await;
            continue;
        };
        let _ = stream.set_nodelay(true);
        // An error means that the client has disconnected, or that the upstream has not completed a response body.
        tokio::spawn(serve_connection(stream, proxy.clone(), Client::new(client.ip()), connections.subscribe()));
    }
    drop(listener);
    connections.send_replace(());
    // Nobody would know whether an abandoned write took effect.
    proxy.get_ref().finish_writes().await;
    select! {
        () = connections.closed() => {}
        () = sleep(Duration::from_secs(10)) => eprintln!("some requests were not answered within 10 s"),
    }
}

/// Answers the requests of a connection. After `shutdown` changes, completes those in flight.
async fn serve_connection(
    mut stream: TcpStream,
    proxy: Proxy,
    client: Client,
    mut shutdown: watch::Receiver<()>,
) -> Result<(), BoxError> {
    let start = select! {
        start = timeout(START_TIMEOUT, read_start(&mut stream)) => start??,
        _ = shutdown.changed() => return Ok(()),
    };
    let is_http2 = start.starts_with(PREFACE);
    let (reader, writer) = stream.into_split();
    let reader = Cursor::new(start).chain(reader);
    if is_http2 {
        return Box::pin(http2_server::serve(join(reader, writer), proxy, client, shutdown)).await;
    }
    let (proxy, queue) = (RefCell::new(proxy), &Queue::default());
    let socket = TokioIo::new(join(reader, Writer::new(writer, queue.clone())));
    let service = service_fn(move |request: Request<_>| {
        queue.finish_after(front::answer(&mut proxy.borrow_mut(), &client, request.map(Received::Left), queue))
    });
    // The timer closes connections whose client does not complete a request.
    let mut connection =
        pin!(http1::Builder::new().timer(TokioTimer::new()).serve_connection(socket, service).with_upgrades());
    select! {
        biased;
        closed = &mut connection => return Ok(closed?),
        _ = shutdown.changed() => connection.as_mut().graceful_shutdown(),
    }
    Ok(connection.await?)
}

/// Reads enough bytes to distinguish HTTP/1 from HTTP/2.
async fn read_start(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut start = Vec::with_capacity(PREFACE.len());
    while start.len() < PREFACE.len() && PREFACE.starts_with(&start) {
        if stream.read_buf(&mut start).await? == 0 {
            break;
        }
    }
    Ok(start)
}
