//! The example as a process, and a client of it.

use std::process::Stdio;

use support::Server;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
    process::{Child, Command},
};

/// Returns the process and its address.
pub async fn start_replica(redis: &Server, postgres_url: &str) -> (Child, String) {
    let mut process = Command::new(env!("CARGO_BIN_EXE_payments"))
        .args(["--listen", "127.0.0.1:0", "--redis", &redis.url(), "--postgres", postgres_url])
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let line = BufReader::new(process.stdout.take().unwrap()).lines().next_line().await.unwrap();
    (process, line.expect("the replica starts").replace("listening on http://", ""))
}

/// Sends a request with the number of a payment as its key, and returns the whole response. Dropping the future disconnects.
pub async fn post(address: &str, path: &str, payment: usize) -> Option<String> {
    let request = format!(
        "POST {path} HTTP/1.1\r\nhost: {address}\r\nx-account: ada\r\nidempotency-key: {payment}\r\n\
         content-length: 3\r\nconnection: close\r\n\r\n250"
    );
    let mut stream = TcpStream::connect(address).await.ok()?;
    stream.write_all(request.as_bytes()).await.ok()?;

    let mut response = String::new();
    stream.read_to_string(&mut response).await.ok()?;
    Some(response).filter(|response| !response.is_empty())
}
