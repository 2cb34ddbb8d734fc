//! Tells a page that is gone or locked from a client that lacks permission.
//!
//! Both receive the same status. A stale copy must not outlive its page, and a client without permission must not evict the copy
//! of all others. So a refusal needs more evidence: the client has received the page before, or another client is refused too.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    time::Duration,
};

use http::{HeaderMap, header::HOST};
use tokio::time::Instant;

use crate::{
    backend::Fence,
    engine::Recent,
    key::Key,
    semantics::{headers::describes_request, status::Denial},
};

/// The time after which one refused client is enough. It may be the only client of the page, or all clients may look the same.
const ONLY_CLIENT_AFTER: Duration = Duration::from_secs(60);

/// A hash of the headers in which clients differ. The default is a request without any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Client(u64);

impl Client {
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        let hash = |line| {
            let mut hasher = DefaultHasher::new();
            Hash::hash(&line, &mut hasher);
            hasher.finish()
        };
        let own = headers.iter().filter(|(name, _)| *name != HOST && !describes_request(name.as_str()));
        // A sum does not depend on the order of the headers.
        Self(own.map(hash).fold(0, u64::wrapping_add))
    }
}

/// An answer that denies a client the page, while a copy of it is cached.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Refusal {
    pub(crate) denial: Denial,
    pub(crate) client: Client,
    /// Identifies the copy.
    pub(crate) fence: Fence,
    /// Other clients are being served the copy, so evicting it by mistake makes them wait.
    pub(crate) is_background: bool,
    /// The request has credentials that are not part of its key, and which may be the reason however long it is refused.
    pub(crate) has_credentials: bool,
}

/// What this replica has seen of the clients of one page.
#[derive(Clone, Copy, Debug, Default)]
struct Page {
    /// The last client that has fetched it.
    admitted: Client,
    /// The first refusal since the copy was stored.
    refused: Option<(Refusal, Instant)>,
}

/// The pages with stale windows that this replica has recently fetched.
#[derive(Debug, Default)]
pub(crate) struct Refusals(Recent<Key, Page>);

impl Refusals {
    /// Records that the inner service has given the page to a client.
    pub(crate) fn admit(&self, key: &Key, client: Client) {
        self.0.lock().insert(key.clone(), Page { admitted: client, refused: None });
    }

    /// Records a refusal, and returns whether it applies to all clients.
    pub(crate) fn is_for_everybody(&self, key: &Key, refusal: Refusal) -> bool {
        let mut pages = self.0.lock();
        let page = pages.get(key).copied().unwrap_or_default();
        let was_admitted = refusal.client == page.admitted;

        // Another fence means that a replica has refreshed the page since.
        match page.refused.filter(|(first, _)| first.fence == refusal.fence) {
            Some((first, since)) => {
                let is_only_client = !refusal.has_credentials && since.elapsed() >= ONLY_CLIENT_AFTER;
                was_admitted || first.client != refusal.client || is_only_client
            }
            None => {
                pages.insert(key.clone(), Page { refused: Some((refusal, Instant::now())), ..page });
                was_admitted && !refusal.is_background
            }
        }
    }

    /// Returns whether a refresh of this copy has found the page gone, and no later one has found it again.
    pub(crate) fn was_gone(&self, key: &Key, fence: Fence) -> bool {
        let refused = self.0.lock_if_used().and_then(|pages| pages.get(key)?.refused);
        refused.is_some_and(|(first, _)| first.fence == fence && first.denial == Denial::Gone && !first.has_credentials)
    }
}
