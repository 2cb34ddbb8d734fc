//! What writers leave for other replicas, and learn from them: their entries in the list of writers, and the lags of near caches.
//!
//! The fixtures contain these samples, so a sample cannot change once it is recorded.

use std::time::Instant;

use support::Server;

use crate::{
    commands::{Command, Key, LAG, Layer, Page, Served},
    fleet::MixedFleet,
    observe::until,
    process::{Replica, Version},
    samples::{page, request},
};

const WRITERS: &str = "sf2:shop:{shop}:w";
const LAGS: &str = "sf2:shop:{shop}:l";

/// Returns the body of a page that only a purge for the writer invalidates. If the handler runs, it returns `text`.
async fn read(replica: &Replica, text: &str) -> String {
    replica.request(&request(Layer::DefaultReach, "GET", "/stock", &[], ""), &page(&[], text)).await.content.body
}

/// Returns a replica that has cached a page, and whose write to the same layer never ends.
///
/// A purge for it reaches only that layer, so the other samples of a fixture do not depend on when the purge happens.
pub async fn start_writer(version: Version, server: &Server) -> Replica {
    let writer = Replica::start(version, &server.url(), &[]).await;
    assert_eq!([read(&writer, "old").await, read(&writer, "not cached").await], ["old"; 2]);

    let before = writer.executions().await;
    writer.execute(Command::Hold(true)).await;
    let request = request(Layer::DefaultReach, "PUT", "/stock", &[], "");
    let _never_ends = writer.ask::<Served<Page>>(Command::Request { request, page: page(&[], "") });
    until(before + 1, async || writer.executions().await).await;
    until(1, async || entries(server).await.len()).await;
    writer
}

/// Returns the entries of the list, without its clock.
async fn entries(server: &Server) -> Vec<Vec<u8>> {
    server.run(&["ZRANGEBYSCORE", WRITERS, "1", "+inf"]).await
}

/// Fails unless `replica` purges the layer of a writer that is gone. All other writers must have drained.
pub async fn assert_lost_writer_is_purged(replica: &Replica, server: &Server) {
    // Ages the entry by a minute, which spares the test the 15 s of silence unless a last probe of the writer renews it.
    const AGE: &str = "for _, entry in ipairs(redis.call('ZRANGEBYSCORE', KEYS[1], 1, '+inf')) do
        redis.call('ZINCRBY', KEYS[1], -60000000, entry)
    end";
    let () = server.run(&["EVAL", AGE, "1", WRITERS]).await;

    until("new".to_owned(), async || read(replica, "new").await).await;
    until(0, async || entries(server).await.len()).await;
}

/// Returns the lags that a near cache of this version records.
pub async fn lags_of(version: Version) -> Vec<String> {
    let server = Server::start_with(&[]);
    let _reader = Replica::start(version, &server.url(), &["--near-cache", "--lag"]).await;

    let mut lags = Vec::new();
    until(1, async || {
        lags = take_lags(&server).await;
        lags.len()
    })
    .await;
    lags
}

/// Removes the recorded lags from the server, and returns them.
pub async fn take_lags(server: &Server) -> Vec<String> {
    const TAKE: &str = "local lags = redis.call('ZRANGE', KEYS[1], 0, -1)
    redis.call('DEL', KEYS[1])
    return lags";
    server.run(&["EVAL", TAKE, "1", LAGS]).await
}

/// Stores lags without their deadline, which is only seconds away.
pub async fn put_lags(server: &Server, lags: &[String]) {
    for lag in lags {
        let _: u32 = server.run(&["ZADD", LAGS, "+inf", lag]).await;
    }
}

/// Fails unless a write of `replica`, which has no lag of its own, waits for these lags.
pub async fn assert_write_waits(replica: &Replica, server: &Server, lags: &[String]) {
    put_lags(server, lags).await;

    // A slow machine only makes the write take longer.
    let start = Instant::now();
    replica.execute(Command::Invalidate(Key::Number(1100))).await;
    assert!(start.elapsed() >= LAG, "with {lags:?}, the write has returned after {:?}", start.elapsed());
    take_lags(server).await;
}

impl MixedFleet<'_> {
    /// Fails if `b` keeps its page after a process with the version of `a` has died during a write.
    pub async fn lost_writer_is_purged_by_the_other(self) {
        let Self { servers: [server], a, b, .. } = self else { panic!("the scenario has one server") };
        let version = a.version;
        // Otherwise `a` could make the purge.
        drop(a);

        assert_eq!([read(&b, "old").await, read(&b, "not cached").await], ["old"; 2]);
        drop(start_writer(version, server).await);
        assert_lost_writer_is_purged(&b, server).await;
    }

    /// Fails if a write of `b` does not wait for a near cache with the version of `a`.
    pub async fn write_waits_for_the_lag_of_the_other(&self) {
        assert_write_waits(&self.b, &self.servers[0], &lags_of(self.a.version).await).await;
    }
}
