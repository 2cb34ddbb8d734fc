//! The flights of all keys on a server, for tests that cannot name their keys.

use crate::{LONG, Server, until};

/// Returns the owners of the flights for pages. Those are variants, unlike the key with which a new replica checks its scripts.
pub async fn leaders(server: &Server) -> Vec<String> {
    words(server, "sf2:*}[0-9a-f]*:s", "o").await
}

/// Returns the inboxes of all replicas that follow a flight.
pub async fn followers(server: &Server) -> Vec<String> {
    words(server, "sf2:*:s", "w").await
}

/// Waits until this many leaders have a lease of [`LONG`]. Their first lease is short, whatever the settings.
pub async fn until_long_leases(server: &Server, leaders: usize) {
    let long = LONG.as_micros().to_string();
    until(leaders, async || words(server, "sf2:*:s", "l").await.iter().filter(|lease| **lease == long).count()).await;
}

async fn words(server: &Server, states: &str, field: &str) -> Vec<String> {
    let mut words = Vec::new();
    for state in server.run::<Vec<String>>(&["KEYS", states]).await {
        let value: Option<String> = server.run(&["HGET", &state, field]).await;
        words.extend(value.unwrap_or_default().split_whitespace().map(str::to_owned));
    }
    words
}
