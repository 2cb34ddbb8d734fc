//! Bodies that reach the other version while they are produced: the head of a stream, its packets and its parcels.

use std::collections::BTreeSet;

use redis::Value;

use crate::{
    commands::{Command, Download, Served, Stream},
    fleet::MixedFleet,
    observe::{Messages, until},
    samples::{get, lines},
};

/// The first part fits into a packet, and the second one needs a parcel. The third one exceeds the limit of the cache, so that the body
/// can only arrive as a stream, and the window of a sender, so that the mirror must ask for more.
///
/// The leader offers a body for as long as it may still be cached, so a slow follower has all the time it needs before the third part.
const PARTS: [usize; 3] = [100, 200_000, 5_000_000];

/// The first byte of a message that is a packet.
pub const PACKET: u8 = 14;

/// The first byte in the header of a packet.
const CLOSE: u8 = 1;
const BROKEN: u8 = 4;

pub fn stream(path: &str) -> Stream {
    Stream {
        uri: get(path, &[]).uri,
        headers: lines(&[("content-type", "video/mp4"), ("etag", "\"film\"")]),
        parts: PARTS.into(),
        breaks_before: None,
        trailers: lines(&[("x-checksum", "7")]),
    }
}

impl MixedFleet<'_> {
    /// Fails if `b` follows `a`, and cannot read its offer, its packets, its parcels or its trailers, or if `a` cannot read the reports.
    pub async fn stream_arrives_whole(&self) {
        let Self { a, b, .. } = self;
        let stream = stream("/film");
        let before = (a.executions().await, b.executions().await);
        let messages = Messages::record(&self.servers[0]).await;
        self.log_commands("0").await;

        a.execute(Command::AllowParts(0)).await;
        b.execute(Command::AllowParts(PARTS.len())).await;
        a.execute(Command::Hold(true)).await;
        let leader = a.ask::<Served<Download>>(Command::Stream(stream.clone()));
        self.until_leading(before.0 + 1).await;
        let follower = b.ask::<Served<Download>>(Command::Stream(stream.clone()));
        let follows = self.until_following_or_running(before.1).await;
        a.execute(Command::Hold(false)).await;

        if !follows {
            a.execute(Command::AllowParts(PARTS.len())).await;
            assert_whole(leader.await, "led", &stream);
            assert_whole(follower.await, "led", &stream);
            self.log_commands("-1").await;
            a.execute(Command::Drain).await;
            return b.execute(Command::Drain).await;
        }

        for parts in [1, 2] {
            self.pass_on(parts, before.1).await;
        }
        a.execute(Command::AllowParts(PARTS.len())).await;

        assert_whole(leader.await, "led", &stream);
        assert_whole(follower.await, "joined elsewhere", &stream);
        assert_eq!((a.executions().await, b.executions().await), (before.0 + 1, before.1), "executions");
        messages.until("the end of the mirror", |channel, message| is_packet(channel, message, CLOSE)).await;

        // A sender whose parcels are never fetched falls back to small packets, so the body alone does not show it.
        let (stored, fetched) = (self.parcels("SET").await, self.parcels("GET").await);
        assert!(!stored.is_disjoint(&fetched), "`a` has stored {stored:?}, and `b` has fetched {fetched:?}");
        self.log_commands("-1").await;
        a.execute(Command::Drain).await;
    }

    /// Fails if `b` follows a stream that began before its request, and does not find its head, or does not learn that the body has failed.
    pub async fn broken_stream_resumes_on_the_other(&self) {
        let Self { a, b, .. } = self;
        let stream = stream("/broken");
        let messages = Messages::record(&self.servers[0]).await;

        a.execute(Command::AllowParts(1)).await;
        b.execute(Command::AllowParts(PARTS.len())).await;
        let leader = a.ask::<Served<Download>>(Command::Stream(Stream { breaks_before: Some(1), ..stream.clone() }));
        self.until_leading(1).await;
        until(true, async || self.of_the_flight("p").await.is_some()).await;
        let follower = b.ask::<Served<Download>>(Command::Stream(stream.clone()));
        if !self.until_following_or_running(0).await {
            return assert_whole(follower.await, "led", &stream);
        }
        self.pass_on(1, 0).await;
        a.execute(Command::AllowParts(2)).await;

        assert!(!leader.await.content.is_whole);
        assert_whole(follower.await, "joined elsewhere", &stream);
        assert_eq!(b.executions().await, 1);
        messages.until("the failure of the body", |channel, message| is_packet(channel, message, BROKEN)).await;
    }

    /// Lets `a` produce this many parts, and waits until the client of `b` has them. Fails unless `b` stays at these executions.
    async fn pass_on(&self, parts: usize, executions: u64) {
        self.a.execute(Command::AllowParts(parts)).await;
        until(PARTS[..parts].iter().sum(), async || {
            assert_eq!(self.b.executions().await, executions, "`b` runs its own handler");
            self.b.ask::<usize>(Command::Received).await
        })
        .await;
    }

    /// Makes the servers log the commands that take more microseconds than this, or none with -1.
    async fn log_commands(&self, threshold: &str) {
        for server in self.servers {
            let () = server.run(&["SLOWLOG", "RESET"]).await;
            let () = server.run(&["CONFIG", "SET", "slowlog-max-len", "100000"]).await;
            let () = server.run(&["CONFIG", "SET", "slowlog-log-slower-than", threshold]).await;
        }
    }

    /// Returns the names of the parcels in the logged calls of a command.
    async fn parcels(&self, command: &str) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        for server in self.servers {
            for entry in server.run::<Vec<Vec<Value>>>(&["SLOWLOG", "GET", "100000"]).await {
                let words: Vec<Vec<u8>> = redis::from_redis_value_ref(&entry[3]).unwrap();
                if words[0] == command.as_bytes() {
                    names.insert(String::from_utf8_lossy(&words[1]).into_owned());
                }
            }
        }
        names.retain(|name| name.contains(":b:"));
        names
    }
}

/// Returns whether a message is a packet of this kind. Its header follows the port and the checksum.
fn is_packet(channel: &str, message: &[u8], kind: u8) -> bool {
    channel.starts_with("stream:") && message.first() == Some(&PACKET) && message.get(17) == Some(&kind)
}

#[track_caller]
fn assert_whole(served: Served<Download>, outcome: &str, stream: &Stream) {
    let Download { mut headers, is_whole, trailers } = served.content;
    headers.retain(|line| stream.headers.contains(line));
    assert_eq!((&*served.outcome, &headers, is_whole, &trailers), (outcome, &stream.headers, true, &stream.trailers));
}
