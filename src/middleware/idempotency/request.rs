//! What identifies a request: its key, and the hash that tells a retry from another request with that key.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, header::CONTENT_TYPE, request::Parts};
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

/// The hashes that tell a retry from another request with the same key.
#[derive(Clone, Copy)]
pub(super) struct Fingerprint {
    pub(super) exact: [u8; 32],
    pub(super) multipart: Option<[u8; 32]>,
}

impl Fingerprint {
    /// The host is left out, because a retry may address another replica by name. The whole hash of the key is included, because a
    /// backend names an entry by half of it.
    pub(super) fn new(key: &Key, head: &Parts, body: &[u8]) -> Self {
        let uri = original(head);
        let target = format!("{} {}?{}\n", head.method, uri.path(), uri.query().unwrap_or_default());
        let start = Sha256::new().chain_update(key.sha256()).chain_update(target);

        let multipart = boundary(&head.headers).map(|boundary| without_boundary(start.clone(), body, boundary));
        Self { exact: start.chain_update(body).finalize().into(), multipart }
    }
}

/// Returns the boundary of a multipart body. It cannot contain a semicolon (RFC 2046 §5.1.1).
fn boundary(headers: &HeaderMap) -> Option<&str> {
    let mut parts = single_line(headers, &CONTENT_TYPE)?.to_str().ok()?.split(';').map(str::trim);
    parts.next()?.split_once('/').filter(|(kind, _)| kind.eq_ignore_ascii_case("multipart"))?;

    let mut parameters = parts.filter_map(|parameter| parameter.split_once('='));
    let (_, boundary) = parameters.find(|(name, _)| name.trim().eq_ignore_ascii_case("boundary"))?;
    Some(boundary.trim().trim_matches('"')).filter(|boundary| !boundary.is_empty())
}

/// Hashes a body line by line. The same text inside a part is content, so only whole delimiter lines lose their boundary.
fn without_boundary(mut hash: Sha256, body: &[u8], boundary: &str) -> [u8; 32] {
    let delimiter = format!("--{boundary}");
    for line in body.split_inclusive(|byte| *byte == b'\n') {
        let end = line.strip_prefix(delimiter.as_bytes()).filter(|end| matches!(end.trim_ascii_end(), b"" | b"--"));
        hash.update([u8::from(end.is_some())]);
        hash.update(end.unwrap_or(line));
    }
    hash.finalize().into()
}
