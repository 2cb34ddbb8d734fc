//! The notes in which replicas tell each other their writes, for suggested rules and for the warning about a cache that saves little.
//!
//! Those findings take minutes of traffic, so the test reads the notes itself, with the layouts of 017574d6. A replica's note expires within
//! seconds, so no fixture can check it.

use std::time::Duration;

use serde::{Deserialize, de::DeserializeOwned};
use support::Server;
use tower_singleflight::{
    Key,
    backend::{Backend, Redis},
};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    commands::Layer,
    fleet::MixedFleet,
    observe::until,
    process::{Replica, Version, checkout_handle},
    release::{Release, Releases},
    samples::{page, request},
};

const WRITE_ROUTE: &str = "PUT /items/{id}";

#[derive(Debug, Deserialize)]
struct ReplicaNote {
    last: u64,
    writes: Vec<(String, Traits, Vec<Write>)>,
    cached_routes: Vec<String>,
}

#[derive(Debug, PartialEq, Deserialize)]
struct Traits {
    is_declared: bool,
    has_rule: bool,
    has_tags: bool,
    lag: Duration,
}

#[derive(Debug, Deserialize)]
struct Write {
    number: u64,
    /// The milliseconds since its start and since its end.
    ages: [u32; 2],
    id: Option<u32>,
}

#[derive(Debug, Deserialize)]
struct WriteCounts {
    seconds: u64,
    routes: Vec<(String, Reach, u64)>,
}

#[derive(Debug, Deserialize)]
enum Reach {
    Everything,
    Targets,
    OwnUri,
}

/// Since 14b3a443, one replica of a large fleet collects the notes of all.
#[derive(Debug, Deserialize)]
struct Digest {
    collector: u64,
    /// Each replica, its note, and the age of that note.
    notes: Vec<(u64, ReplicaNote, Duration)>,
}

async fn read<T: DeserializeOwned>(redis: &Redis, name: &str) -> Option<T> {
    let found = redis.get(&Key::builder("audit 1").part("audited").part(name).finish()).await.unwrap()?;
    Some(postcard::from_bytes(&found.payload).unwrap_or_else(|error| panic!("a release cannot read `{name}`: {error}")))
}

impl MixedFleet<'_> {
    /// Fails if a note of `a` changes its key or its layout, or if the versions remove each other from the index of replicas.
    pub async fn audit_notes_reach_the_other(&self) {
        let redis = checkout_handle(&self.servers[0]).await;
        let item = |method| request(Layer::Audited, method, "/items/7", &[], "");
        for replica in [&self.a, &self.b] {
            replica.request(&item("GET"), &page(&[], "item")).await;
        }

        // A note has only recent writes, and only a write ends a period of counting.
        let mut found = None;
        until(true, async || {
            self.a.request(&item("PUT"), &page(&[], "")).await;
            found = notes_of_the_writer(&redis).await;
            found.is_some()
        })
        .await;
        let (note, counts) = found.expect("the wait has ended");

        let (route, traits, writes) = &note.writes[0];
        let Write { number, ages: [start, end], id } = *writes.last().expect("a listed route has writes");
        assert_eq!(note.cached_routes, ["/items/{id}"]);
        assert_eq!(*traits, Traits { is_declared: true, has_rule: true, has_tags: false, lag: Duration::from_secs(3) });
        assert_eq!((&**route, number, id), (WRITE_ROUTE, note.last, Some(xxh3_64(b"7") as u32)));
        assert!(start >= end, "{note:?}");

        assert!(counts.seconds >= 10, "{counts:?}");
        assert!(matches!(&counts.routes[..], [(route, Reach::Targets, 3..)] if route == WRITE_ROUTE), "{counts:?}");
    }
}

/// Fails if the digest changes its key or its layout.
#[tokio::test]
async fn digest_of_notes_has_the_released_layout() {
    const REPLICAS: usize = 5;

    let releases = Release::since("14b3a443").oldest_and_newest().map(Version::Release);
    for version in releases.chain([Version::Checkout]) {
        let server = Server::start_with(&[]);
        let mut fleet = Vec::new();
        for _ in 0..REPLICAS {
            let replica = Replica::start(version, &server.url(), &[]).await;
            replica.request(&request(Layer::Audited, "GET", "/items/7", &[], ""), &page(&[], "item")).await;
            fleet.push(replica);
        }

        let redis = checkout_handle(&server).await;
        until(Some((REPLICAS, true, vec!["/items/{id}".to_owned()])), async || {
            let Digest { collector, notes } = read(&redis, "digest").await?;
            let has_collector = notes.iter().any(|(replica, ..)| *replica == collector);
            Some((notes.len(), has_collector, notes.into_iter().flat_map(|(_, note, _)| note.cached_routes).collect()))
        })
        .await;
    }
}

/// Returns `None` until the index lists both replicas. A replica that adds itself keeps only those whose notes it can read.
async fn notes_of_the_writer(redis: &Redis) -> Option<(ReplicaNote, WriteCounts)> {
    let replicas = read::<Vec<u64>>(redis, "replicas").await.filter(|replicas| replicas.len() == 2)?;
    let counts = read(redis, "write counts").await?;
    for replica in replicas {
        let note: ReplicaNote = read(redis, &replica.to_string()).await?;
        if !note.writes.is_empty() {
            return Some((note, counts));
        }
    }
    None
}
