//! The requests that may receive each other's responses, because they have passed the same checks. See `docs/internals/nesting.md`.
//!
//! A layer cannot see the middleware around it. But the same middleware runs wherever the build, the route, the number of outer layers
//! and the ignored credentials are the same. These four select a variant of the key, so a write to the URI still reaches all audiences.

use xxhash_rust::xxh3::xxh3_128;

use crate::key::Key;

/// Distinguishes an audience from the other variants of a key.
const DOMAIN: u8 = b'@';

/// What a layer at one depth contributes to the audience of a request, as a hash.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Audience(u128);

impl Audience {
    /// `ignored` is a hash of the [credentials that the layer ignores](super::identity::ignored).
    pub(crate) fn new(build: &str, depth: usize, ignored: Option<u64>) -> Self {
        Self(xxh3_128(format!("{depth} {:x} {build}", ignored.unwrap_or_default()).as_bytes()))
    }

    /// Returns the variant of `primary` for the requests on one [route](super::route_id) that have `rest` in common.
    #[inline]
    pub(super) fn variant(self, primary: &Key, route: u64, rest: &[u8]) -> Key {
        primary.joined_variant([&[DOMAIN], &(self.0 ^ u128::from(route)).to_be_bytes(), rest])
    }
}
