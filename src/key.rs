//! [`Key`], the identity of shared work.

use std::{
    fmt,
    hash::{Hash, Hasher},
    sync::{Arc, OnceLock},
};

use sha2::{Digest as _, Sha256};

/// The key that identifies shared work. Two calls with equal keys share one result.
///
/// A key is a list of parts. Each part is stored with its length, so `["ab", "c"]` and `["a", "bc"]` are different keys. A
/// part can contain any bytes, and can be empty. Cloning is cheap.
///
/// ```
/// use tower_singleflight::Key;
///
/// let key = Key::builder("shop").part("ab").part("c").finish();
/// assert_ne!(key, Key::builder("shop").part("a").part("bc").finish());
/// assert_eq!(key, Key::builder("shop").part(b"ab").part([b'c']).finish());
/// ```
#[derive(Clone)]
pub struct Key(Arc<KeyData>);

#[derive(Clone)]
struct KeyData {
    canonical: Vec<u8>,
    sha256: OnceLock<[u8; 32]>,
    primary: Option<Key>,
    /// See [`Key::with_tags`].
    tags: Option<Arc<[u64]>>,
}

/// Separates the primary key from the values of a variant. It takes the place of a length, and no part is that long.
const VARIANT: u32 = u32::MAX;

impl Key {
    /// Starts building a key. `domain` is a namespace that separates different kinds of keys.
    pub fn builder(domain: impl AsRef<[u8]>) -> KeyBuilder {
        KeyBuilder { canonical: Vec::with_capacity(128) }.part(domain)
    }

    /// Returns a variant of this key, such as a response in a particular language.
    ///
    /// Each variant has its own result. Invalidating the *primary* key invalidates all of its variants. Invalidating a
    /// variant leaves the others alone.
    ///
    /// A variant of a variant has the same primary key, and is distinguished by both values.
    ///
    /// ```
    /// use tower_singleflight::Key;
    ///
    /// let page = Key::builder("page").part("/news").finish();
    /// let (german, danish) = (page.variant("de"), page.variant("da"));
    /// assert_ne!(german, danish);
    /// assert_ne!(german, page);
    /// assert_eq!(german.primary(), &page);
    /// assert_eq!(german.variant("gzip").primary(), &page);
    /// ```
    ///
    /// # Panics
    ///
    /// Panics if `value` is 4 GiB or longer.
    #[must_use]
    pub fn variant(&self, value: impl AsRef<[u8]>) -> Self {
        self.joined_variant([value.as_ref()])
    }

    /// Returns the variant whose value consists of these pieces.
    #[inline]
    pub(crate) fn joined_variant<const N: usize>(&self, pieces: [&[u8]; N]) -> Self {
        let length = pieces.iter().map(|piece| piece.len()).sum();
        let mut canonical = Vec::with_capacity(self.canonical().len() + 2 * size_of::<u32>() + length);
        canonical.extend_from_slice(self.canonical());
        if !self.is_variant() {
            canonical.extend_from_slice(&VARIANT.to_be_bytes());
        }
        canonical.extend_from_slice(&length_prefix(length));
        for piece in pieces {
            canonical.extend_from_slice(piece);
        }
        KeyBuilder { canonical }.finish_with(Some(self))
    }

    /// Returns the canonical form of what makes this key a variant. It is empty for a primary key.
    #[cfg(feature = "admin")]
    pub(crate) fn variant_values(&self) -> &[u8] {
        &self.canonical()[self.primary().canonical().len()..]
    }

    /// Returns the variant of this key's primary key that has these [values](Self::variant_values), which must not be empty.
    #[cfg(feature = "admin")]
    pub(crate) fn with_variant_values(&self, values: &[u8]) -> Self {
        KeyBuilder { canonical: [self.primary().canonical(), values].concat() }.finish_with(Some(self))
    }

    /// Sets tags that any result of this key or its variants has, even one that was stored without them. They do not identify the key.
    pub(crate) fn with_tags(mut self, tags: Arc<[u64]>) -> Self {
        Arc::make_mut(&mut self.0).tags = Some(tags);
        self
    }

    pub(crate) fn tags(&self) -> &[u64] {
        self.0.tags.as_deref().unwrap_or_default()
    }

    /// Returns the memory that this key keeps alive.
    #[cfg(feature = "redis")]
    pub(crate) fn heap_size(&self) -> usize {
        let primary = self.0.primary.as_ref().map_or(0, Self::heap_size);
        size_of::<KeyData>() + self.0.canonical.capacity() + size_of_val(self.tags()) + primary
    }

    /// Returns the key that this one is a variant of, or this key itself if it is not a variant.
    pub fn primary(&self) -> &Self {
        self.0.primary.as_ref().unwrap_or(self)
    }

    /// Returns true if this key is a [variant](Self::variant).
    pub fn is_variant(&self) -> bool {
        self.0.primary.is_some()
    }

    /// Returns the bytes that identify this key.
    ///
    /// Each part is prefixed with its length as a 32-bit big-endian integer. A variant consists of its primary key, the number
    /// `0xffff_ffff`, and its values in the same form.
    pub fn canonical(&self) -> &[u8] {
        &self.0.canonical
    }

    /// Returns the canonical form of the first `count` parts.
    pub(crate) fn first_parts(&self, count: usize) -> &[u8] {
        &self.canonical()[..self.parts().take(count).map(|part| size_of::<u32>() + part.len()).sum()]
    }

    /// Returns the parts of the primary key.
    pub(crate) fn parts(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = self.primary().canonical();
        std::iter::from_fn(move || {
            let (length, after) = rest.split_first_chunk()?;
            let part;
            (part, rest) = after.split_at_checked(u32::from_be_bytes(*length) as usize)?;
            Some(part)
        })
    }

    /// Returns the SHA-256 of the [canonical form](Self::canonical). Computed once per key.
    ///
    /// An out-of-process backend stores this hash instead of the key, which may contain private data. Two keys are equal if their
    /// hashes are.
    pub fn sha256(&self) -> &[u8; 32] {
        self.0.sha256.get_or_init(|| Sha256::digest(&self.0.canonical).into())
    }

    /// Returns the first 128 bits of [`sha256`](Self::sha256).
    ///
    /// Backends use it to name their entries. An attacker could find two keys with the same digest, so compare `sha256` before
    /// using a stored result.
    pub fn digest(&self) -> Digest {
        Digest::first_of(self.sha256())
    }

    /// Returns the digest of the [primary key](Self::primary), which is the same for all variants.
    pub fn primary_digest(&self) -> Digest {
        self.primary().digest()
    }

    #[cfg(feature = "redis")]
    pub(crate) fn is_hashed(&self) -> bool {
        self.0.sha256.get().is_some()
    }

    /// Takes over the hashes of an equal key, which saves their computation.
    #[cfg(feature = "redis")]
    pub(crate) fn copy_hashes(&self, equal: &Self) {
        debug_assert_eq!(self, equal);
        // Not inside `get_or_init`: two variants that one request has derived share their primary key, whose cell would wait for itself.
        let _ = self.0.sha256.set(*equal.sha256());
        let _ = self.primary().0.sha256.set(*equal.primary().sha256());
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || self.0.canonical == other.0.canonical
    }
}

impl Eq for Key {}

impl Hash for Key {
    fn hash<H: Hasher>(&self, state: &mut H) {
        // Without the length, which `hash` would add at the price of a second round: each part has its own.
        state.write(&self.0.canonical);
    }
}

/// Shows only the digest, because a key can contain private data.
impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({})", self.digest())
    }
}

/// A builder for a [`Key`], created by [`Key::builder`].
#[derive(Clone, Debug)]
#[must_use]
pub struct KeyBuilder {
    canonical: Vec<u8>,
}

impl KeyBuilder {
    /// Adds a part. The order of parts matters.
    ///
    /// # Panics
    ///
    /// Panics if the part is 4 GiB or longer.
    pub fn part(mut self, part: impl AsRef<[u8]>) -> Self {
        let part = part.as_ref();
        self.canonical.extend_from_slice(&length_prefix(part.len()));
        self.canonical.extend_from_slice(part);
        self
    }

    /// Adds values with a mark before each and one at the end, so that no group can be read as another.
    pub(crate) fn group(self, values: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Self {
        values.into_iter().fold(self, |key, value| key.part([1]).part(value)).part([0])
    }

    /// Returns the key.
    pub fn finish(self) -> Key {
        self.finish_with(None)
    }

    /// The same without spare capacity, for the keys of a long list.
    pub(crate) fn finish_compact(self) -> Key {
        // Shrinking in place would leave a gap that is too small for the next builder.
        Self { canonical: self.canonical.as_slice().into() }.finish()
    }

    fn finish_with(self, parent: Option<&Key>) -> Key {
        let primary = parent.map(|parent| parent.primary().clone());
        let tags = parent.and_then(|parent| parent.0.tags.clone());
        Key(Arc::new(KeyData { canonical: self.canonical, sha256: OnceLock::new(), primary, tags }))
    }
}

#[inline]
fn length_prefix(length: usize) -> [u8; 4] {
    let length = u32::try_from(length).ok().filter(|length| *length != VARIANT);
    length.expect("a part of a key is 4 GiB or longer: use its hash instead").to_be_bytes()
}

/// A digest of a [`Key`]. It is displayed as 32 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Digest(pub [u8; 16]);

impl Hash for Digest {
    fn hash<H: Hasher>(&self, state: &mut H) {
        // An array would add its length.
        state.write(&self.0);
    }
}

impl Digest {
    /// Returns the digest of these bytes.
    pub(crate) fn of(bytes: &[u8]) -> Self {
        Self::first_of(&Sha256::digest(bytes).into())
    }

    /// Returns the first half of a SHA-256.
    pub(crate) fn first_of(hash: &[u8; 32]) -> Self {
        let mut first = [0; 16];
        first.copy_from_slice(&hash[..16]);
        Self(first)
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Digest({self})")
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    fn key(parts: &[&str]) -> Key {
        parts.iter().fold(Key::builder("test"), KeyBuilder::part).finish()
    }

    #[test]
    fn variants_differ_and_share_one_primary() {
        let page = key(&["page"]);
        let keys = [
            page.clone(),
            page.variant(""),
            page.variant("a"),
            page.variant("b"),
            page.variant("ab"),
            page.variant("a").variant("b"),
            page.variant("b").variant("a"),
            key(&["page", ""]),
            key(&["page", "a"]),
            key(&["page", "a"]).variant("b"),
            key(&["page\0\0\0\x01a"]),
        ];
        assert_eq!(keys.iter().collect::<HashSet<_>>().len(), keys.len());
        assert_eq!(keys.iter().map(Key::digest).collect::<HashSet<_>>().len(), keys.len());
        for variant in &keys[1..7] {
            assert!(variant.is_variant() && !variant.primary().is_variant());
            assert_eq!((variant.primary(), variant.primary_digest()), (&page, page.digest()));
            assert_eq!(variant.clone().primary(), key(&["page"]).variant("a").primary());
        }
        assert_eq!((page.primary(), page.primary_digest()), (&page, page.digest()));
        assert_eq!(page.variant("a"), key(&["page"]).variant(b"a"));
    }

    /// Fails if the parts of a key can be chosen so that it equals a variant of another key.
    #[test]
    fn variant_differs_from_every_list_of_parts() {
        fn is_list(mut rest: &[u8]) -> bool {
            while let Some((length, after)) = rest.split_first_chunk() {
                let Some(after) = after.get(u32::from_be_bytes(*length) as usize..) else { return false };
                rest = after;
            }
            rest.is_empty()
        }
        let page = key(&["page"]);
        let variant = page.variant("a");
        let tail = &variant.canonical()[page.canonical().len()..];
        assert!(is_list(page.canonical()) && !is_list(variant.canonical()));
        let forged = Key::builder("test").part("page").part(tail).finish();
        assert!(is_list(forged.canonical()) && forged != variant);
    }
}
