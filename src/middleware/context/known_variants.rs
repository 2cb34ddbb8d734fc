//! The variants of URIs that this process has stored, for the live page.

use std::{collections::VecDeque, sync::Mutex};

use http::{HeaderMap, uri::Authority};

use crate::{
    engine::Recent,
    key::Key,
    middleware::{request::header_kind::is_identity, response::selection::Selection},
    sync::lock,
};

/// The maximum number of variants for one URI.
const MAX_VARIANTS: usize = 8;

/// The maximum length of a value.
const MAX_VALUE: usize = 100;

/// The headers that selected a variant, with their values.
pub(crate) type SelectingHeaders = Vec<(String, String)>;

/// The maximum number of hosts.
const MAX_HOSTS: usize = 8;

/// The keys of the last variants of each URI, and the last hosts.
#[derive(Debug, Default)]
pub(crate) struct KnownVariants {
    uris: Recent<Key, VecDeque<(Key, SelectingHeaders)>>,
    hosts: Mutex<VecDeque<Authority>>,
}

impl KnownVariants {
    /// Remembers a response that was stored under `key`. `headers` are those of its request.
    pub(crate) fn remember(
        &self,
        host: Option<Authority>,
        key: &Key,
        selection: Option<&Selection>,
        headers: &HeaderMap,
    ) {
        if let Some(host) = host {
            let mut hosts = lock(&self.hosts);
            hosts.retain(|known| *known != host);
            hosts.truncate(MAX_HOSTS - 1);
            hosts.push_front(host);
        }
        let names = selection.into_iter().flat_map(|selection| selection.names.iter());
        let selecting = names.map(|name| {
            let lines = headers.get_all(name).iter().map(|line| String::from_utf8_lossy(line.as_bytes()));
            let value = lines.collect::<Vec<_>>().join(", ").chars().take(MAX_VALUE).collect();
            // The page does not show who is signed in.
            (name.to_string(), if is_identity(name) { "(hidden)".to_owned() } else { value })
        });
        let selecting = selecting.collect();
        let mut uris = self.uris.lock();
        let mut variants = uris.get(key.primary()).cloned().unwrap_or_default();
        variants.retain(|(known, _)| known != key);
        variants.truncate(MAX_VARIANTS - 1);
        variants.push_front((key.clone(), selecting));
        uris.insert(key.primary().clone(), variants);
    }

    /// Returns the hosts of stored responses, the latest first.
    pub(crate) fn hosts(&self) -> VecDeque<Authority> {
        lock(&self.hosts).clone()
    }

    /// Returns the variants of a URI, the latest first.
    pub(crate) fn of(&self, primary: &Key) -> VecDeque<(Key, SelectingHeaders)> {
        self.uris.lock().get(primary).cloned().unwrap_or_default()
    }
}
