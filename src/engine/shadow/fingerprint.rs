//! What shadow mode stores in place of a result.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    backend::Tag,
    codec::{Codec, CodecError},
};

/// Begins each payload. No stored response and no value of this crate's codecs does.
const MAGIC: &[u8] = b"\xfeshadow 1";

/// Hashes of a result and of its request, from which neither can be restored.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fingerprint {
    /// The hash of the whole result, or `None` if it cannot be compared.
    pub(crate) digest: Option<u64>,
    /// The hashes of its named parts.
    pub(crate) result: Hashes,
    /// The same for the request.
    pub(crate) request: Hashes,
    /// Tells which requests the result is for, in the encoding of its layer. Empty for all.
    pub(crate) selection: Vec<u8>,
    /// Not encoded, because the backend's record contains them.
    #[serde(skip)]
    pub(crate) tags: Vec<Tag>,
    /// Its intended lifetime, if it replaces an equal result that was just invalidated. So its work may have missed the write.
    ///
    /// Encoded after the rest, where replicas that do not know it ignore it.
    #[serde(skip)]
    pub(crate) unchanged_refill: Option<Duration>,
    /// For JSON, `digest` and `result` without the order of members. Encoded next, because a stored fingerprint may lack it.
    #[serde(skip)]
    pub(crate) unordered: Option<(u64, Hashes)>,
    /// Its work has begun before an invalidation, and its flight after that, so the mode "on" would have read newer data. Encoded last.
    #[serde(skip)]
    pub(crate) is_doubtful: bool,
}

impl Fingerprint {
    /// Returns the digest as [`Observed::digest`](super::Observed::digest) has computed it.
    pub(super) fn compared_digest(&self) -> Option<u64> {
        self.unordered.as_ref().map(|(digest, _)| *digest).or(self.digest)
    }

    /// Returns the names of the parts in which the two results differ.
    pub(super) fn differences<'a>(&'a self, other: &'a Self) -> Vec<&'a str> {
        match (&self.unordered, &other.unordered) {
            (Some((_, own)), Some((_, other))) => own.differences(other),
            _ => self.result.differences(&other.result),
        }
    }
}

/// Short hashes by name. They only name a difference. With 16 bits, they identify no value, not even an IP address.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hashes(BTreeMap<String, u16>);

impl Hashes {
    /// Adds a value. Several values with one name count in their order.
    pub(crate) fn add(&mut self, name: &str, value: &[u8]) {
        let hash = self.0.entry(name.to_owned()).or_default();
        *hash = xxhash_rust::xxh3::xxh3_64_with_seed(value, u64::from(*hash)) as u16;
    }

    /// Returns whether a value with this name would keep the number of names within `max_names`.
    pub(crate) fn has_room_for(&self, name: &str, max_names: usize) -> bool {
        self.0.len() < max_names || self.0.contains_key(name)
    }

    /// Returns the names that have another value in `other`, or that only one of them has.
    pub(crate) fn differences<'a>(&'a self, other: &'a Self) -> Vec<&'a str> {
        let names: BTreeSet<_> = self.0.keys().chain(other.0.keys()).collect();
        names.into_iter().filter(|name| self.0.get(*name) != other.0.get(*name)).map(String::as_str).collect()
    }
}

pub(super) struct FingerprintCodec;

impl Codec<Arc<Fingerprint>> for FingerprintCodec {
    fn encode(&self, fingerprint: &Arc<Fingerprint>) -> Result<Bytes, CodecError> {
        let fields = (&**fingerprint, fingerprint.unchanged_refill, &fingerprint.unordered, fingerprint.is_doubtful);
        Ok([MAGIC, &postcard::to_vec(&fields)?].concat().into())
    }

    fn decode(&self, payload: Bytes) -> Result<Arc<Fingerprint>, CodecError> {
        let encoded = payload.strip_prefix(MAGIC).ok_or("the record is not a fingerprint of this version")?;
        let (fingerprint, rest) = postcard::take_from_bytes(encoded)?;
        let (unchanged_refill, rest) = postcard::take_from_bytes(rest).unwrap_or_default();
        let (unordered, rest) = postcard::take_from_bytes(rest).unwrap_or_default();
        let is_doubtful = postcard::from_bytes(rest).unwrap_or_default();
        Ok(Arc::new(Fingerprint { unchanged_refill, unordered, is_doubtful, ..fingerprint }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hashes(lines: &[(&str, &str)]) -> Hashes {
        let mut hashes = Hashes::default();
        lines.iter().for_each(|(name, value)| hashes.add(name, value.as_bytes()));
        hashes
    }

    #[test]
    fn changed_added_and_removed_names_differ() {
        let one = hashes(&[("same", "1"), ("changed", "1"), ("removed", "1"), ("list", "1"), ("list", "3")]);
        let other = hashes(&[("same", "1"), ("changed", "2"), ("added", "1"), ("list", "2"), ("list", "3")]);
        assert_eq!(one.differences(&other), ["added", "changed", "list", "removed"]);
    }

    /// Fails if replicas of different versions cannot read each other's fingerprints.
    #[test]
    fn later_fields_are_optional_in_both_directions() {
        let plain = Fingerprint { digest: Some(7), ..Fingerprint::default() };
        let marked = Arc::new(Fingerprint {
            digest: Some(7),
            unchanged_refill: Some(Duration::MAX),
            unordered: Some((8, hashes(&[("value", "1")]))),
            ..Fingerprint::default()
        });
        let new = FingerprintCodec.encode(&marked).unwrap();
        let old = [MAGIC, &postcard::to_vec(&plain).unwrap()].concat();

        assert_eq!(postcard::from_bytes::<Fingerprint>(&new[MAGIC.len()..]).unwrap(), plain);
        assert_eq!(*FingerprintCodec.decode(old.into()).unwrap(), plain);
        assert_eq!(FingerprintCodec.decode(new).unwrap(), marked);
    }
}
