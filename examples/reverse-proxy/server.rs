//! Connections from clients, over HTTP/1 and HTTP/2.

use std::{cell::RefCell, pin::pin, time::Duration};

use hyper::service::service_fn;
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::{conn::auto::Builder, graceful::GracefulShutdown},
};
use tokio::{net::TcpListener, select, time::sleep};

use crate::front::{self, Client, Proxy};

/// Accepts connections until `shutdown`, and then completes the requests in flight.
pub async fn serve(listener: TcpListener, proxy: Proxy, shutdown: impl Future<Output = ()>) {
    let mut http = Builder::new(TokioExecutor::new());
    // Closes connections whose client does not complete a request.
    http.http1().timer(TokioTimer::new());
    let connections = GracefulShutdown::new();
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
        let (proxy, client) = (RefCell::new(proxy.clone()), Client::new(client.ip()));
        let service = service_fn(move |request| front::answer(&mut proxy.borrow_mut(), &client, request));
        let connection = http.serve_connection_with_upgrades(TokioIo::new(stream), service).into_owned();
        let connection = connections.watch(connection);
        // An error means that the client has disconnected, or that the upstream has not completed a response body.
        tokio::spawn(async { drop(connection.await) });
    }
    drop(listener);
    select! {
        () = connections.shutdown() => {}
        () = sleep(Duration::from_secs(10)) => eprintln!("some requests were not answered within 10 s"),
    }
}
