//! The gRPC calls that are coalesced, and their keys.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use http::{HeaderMap, HeaderName, Method, request::Parts};
use sha2::{Digest as _, Sha256};

use super::{
    classify::{Content, header_reason},
    grpc_message::MessageKey,
    identity::Identity,
    key::{Keys, bounded},
    probe::is_probe,
    route_id::route_id,
    target::{original, sent_authorities},
};
use crate::{
    key::Key,
    middleware::outcome::BypassReason,
    semantics::{
        grpc::{message::is_grpc, response::ShareableCodes},
        headers::list_elements,
    },
};

/// The version of the key's layout.
const DOMAIN: &str = "grpc call 3";

/// The settings for the keys of calls.
#[derive(Clone, Debug, Default)]
pub(crate) struct CallKeys {
    pub(crate) methods: Vec<MethodPattern>,
    pub(crate) message_keys: Vec<(MethodPattern, MessageKey)>,
    pub(crate) metadata: Vec<HeaderName>,
    pub(crate) max_message: usize,
    /// Stands for the client that an outgoing layer wraps, whose address the layer may not see.
    pub(crate) client: Option<u128>,
}

/// The path of a method, or a prefix of paths.
#[derive(Clone, Debug)]
pub(crate) struct MethodPattern {
    pub(crate) path: Box<str>,
    pub(crate) is_prefix: bool,
    /// Shared by its clones.
    has_matched: Arc<AtomicBool>,
}

impl MethodPattern {
    /// Returns `None` if `pattern` is not like `/package.Service/Method` or `/package.Service/Get*`.
    pub(crate) fn new(pattern: &str) -> Option<Self> {
        let (path, is_prefix) = pattern.strip_suffix('*').map_or((pattern, false), |path| (path, true));
        let (service, method) = path.strip_prefix('/')?.split_once('/')?;
        let has_method = is_prefix || !method.is_empty();
        let is_valid = !service.is_empty() && has_method && !method.contains('/') && !path.contains('*');
        is_valid.then(|| Self { path: path.into(), is_prefix, has_matched: Arc::default() })
    }

    pub(crate) fn matches(&self, path: &str) -> bool {
        if self.is_prefix { path.starts_with(&*self.path) } else { *path == *self.path }
    }

    /// Like [`matches`](Self::matches), and remembers a match.
    fn receives(&self, path: &str) -> bool {
        let matches = self.matches(path);
        // Only the first call writes to memory that all threads read.
        if matches && !self.has_matched() {
            self.has_matched.store(true, Ordering::Relaxed);
        }
        matches
    }

    pub(super) fn is_clone_of(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.has_matched, &other.has_matched)
    }

    pub(crate) fn has_matched(&self) -> bool {
        self.has_matched.load(Ordering::Relaxed)
    }
}

impl PartialEq for MethodPattern {
    fn eq(&self, other: &Self) -> bool {
        self.path == other.path && self.is_prefix == other.is_prefix
    }
}

impl fmt::Display for MethodPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.path, if self.is_prefix { "*" } else { "" })
    }
}

impl CallKeys {
    /// Returns whether the method of a call is one of those to coalesce.
    pub(crate) fn lists(&self, head: &Parts) -> bool {
        self.methods.iter().any(|method| method.matches(head.uri.path()))
    }

    /// Returns the reason why a call bypasses, if its head is sufficient to decide that.
    pub(crate) fn bypass_reason(
        &self,
        keys: &Keys,
        head: &Parts,
        identity: &Identity,
        has_partition: bool,
    ) -> Option<BypassReason> {
        let path = head.uri.path();
        // Patterns may overlap, and each must learn of its match.
        let is_listed = self.methods.iter().filter(|pattern| pattern.receives(path)).count() > 0;
        if head.method != Method::POST || !is_listed {
            return Some(BypassReason::Method);
        }
        if !is_grpc(&head.headers) {
            return Some(BypassReason::Content);
        }
        if !keys.is_outgoing && is_probe(head) {
            return Some(BypassReason::Probe);
        }
        let reason = header_reason(head, identity, has_partition, Content::Read)?;
        let in_key = || [self.metadata.clone(), keys.added_headers(head)].concat();
        let is_known = reason == BypassReason::Identity && identity.is_known_from(&in_key(), &head.headers);
        if is_known { None } else { Some(reason) }
    }

    /// Returns the `message_key` for a call, with the pattern that selects it.
    pub(crate) fn message_key(&self, head: &Parts) -> Option<&(MethodPattern, MessageKey)> {
        self.message_keys.iter().rfind(|(method, _)| method.matches(head.uri.path()))
    }

    /// Returns the key of a call with this message, or the reason why it bypasses.
    pub(crate) fn of(
        &self,
        keys: &Keys,
        identity: (&Identity, bool),
        codes: ShareableCodes,
        head: &Parts,
        message: &[u8],
    ) -> Result<Key, BypassReason> {
        let uri = original(head);
        let chosen = keys.of_call(head, identity, &self.metadata)?;
        let key = Key::builder(DOMAIN).part(&*keys.layer).part(bounded(chosen.host.as_bytes()));
        // As the client sent it, and as a router may have changed it.
        let key = [uri, &head.uri].into_iter().fold(key, |key, uri| {
            let path = uri.path_and_query().map_or("", |path| path.as_str());
            key.part(bounded(path.as_bytes()))
        });
        let key = match self.message_key(head).and_then(|(_, key)| key.derive(head, message)) {
            // This mark is shorter than a digest, so a replica without the closure never has the same key.
            Some(digest) => key.part("derived").part(digest),
            // The message starts with the flag for compression.
            None => key.part(Sha256::digest(message)),
        };
        let key = key.part(codes.to_bytes());
        let metadata = self.metadata.iter().map(HeaderName::as_str);
        let key = ["content-type", "grpc-encoding"]
            .into_iter()
            .chain(metadata)
            .fold(key, |key, name| key.part(name).group(head.headers.get_all(name)));
        let key = key.group(accepted_encodings(&head.headers));
        let key = chosen.variant.iter().fold(key, |key, variant| key.part(bounded(variant.canonical())));
        let key = chosen.header_set.iter().fold(key, |key, hash| key.part("metadata").part(hash));
        let key = match self.client {
            Some(client) if !chosen.has_part && sent_authorities(head, &head.uri).next().is_none() => {
                key.part("client").part(client.to_be_bytes())
            }
            _ => key,
        };
        let key = key.finish();
        Ok(match keys.audience {
            Some(audience) => audience.variant(&key, route_id(head, keys.is_outgoing, None), &[]),
            None => key,
        })
    }
}

/// Returns the start of the keys of all calls through a layer.
pub(crate) fn root_of_calls(layer: &str) -> Key {
    Key::builder(DOMAIN).part(layer).finish()
}

/// Returns the encodings that the client accepts, sorted. All clients accept `identity`.
fn accepted_encodings(headers: &HeaderMap) -> Vec<&[u8]> {
    let lines = headers.get_all("grpc-accept-encoding").iter();
    let names = lines.flat_map(|line| list_elements(line.as_bytes()));
    let mut names: Vec<_> = names.filter(|name| *name != b"identity").collect();
    names.sort_unstable();
    names.dedup();
    names
}

#[cfg(test)]
mod tests;
