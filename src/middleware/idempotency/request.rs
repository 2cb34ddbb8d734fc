//! What identifies a request: its key, and the hash that tells a retry from another request with that key.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, request::Parts};
use sha2::{Digest, Sha256};

use crate::{backend::Fence, key::Key, middleware::request::target::original, semantics::headers::single_line};

pub(super) static IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// The limit of Stripe's API.
const MAX_KEY: usize = 255;

/// The key of a request, in the extensions of the request that the handler receives.
///
/// It is also in the extensions of the response "outcome unknown", where it describes the attempt that has left no response. Outer
/// middleware can then [resolve](super::IdempotencyHandle) the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdempotencyKey {
    pub(super) layer: Arc<str>,
    pub(super) scope: Bytes,
    pub(super) key: String,
    pub(super) fence: Fence,
    pub(super) is_rerun: bool,
}

impl IdempotencyKey {
    /// Returns the value of the header, without quotes.
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Returns the user or tenant to whom the key belongs.
    pub fn scope(&self) -> &[u8] {
        &self.scope
    }

    /// Returns the fencing token of this attempt. A later attempt with the same key has a greater one.
    pub fn fence(&self) -> Fence {
        self.fence
    }

    /// Returns whether an earlier attempt may have had its effect. That needs [`rerun_unknown`](super::IdempotencyLayer::rerun_unknown).
    pub fn is_rerun(&self) -> bool {
        self.is_rerun
    }
}

/// Returns the key, or `None` if the header is malformed. The IETF draft asks for a quoted string, and Stripe's clients send a bare one.
pub(super) fn parse_key(headers: &HeaderMap) -> Option<String> {
    let line = single_line(headers, &IDEMPOTENCY_KEY)?.to_str().ok()?.trim();
    let key = if line.contains('"') {
        let item: sfv::Item = sfv::Parser::new(line).parse().ok()?;
        item.bare_item.as_string()?.as_str().to_owned()
    } else {
        line.to_owned()
    };
    ((1..=MAX_KEY).contains(&key.len()) && !key.contains('\t')).then_some(key)
}

/// The host is left out, because a retry may address another replica by name. The whole hash of the key is included, because a backend
/// names an entry by half of it.
pub(super) fn fingerprint(key: &Key, head: &Parts, body: &[u8]) -> [u8; 32] {
    let uri = original(head);
    let target = format!("{} {}?{}\n", head.method, uri.path(), uri.query().unwrap_or_default());
    Sha256::new().chain_update(key.sha256()).chain_update(target).chain_update(body).finalize().into()
}
