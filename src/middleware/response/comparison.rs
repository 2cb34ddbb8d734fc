//! The parts in which two responses must be equal for a client not to notice which one it receives.

use std::collections::BTreeSet;

use http::{HeaderMap, HeaderName, StatusCode, header::SET_COOKIE};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::{engine::Hashes, semantics::headers::must_not_copy};

/// The headers that are usually computed from the bytes of the body.
const CHECKSUMS: [&str; 5] = ["content-digest", "content-md5", "digest", "etag", "repr-digest"];

/// The maximum number of names in a list of hashes. Clients choose the headers of requests.
const MAX_NAMES: usize = 96;

/// The maximum length of a name.
const MAX_NAME: usize = 64;

/// Stands for all names beyond these limits, so that a difference among them is still reported.
const FURTHER: &str = "further headers or cookies";

/// A response, as shadow mode and `verify` compare it. Other replicas read its hashes, so they must not change.
pub(crate) struct Comparable<'a> {
    pub(crate) status: StatusCode,
    pub(crate) headers: &'a HeaderMap,
    /// The hash of the body, and the trailers. `None` if the body has not ended.
    pub(crate) body: Option<(u64, Option<&'a HeaderMap>)>,
    /// The headers that the settings or its own directives keep out of a shared copy.
    pub(crate) excluded: Vec<HeaderName>,
}

impl Comparable<'_> {
    /// Ignores the order of members, if the body is JSON and so has an `unordered` hash.
    pub(crate) fn unordered(mut self, unordered: Option<u64>) -> Self {
        if let (Some((hash, _)), Some(unordered)) = (&mut self.body, unordered) {
            *hash = unordered;
            self.excluded.extend(CHECKSUMS.map(HeaderName::from_static));
        }
        self
    }

    /// Returns the hash of all parts together.
    pub(crate) fn digest(&self) -> u64 {
        // A sum, because the order of headers has no meaning.
        let mut sum = 0_u64;
        self.visit(|name, value| {
            sum = sum.wrapping_add(xxh3_64_with_seed(value, xxh3_64_with_seed(name.as_bytes(), 0)));
        });
        sum
    }

    /// Returns the hash of each part, with which a difference can be named.
    pub(crate) fn parts(&self) -> Hashes {
        let mut parts = Hashes::default();
        self.visit(|name, value| add_part(&mut parts, name, value));
        parts
    }

    fn visit(&self, mut visit: impl FnMut(&str, &[u8])) {
        let trailers = self.body.and_then(|(_, trailers)| trailers);
        let excluded = BTreeSet::from_iter(self.excluded.iter().map(HeaderName::as_str));
        for headers in [self.headers].into_iter().chain(trailers) {
            let must_not_copy = must_not_copy(headers);
            for (name, line) in headers {
                if is_relevant(name, must_not_copy(name)) && !excluded.contains(name.as_str()) {
                    visit(name.as_str(), line.as_bytes());
                }
            }
        }

        if let Some((hash, _)) = self.body {
            visit("body", &hash.to_be_bytes());
        }
        visit("status", self.status.as_str().as_bytes());
    }
}

/// Adds a part of a request or a response, such as a header or a cookie.
pub(crate) fn add_part(parts: &mut Hashes, name: &str, value: &[u8]) {
    let has_room = name.len() <= MAX_NAME && parts.has_room_for(name, MAX_NAMES);
    parts.add(if has_room { name } else { FURTHER }, value);
}

/// Returns whether a client would notice if it received this header from the response to another request.
///
/// Times and lifetimes always differ, and the length follows from the body. A client that does not receive its cookie notices that.
fn is_relevant(name: &HeaderName, must_not_copy: bool) -> bool {
    let text = name.as_str();
    let is_time = matches!(text, "age" | "cache-control" | "date" | "expires" | "last-modified" | "x-runtime")
        || ["-duration", "-latency", "-time"].iter().any(|ending| text.ends_with(ending));
    let is_incidental = is_time || matches!(text, "cache-status" | "content-length" | "x-cache");
    *name == SET_COOKIE || !is_incidental && !must_not_copy
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a client can make a record large, or if a difference beyond the limit goes unnoticed.
    #[test]
    fn invented_names_are_bounded() {
        let none = Hashes::default();
        let [one, other] = ["1", "2"].map(|value| {
            let mut parts = Hashes::default();
            (0..1000).for_each(|name| add_part(&mut parts, &name.to_string(), b""));
            add_part(&mut parts, "last", value.as_bytes());
            parts
        });
        assert_eq!((one.differences(&none).len(), one.differences(&other)), (MAX_NAMES + 1, vec![FURTHER]));

        let mut long = Hashes::default();
        add_part(&mut long, &"x".repeat(MAX_NAME + 1), b"");
        assert_eq!(long.differences(&none), [FURTHER]);
    }
}
