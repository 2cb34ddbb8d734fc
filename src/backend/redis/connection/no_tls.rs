//! The same type as in `tls`, for a crate without TLS. It has no values.

use std::io;

use tokio::net::TcpStream;

#[derive(Clone, Debug)]
pub(crate) enum Tls {}

impl Tls {
    pub(crate) async fn connect<F>(&self, _: &[String], _: impl Fn() -> F) -> io::Result<TcpStream> {
        match *self {}
    }
}
