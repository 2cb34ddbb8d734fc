//! The part of a key that depends on the content of a request.

#[cfg(feature = "graphql")]
pub(crate) mod graphql;
#[cfg(feature = "json")]
pub(crate) mod json;
#[cfg(feature = "json")]
mod memo;

use std::{fmt, sync::Arc};

use bytes::Bytes;
use http::{
    HeaderMap, HeaderName, Method,
    header::{CONTENT_ENCODING, CONTENT_LANGUAGE, CONTENT_LENGTH, CONTENT_TYPE, EXPECT, TRANSFER_ENCODING},
    request::Parts,
    response,
};
use http_body::SizeHint;
use sha2::{Digest as _, Sha256};

use crate::{
    key::Key,
    semantics::{grpc::message::is_grpc, headers::parse_digits},
};
#[cfg(feature = "graphql")]
use http::header::ACCEPT;

#[cfg(feature = "json")]
use self::memo::Memo;
#[cfg(feature = "graphql")]
use crate::key::KeyBuilder;
#[cfg(feature = "json")]
use crate::middleware::strings::Strings;

/// The version of the layout of these keys.
const DOMAIN: &str = "http content 2";

/// The headers that describe the content, and are part of every key.
const DESCRIPTIONS: [HeaderName; 3] = [CONTENT_TYPE, CONTENT_ENCODING, CONTENT_LANGUAGE];

/// Defines which `POST` and `QUERY` requests are read-only, and which part of their body goes into the key.
///
/// Set it with [`SingleflightLayer::body_key`](super::super::SingleflightLayer::body_key). The URI, the method and the headers
/// that describe the body are always part of the key.
///
/// A `POST` whose body is too large or arrives too slowly for a key counts as a write, except with [`digest`](Self::digest). With any key,
/// so does one that overrides its method, with a header such as `X-HTTP-Method-Override`, or with `_method` in its query or in a body that
/// the layer reads.
#[derive(Clone, Debug)]
#[must_use]
pub struct BodyKey {
    kind: Arc<Kind>,
    max_body: usize,
}

/// The closure of [`BodyKey::by`].
type Closure = dyn Fn(&Parts, &[u8]) -> Option<Vec<u8>> + Send + Sync;

enum Kind {
    Digest,
    Closure(Box<Closure>),
    #[cfg(feature = "json")]
    Json {
        pointers: Vec<(String, json::Pointer)>,
        keys: Memo<Key>,
    },
    /// `digests` has those of the canonical forms of whole requests. Requests that differ in their variables share one of `queries`.
    #[cfg(feature = "graphql")]
    GraphQl {
        digests: Memo<[u8; 32], 16_384>,
        queries: Box<graphql::Queries>,
    },
}

/// A question about the head and the decoded body of a response.
pub(crate) type ResponseCheck = fn(&response::Parts, &[u8]) -> bool;

/// The reason why a request has no key.
#[derive(Debug)]
pub(crate) enum NoKey {
    /// It changes something.
    Write,
    /// Its content cannot be read or classified, so it may change something.
    Unknown,
    /// It only reads, but its content cannot be buffered, or its response is a stream.
    Read,
    /// It only reads, but its content has none of the values that would tell it from other requests.
    #[cfg_attr(not(feature = "json"), expect(dead_code, reason = "only JSON pointers can miss"))]
    NoMatch,
}

impl BodyKey {
    fn new(kind: Kind) -> Self {
        Self { kind: Arc::new(kind), max_body: 64 << 10 }
    }

    /// Keys requests by their whole body, and treats all of them as read-only.
    ///
    /// A `POST` whose body is too large or too slow for a key bypasses the layer, and invalidates nothing, not even in an outer layer.
    pub fn digest() -> Self {
        Self::new(Kind::Digest)
    }

    /// Keys requests by the bytes that `key` returns for their head and body. Return `None` for a request that may be a write.
    ///
    /// ```
    /// # use tower_singleflight::BodyKey;
    /// // Searches differ in their first line. The rest is for statistics.
    /// let by_first_line = BodyKey::by(|_, content| content.split(|&byte| byte == b'\n').next().map(<[u8]>::to_vec));
    /// ```
    pub fn by<T: AsRef<[u8]>>(key: impl Fn(&Parts, &[u8]) -> Option<T> + Send + Sync + 'static) -> Self {
        Self::new(Kind::Closure(Box::new(move |head, content| key(head, content).map(|key| key.as_ref().to_vec()))))
    }

    /// Keys requests by the values at these JSON pointers ([RFC 6901]), and treats all requests with a JSON body as read-only.
    ///
    /// Whitespace and the order of object members are ignored. A missing value differs from `null`, and `1` differs from `1.0`. A
    /// body has no key if it has a `Content-Encoding`, is nested more than 64 levels deep, or has a duplicate member along a
    /// pointer's path.
    ///
    /// If none of the pointers matches, the request bypasses the layer and invalidates nothing. With the `tracing` feature, this
    /// logs a warning, because a pointer is probably misspelt.
    ///
    /// Spell the pointers as clients send them. The layer cannot detect one misspelt pointer among several.
    ///
    /// The keys of up to 4,096 recent bodies are remembered, so a body that repeats byte for byte is not parsed again. That takes
    /// about 1 MB with one pointer, and no body is kept.
    ///
    /// For owned pointers, pass `pointers.iter().map(String::as_str)`.
    ///
    /// ```
    /// # use tower_singleflight::BodyKey;
    /// // Ignores the member `session`.
    /// let search = BodyKey::json(["/words", "/page"]);
    /// ```
    ///
    /// # Panics
    ///
    /// If a pointer is not valid.
    ///
    /// [RFC 6901]: https://www.rfc-editor.org/rfc/rfc6901
    #[cfg(feature = "json")]
    pub fn json(pointers: impl Strings) -> Self {
        let pointer = |text: &str| match json::Pointer::new(text) {
            Some(pointer) => (text.to_owned(), pointer),
            None => panic!("`BodyKey::json`: {text:?} is not a JSON pointer such as \"/page\""),
        };
        let pointers = pointers.into_iter().map(|text| pointer(text.as_ref())).collect();
        Self::new(Kind::Json { pointers, keys: Memo::default() })
    }

    /// Keys [GraphQL] requests by their document, variables and `Accept` header. A request is read-only if all operations in its
    /// document are queries, and a batch is read-only if all its requests are.
    ///
    /// A mutation is a write to its URI, and so invalidates at least all queries sent there by `POST`. So does a request that cannot be classified,
    /// such as a persisted query or a compressed request, unless its response has `errors` and no `data`. The
    /// [guide](crate::docs::keys#graphql) shows how to invalidate more selectively.
    ///
    /// `"data": null` counts as no data unless an error has a `path`. A request with a syntax error or above
    /// [`max_body`](Self::max_body) cannot be classified either. A subscription invalidates nothing.
    ///
    /// A response with `errors` counts as a [failure](super::super::SingleflightLayer::failure_if), even for a `GET`.
    ///
    /// Up to 16,384 recent requests and 4,096 documents are remembered, so that they are not parsed again. That takes less than
    /// 2 MB, because only their hashes are kept.
    ///
    /// [GraphQL]: https://graphql.github.io/graphql-over-http/draft/
    #[cfg(feature = "graphql")]
    pub fn graphql() -> Self {
        Self::new(Kind::GraphQl { digests: Memo::default(), queries: Box::default() })
    }

    /// Sets the maximum size of the request body. A larger request has no key. Default: 64 KiB.
    ///
    /// # Panics
    ///
    /// If `bytes` is zero.
    pub fn max_body(self, bytes: usize) -> Self {
        assert!(bytes > 0, "`BodyKey::max_body` must be more than zero");
        Self { max_body: bytes, ..self }
    }

    /// Returns the maximum size of the content.
    pub(crate) fn limit(&self) -> usize {
        self.max_body
    }

    /// Returns the check for failures that the protocol reports with a successful status.
    pub(crate) fn failure_check(&self) -> Option<ResponseCheck> {
        match *self.kind {
            #[cfg(feature = "graphql")]
            Kind::GraphQl { .. } => Some(graphql::is_failure),
            _ => None,
        }
    }

    /// Returns the check for a response which shows that an unclassified request has changed nothing.
    pub(crate) fn rejection_check(&self) -> Option<ResponseCheck> {
        match *self.kind {
            #[cfg(feature = "graphql")]
            Kind::GraphQl { .. } => Some(graphql::is_rejection),
            _ => None,
        }
    }

    /// Returns whether this request may have a key, and its content may be read.
    pub(crate) fn is_candidate(&self, head: &Parts, size: &SizeHint) -> bool {
        let may_read = head.method == Method::POST || head.method.as_str() == "QUERY";
        let declared = head.headers.get(CONTENT_LENGTH).and_then(|line| parse_digits(line.as_bytes()));
        let length = declared.unwrap_or_default().max(size.lower());
        let is_call = is_grpc(&head.headers);
        // With `Expect` the client sends the content only after the inner service has asked for it.
        may_read && !is_call && !head.headers.contains_key(EXPECT) && length <= self.max_body as u64
    }

    /// Returns whether a request counts as a read whatever its body is.
    pub(crate) fn accepts_any_content(&self) -> bool {
        matches!(*self.kind, Kind::Digest)
    }

    /// Returns whether every request that has a valid body counts as a read.
    pub(crate) fn knows_no_writes(&self) -> bool {
        match *self.kind {
            Kind::Digest => true,
            #[cfg(feature = "json")]
            Kind::Json { .. } => true,
            Kind::Closure(_) => false,
            #[cfg(feature = "graphql")]
            Kind::GraphQl { .. } => false,
        }
    }

    /// Adds the headers that a public read needs for its content to those that it has `kept`. They frame the body, or are part of its key.
    pub(crate) fn keep_headers(&self, sent: &HeaderMap, kept: &mut HeaderMap) {
        let accept = match *self.kind {
            #[cfg(feature = "graphql")]
            Kind::GraphQl { .. } => Some(ACCEPT),
            _ => None,
        };
        for name in DESCRIPTIONS.into_iter().chain([CONTENT_LENGTH, TRANSFER_ENCODING]).chain(accept) {
            kept.remove(&name);
            kept.extend(sent.get_all(&name).iter().map(|line| (name.clone(), line.clone())));
        }
    }

    /// Returns what distinguishes a request with this content from others for the same URI.
    pub(crate) fn of(&self, head: &Parts, content: &Bytes) -> Result<Key, NoKey> {
        let key = self.kind.key(head, content)?;
        let method = Key::builder(DOMAIN).part(head.method.as_str());
        let descriptions =
            DESCRIPTIONS.iter().fold(method, |key, name| key.part(name).group(head.headers.get_all(name)));
        Ok(descriptions.part(key.canonical()).finish())
    }
}

impl Kind {
    fn key(&self, head: &Parts, content: &[u8]) -> Result<Key, NoKey> {
        #[cfg(feature = "json")]
        let text = || str::from_utf8(content).map_err(|_| NoKey::Unknown);
        match self {
            Self::Digest => Ok(Key::builder("digest").part(Sha256::digest(content)).finish()),
            Self::Closure(key) => {
                let key = key(head, content).ok_or(NoKey::Write)?;
                Ok(Key::builder("closure").part(Sha256::digest(key)).finish())
            }
            #[cfg(feature = "json")]
            _ if head.headers.contains_key(CONTENT_ENCODING) => Err(NoKey::Unknown),
            #[cfg(feature = "json")]
            Self::Json { pointers, keys } => keys.get_or(content, || {
                let text = text()?;
                let mut key = Key::builder("json");
                // Without pointers, the application has asked for one key.
                let mut has_match = pointers.is_empty();
                for (pointer, place) in pointers {
                    let value = place.find(text).ok_or(NoKey::Unknown)?;
                    has_match |= value.is_some();
                    key = key.part(pointer).group(value.iter().map(|value| digest(value)));
                }
                if has_match { Ok(key.finish_compact()) } else { Err(NoKey::NoMatch) }
            }),
            #[cfg(feature = "graphql")]
            Self::GraphQl { digests, queries } => {
                let request = digests.get_or(content, || match graphql::canonical_query(text()?, queries) {
                    Ok(request) => Ok(digest(&request)),
                    Err(graphql::Effect::Mutation) => Err(NoKey::Write),
                    Err(graphql::Effect::Subscription) => Err(NoKey::Read),
                    Err(_) => Err(NoKey::Unknown),
                })?;
                let key = Key::builder("graphql").part(request);
                // It decides whether errors have the status 200, and few servers send `Vary: Accept`.
                let accepts = head.headers.get_all(ACCEPT).iter();
                Ok(accepts.fold(key, KeyBuilder::part).finish())
            }
        }
    }
}

/// Keeps keys short, whatever they are made of.
#[cfg(feature = "json")]
fn digest(text: &str) -> [u8; 32] {
    Sha256::digest(text.as_bytes()).into()
}

impl fmt::Debug for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Digest => f.write_str("Digest"),
            Self::Closure(_) => f.write_str("Closure"),
            #[cfg(feature = "json")]
            Self::Json { pointers, .. } => f.debug_list().entries(pointers.iter().map(|(pointer, _)| pointer)).finish(),
            #[cfg(feature = "graphql")]
            Self::GraphQl { .. } => f.write_str("GraphQl"),
        }
    }
}

#[cfg(all(test, feature = "graphql"))]
mod tests {
    use http::Request;

    use super::*;

    /// Fails if a remembered body hides a header, or a mutation beside a remembered query.
    #[test]
    fn remembered_body_has_the_key_of_a_new_one() {
        let query = r#"{"query":"{a}"}"#;
        let requests = [
            (query, ("accept", "application/json")),
            (query, ("accept", "application/graphql-response+json")),
            (query, ("content-type", "text/plain")),
            (query, ("content-encoding", "gzip")),
            (r#"{"query":"{a}","variables":{"x":1}}"#, ("accept", "*/*")),
            (r#"{"query":"mutation{a}"}"#, ("accept", "*/*")),
            (r#"[{"query":"{a}"},{"query":"mutation{a}"}]"#, ("accept", "*/*")),
        ];
        for new in [BodyKey::graphql, || BodyKey::json(["/query"])] {
            let used = new();
            for (content, (name, line)) in requests.repeat(2) {
                let (head, ()) = Request::post("/").header(name, line).body(()).unwrap().into_parts();
                let key = |body_key: &BodyKey| format!("{:?}", body_key.of(&head, &content.into()));
                assert_eq!(key(&used), key(&new()), "{content} with {name}: {line}");
            }
        }
    }
}
