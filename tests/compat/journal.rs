//! The journal of shadow mode, from which a replica learns the write routes that preceded a mismatch on any replica.

use support::Server;

use crate::{
    commands::{Command, Layer},
    observe::{record_with, until},
    process::Replica,
    samples::{page, request},
    shadow::{Finding, assert_differs, observe},
};

/// The header identifies the fingerprint, which contains its name.
fn read(header: &str, text: &str) -> Command {
    let request = request(Layer::Journal, "GET", "/articles", &[(header, "1")], "");
    Command::Request { request, page: page(&[], text) }
}

/// Leaves a fingerprint that precedes all writes in the journal.
async fn leave_fingerprint(replica: &Replica, server: &Server, header: &str) {
    assert_eq!(observe(replica, &read(header, "first")).await, Finding::NoFingerprint);

    // Ages follow from TTLs, which a fixture restores one by one. An hour between the fingerprint and the writes keeps their order.
    let fingerprint = record_with(server, header).await.expect("the fingerprint is stored");
    let left: u64 = server.run(&["PTTL", &fingerprint]).await;
    let () = server.run(&["PEXPIRE", &fingerprint, &(left - 3_600_000).to_string()]).await;
}

/// Leaves a fingerprint, and two later writes in the journal.
pub async fn write(replica: &Replica, server: &Server) {
    leave_fingerprint(replica, server, "x-journal").await;
    add(replica, server, "POST", "/articles/7/favorite", "POST /articles/{id}/favorite").await;
    add(replica, server, "PUT", "/user", "PUT /user").await;
}

/// Fails if a mismatch does not name the writes in the journal, or if a further route displaces them from its index.
pub async fn assert_open(replica: &Replica, server: &Server) {
    // The process that stores a record knows its true age.
    leave_fingerprint(&Replica::start(replica.version, &server.url(), &[]).await, server, "x-own-build").await;
    add(replica, server, "DELETE", "/comments/7", "DELETE /comments/{id}").await;
    assert_differs(replica, &read("x-own-build", "second")).await;

    let named = async || replica.ask::<Option<Vec<String>>>(Command::WritesBeforeMismatch).await;
    until(true, async || named().await.is_some()).await;
    let routes = ["DELETE /comments/{id}", "POST /articles/{id}/favorite", "PUT /user"];
    assert_eq!(named().await.unwrap(), routes);
}

/// Sends a write, and waits until the index lists its route. `Command::Drain` does not wait for the journal.
async fn add(replica: &Replica, server: &Server, method: &str, path: &str, route: &str) {
    replica.request(&request(Layer::Journal, method, path, &[], ""), &page(&[], "")).await;
    until(Some(route), async || record_with(server, route).await.map(|_| route)).await;
}
