//! The flights of all keys on a server, for tests that cannot name their keys.

use crate::{LONG, Server, until};

/// Returns the owners of all leases.
pub async fn leaders(server: &Server) -> Vec<String> {
    words(server, "o").await
}

/// Returns the inboxes of all replicas that follow a flight.
pub async fn followers(server: &Server) -> Vec<String> {
    words(server, "w").await
}

/// Waits until this many leaders have a lease of [`LONG`]. Their first lease is short, whatever the settings.
pub async fn until_long_leases(server: &Server, leaders: usize) {
    let long = LONG.as_micros().to_string();
    until(leaders, async || words(server, "l").await.iter().filter(|lease| **lease == long).count()).await;
}

async fn words(server: &Server, field: &str) -> Vec<String> {
    let mut words = Vec::new();
    for state in server.run::<Vec<String>>(&["KEYS", "sf2:*:s"]).await {
        let value: Option<String> = server.run(&["HGET", &state, field]).await;
        words.extend(value.unwrap_or_default().split_whitespace().map(str::to_owned));
    }
    words
}
