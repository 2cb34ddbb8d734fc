//! A relay that makes a server look like a sharded database behind one address, such as Redis Enterprise: `MGET` may cross slots, and a
//! script may not.
//!
//! It runs on its own threads, so it needs no runtime and also works while a test blocks its own.

use std::{
    io::{self, Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    thread,
};

use crate::proxy::frame;

/// Takes the place of a refused script, so that the replies stay in order.
const REFUSAL: &str = "return redis.error_reply(\"CROSSSLOT Keys in request don't hash to the same slot\")";

/// The relay for one server, on a free port. It accepts connections until it is dropped.
pub struct Shards {
    port: u16,
    state: Arc<State>,
}

#[derive(Default)]
struct State {
    refused: AtomicUsize,
    is_dropped: AtomicBool,
}

impl Shards {
    /// Starts a relay for the server on the port `upstream` of 127.0.0.1.
    pub fn start(upstream: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let port = listener.local_addr().expect("a bound socket has an address").port();
        let state = Arc::<State>::default();

        let shared = Arc::clone(&state);
        thread::spawn(move || {
            for client in listener.incoming().flatten().take_while(|_| !shared.is_dropped.load(SeqCst)) {
                let state = Arc::clone(&shared);
                thread::spawn(move || relay(&client, upstream, &state));
            }
        });
        Self { port, state }
    }

    /// Returns the port of the relay.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns the number of scripts that were refused.
    pub fn refused(&self) -> usize {
        self.state.refused.load(SeqCst)
    }
}

impl Drop for Shards {
    fn drop(&mut self) {
        self.state.is_dropped.store(true, SeqCst);
        // Wakes the thread that accepts.
        let _ = TcpStream::connect(("127.0.0.1", self.port));
    }
}

/// Forwards one connection until either side closes it.
fn relay(client: &TcpStream, upstream: u16, state: &State) -> io::Result<()> {
    let server = &TcpStream::connect(("127.0.0.1", upstream))?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;

    thread::scope(|scope| {
        scope.spawn(|| {
            let _ = io::copy(&mut { server }, &mut { client });
            client.shutdown(Shutdown::Both)
        });
        let _ = forward_commands(client, server, state);
        server.shutdown(Shutdown::Both)
    })
}

fn forward_commands(mut client: &TcpStream, mut server: &TcpStream, state: &State) -> io::Result<()> {
    let mut chunk = vec![0; 64 * 1024];
    let mut buffer = Vec::new();
    loop {
        let read = client.read(&mut chunk)?;
        if read == 0 {
            return Ok(());
        }
        buffer.extend_from_slice(&chunk[..read]);

        let mut out = Vec::new();
        let mut rest = &buffer[..];
        while let Some(length) = frame(rest) {
            let command = &rest[..length];
            if crosses_slots(command) {
                state.refused.fetch_add(1, SeqCst);
                out.extend(redis::cmd("EVAL").arg(REFUSAL).arg(0).get_packed_command());
            } else {
                out.extend_from_slice(command);
            }
            rest = &rest[length..];
        }
        server.write_all(&out)?;
        buffer.drain(..buffer.len() - rest.len());
    }
}

/// Returns whether a command is a script whose keys have different hash tags.
fn crosses_slots(command: &[u8]) -> bool {
    let mut words = words(command);
    if !words.next().is_some_and(|name| name.starts_with(b"EVAL")) {
        return false;
    }

    let count = words.nth(1).and_then(|count| str::from_utf8(count).ok()?.parse().ok()).unwrap_or(0);
    let tags: Vec<_> = words.take(count).map(|key| hash_tag(&String::from_utf8_lossy(key)).to_owned()).collect();
    tags.iter().any(|tag| *tag != tags[0])
}

fn hash_tag(key: &str) -> &str {
    let tag = key.split_once('{').and_then(|(_, rest)| rest.split_once('}')).map(|(tag, _)| tag);
    tag.filter(|tag| !tag.is_empty()).unwrap_or(key)
}

/// Returns the strings of a command.
fn words(command: &[u8]) -> impl Iterator<Item = &[u8]> {
    fn after_line(bytes: &[u8]) -> &[u8] {
        bytes.splitn(2, |byte| *byte == b'\n').nth(1).unwrap_or_default()
    }

    let mut rest = after_line(command);
    std::iter::from_fn(move || {
        let (word, next) = rest.split_at(frame(rest)?);
        rest = next;
        after_line(word).strip_suffix(b"\r\n")
    })
}
