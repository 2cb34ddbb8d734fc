//! The format of a stored record: the result of one flight, with its key and its lifetimes.
//!
//! ```text
//! offset  length  content
//!      0       3  the letters `sfr`, or `sfe` once a write has expired it
//!      3       1  version: 1
//!      4       8  fence
//!     12       8  total lifetime in milliseconds
//!     20       8  fresh time in milliseconds
//!     28       8  stale time after it in milliseconds
//!     36       8  duration of the work in microseconds
//!     44       8  checksum of the three numbers before it and of everything after it (XXH3)
//!     52       4  length of all fields together
//!     56          fields
//!                 payload, up to the end
//! ```
//!
//! The checksum finds records that lost or changed some bytes on their way. It does not protect against forged ones.
//!
//! Numbers are big-endian. The Lua scripts read only the first 12 bytes. `put.lua` writes the
//! fence, and `complete.lua` the total lifetime.
//!
//! # Fields
//!
//! A field is a number (1 byte), the length of its value (4 bytes), and the value. Fields are in ascending order of their
//! numbers, so each one occurs at most once.
//!
//! | number | value |
//! |---|---|
//! | 1 | the SHA-256 of the canonical form of the key: 32 bytes |
//! | 2 | the length of the payload without its [compression](super::compression): 4 bytes |
//! | 128 | the id of the trace of the work: 16 bytes |
//! | 129 | the last purge before the work, and the tags: 8 bytes each |
//! | 130 | none: the record is provisional, because a write has shortened its lifetimes |
//!
//! The key itself is not stored, because it can contain private data, such as a token in a URL.
//!
//! Numbers below 128 are *required*: a reader that does not know the field cannot use the record. Numbers from 128 are
//! *optional*: a reader that does not know the field skips it.
//!
//! # Compatibility
//!
//! Replicas of different versions share records during a deployment. An unknown version, an unknown required field, and a
//! malformed record are cache misses. They are never errors: the work runs again, and its result replaces the record.
//!
//! - Add data that older readers can ignore as an optional field.
//! - Add data that changes the meaning of the key or the payload, such as another compression, as a required field.
//! - Keep the version and the first 56 bytes, because any other header is a miss for the rest of the fleet. `read_record_fence` in `reads.lua`
//!   reads the first 12 as well.
//! - Never use a number again.

use std::{ops::Range, time::Duration};

use bytes::{Buf, Bytes};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::compression::{compress, decompress};
use crate::{
    backend::{Fence, Found, Lifetimes, PurgeNumber, Record, Tag, Tags, TraceId},
    key::Key,
};

/// The first bytes of every record, in all versions.
pub(crate) const MAGIC: &[u8] = b"sfr";

/// Replaces them in a record that a write has expired. A reader must then look up when that happened.
const EXPIRED: &[u8] = b"sfe";

const VERSION: u8 = 1;

/// The length of everything before the fields.
const HEADER: usize = 56;

/// The numbers that the scripts do not change.
const CONSTANT: Range<usize> = 20..44;

/// The position of the checksum.
const CHECKSUM: Range<usize> = 44..52;

/// The length of a field without its value.
const FIELD_HEADER: usize = 5;

/// The number of the field that contains the hash of the key.
const KEY: u8 = 1;

/// The length of that field.
const KEY_FIELD: usize = FIELD_HEADER + 32;

/// The number of the field that contains the length of a compressed payload before its compression.
const UNCOMPRESSED: u8 = 2;

/// The length of that field.
const UNCOMPRESSED_FIELD: usize = FIELD_HEADER + 4;

/// The number of the field that contains the id of the trace.
const TRACE: u8 = 128;

/// The length of that field.
const TRACE_FIELD: usize = FIELD_HEADER + 16;

/// The number of the field that contains the tags.
const TAGS: u8 = 129;

/// The number of the field that stands for [`Tag::PROVISIONAL`].
const PROVISIONAL: u8 = 130;

/// The first number of an optional field.
const FIRST_OPTIONAL: u8 = 128;

/// The greatest valid fence. Lua numbers are exact up to twice this value, so later fences can still grow.
pub(crate) const MAX_FENCE: u64 = 1 << 52;

/// The longest lifetime that is written: 34 years. Longer ones could exceed the exact range of Lua numbers.
const MAX_MILLIS: u64 = 1 << 40;

/// The longest lifetime that is accepted.
const MAX_ACCEPTED: Duration = Duration::from_millis(2 * MAX_MILLIS);

/// Returns whole milliseconds, rounded up, so that only zero becomes zero.
pub(crate) fn millis(duration: Duration) -> u64 {
    let whole = u64::try_from(duration.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
    whole.min(MAX_MILLIS)
}

/// Returns whole microseconds, rounded up.
pub(crate) fn micros(duration: Duration) -> u64 {
    let whole = u64::try_from(duration.as_nanos().div_ceil(1_000)).unwrap_or(u64::MAX);
    whole.min(MAX_MILLIS * 1000)
}

/// Returns the total lifetime of a record: at least its fresh and stale time.
pub(crate) fn total_millis(lifetimes: &Lifetimes) -> u64 {
    let usable = millis(lifetimes.fresh).saturating_add(millis(lifetimes.stale));
    millis(lifetimes.keep).max(usable).min(MAX_MILLIS)
}

/// Returns the length of the encoded record without compression.
pub(crate) fn encoded_len(record: &Record) -> usize {
    HEADER + fields_len(record) + record.payload.len()
}

fn fields_len(record: &Record) -> usize {
    let provisional = if record.tags.is_provisional() { FIELD_HEADER } else { 0 };
    provisional + KEY_FIELD + record.trace.map_or(0, |_| TRACE_FIELD) + FIELD_HEADER + tags_len(&record.tags)
}

fn tags_len(tags: &Tags) -> usize {
    8 + 8 * stored_tags(tags).count()
}

fn stored_tags(tags: &Tags) -> impl Iterator<Item = &Tag> {
    tags.tags.iter().filter(|tag| **tag != Tag::PROVISIONAL)
}

/// Returns the first bytes of the record with this fence, unless a write has expired it.
pub(crate) fn start(fence: Fence) -> Vec<u8> {
    [MAGIC, &[VERSION], &fence.0.to_be_bytes()].concat()
}

/// Encodes a record.
pub(crate) fn encode(key: &Key, fence: Fence, record: &Record) -> Vec<u8> {
    let compressed = compress(&record.payload);
    let payload = compressed.as_deref().unwrap_or(&record.payload);
    let fields_len = fields_len(record) + compressed.as_ref().map_or(0, |_| UNCOMPRESSED_FIELD);
    let mut bytes = Vec::with_capacity(HEADER + fields_len + payload.len());
    bytes.extend_from_slice(MAGIC);
    bytes.push(VERSION);
    bytes.extend_from_slice(&fence.0.to_be_bytes());
    bytes.extend_from_slice(&total_millis(&record.lifetimes).to_be_bytes());
    bytes.extend_from_slice(&millis(record.lifetimes.fresh).to_be_bytes());
    bytes.extend_from_slice(&millis(record.lifetimes.stale).to_be_bytes());
    bytes.extend_from_slice(&u64::try_from(record.cost.as_micros()).unwrap_or(u64::MAX).to_be_bytes());
    bytes.extend_from_slice(&[0; 8]);
    bytes.extend_from_slice(&(fields_len as u32).to_be_bytes());
    bytes.push(KEY);
    bytes.extend_from_slice(&32_u32.to_be_bytes());
    bytes.extend_from_slice(key.sha256());
    if compressed.is_some() {
        bytes.push(UNCOMPRESSED);
        bytes.extend_from_slice(&4_u32.to_be_bytes());
        bytes.extend_from_slice(&(record.payload.len() as u32).to_be_bytes());
    }

    if let Some(trace) = record.trace {
        bytes.push(TRACE);
        bytes.extend_from_slice(&16_u32.to_be_bytes());
        bytes.extend_from_slice(&trace.to_bytes());
    }
    bytes.push(TAGS);
    bytes.extend_from_slice(&(tags_len(&record.tags) as u32).to_be_bytes());
    bytes.extend_from_slice(&record.tags.last_purge.0.to_be_bytes());
    stored_tags(&record.tags).for_each(|tag| bytes.extend_from_slice(&tag.0.to_be_bytes()));
    if record.tags.is_provisional() {
        bytes.push(PROVISIONAL);
        bytes.extend_from_slice(&0_u32.to_be_bytes());
    }
    bytes.extend_from_slice(payload);
    seal(&mut bytes);
    bytes
}

/// Writes the checksum.
fn seal(bytes: &mut [u8]) {
    let checksum = checksum(bytes).to_be_bytes();
    bytes[CHECKSUM].copy_from_slice(&checksum);
}

fn checksum(bytes: &[u8]) -> u64 {
    xxh3_64_with_seed(&bytes[CHECKSUM.end..], xxh3_64(&bytes[CONSTANT]))
}

/// A decoded record whose key has not been compared yet.
#[derive(Debug)]
pub(crate) struct DecodedRecord {
    fence: Fence,
    lifetimes: Lifetimes,
    cost: Duration,
    fields: Fields,
    payload: Bytes,
}

impl DecodedRecord {
    /// Returns the [hash](Key::sha256) of the key in the record.
    pub(crate) fn key(&self) -> &[u8; 32] {
        &self.fields.key
    }

    /// Returns the result if the record belongs to `key`. Names in Redis contain only half of the hash, so they do not prove
    /// it.
    pub(crate) fn of(self, key: &Key) -> Option<Found> {
        let mut found = (self.key() == key.sha256()).then(|| self.into_found())?;
        // The replica that stored it may have lacked the rules of this one.
        found.tags.include(key.tags());
        Some(found)
    }

    /// Returns the result with an age of zero. The caller must compare the key.
    pub(crate) fn into_found(self) -> Found {
        let Self { fence, lifetimes, cost, fields: Fields { trace, tags, .. }, payload } = self;
        Found { fence, age: Duration::ZERO, lifetimes, cost, trace, tags, payload }
    }
}

/// Decodes the record that the flight with this `fence` stored for `key`. Returns `None` for any other record.
pub(crate) fn read(bytes: Bytes, key: &Key, fence: Fence) -> Option<Found> {
    decode(bytes)?.of(key).filter(|found| found.fence == fence)
}

/// Decodes a record. Copies its payload only if it is compressed. Returns `None` if this version cannot use it.
pub(crate) fn decode(bytes: Bytes) -> Option<DecodedRecord> {
    if is_expired(&bytes) { None } else { decode_even_expired(bytes) }
}

pub(crate) fn is_expired(bytes: &[u8]) -> bool {
    bytes.starts_with(EXPIRED)
}

/// Like [`decode`], for a caller that shortens the fresh time of an expired record.
pub(crate) fn decode_even_expired(mut bytes: Bytes) -> Option<DecodedRecord> {
    let mut rest = bytes.strip_prefix(MAGIC).or(bytes.strip_prefix(EXPIRED))?.strip_prefix(&[VERSION])?;
    let fence = Fence(number(&mut rest)?);
    let keep = Duration::from_millis(number(&mut rest)?);
    let fresh = Duration::from_millis(number(&mut rest)?);
    let stale = Duration::from_millis(number(&mut rest)?);
    let cost = Duration::from_micros(number(&mut rest)?);
    if number(&mut rest)? != checksum(&bytes) {
        return None;
    }
    let payload = HEADER.checked_add(length(&mut rest)?)?;
    if !(1..=MAX_FENCE).contains(&fence.0) || keep.max(fresh).max(stale) > MAX_ACCEPTED {
        return None;
    }
    let fields = parse_fields(bytes.get(HEADER..payload)?)?;
    bytes.advance(payload);
    let payload = if let Some(length) = fields.uncompressed { decompress(&bytes, length)? } else { bytes };
    Some(DecodedRecord { fence, lifetimes: Lifetimes { fresh, stale, keep }, cost, fields, payload })
}

/// The known fields of a record.
#[derive(Debug)]
struct Fields {
    /// The hash of the key.
    key: [u8; 32],
    /// The length of a compressed payload before its compression.
    uncompressed: Option<usize>,
    trace: Option<TraceId>,
    tags: Tags,
}

/// Returns the fields, or `None` if one of them makes the record unusable.
fn parse_fields(mut fields: &[u8]) -> Option<Fields> {
    let mut key = None;
    let mut uncompressed = None;
    let mut trace = None;
    let mut tags = Tags::default();
    let mut previous = 0;
    while let Some((&field, mut rest)) = fields.split_first() {
        let length = length(&mut rest)?;
        let value;
        (value, fields) = rest.split_at_checked(length)?;
        if field <= previous {
            return None;
        }
        previous = field;
        match field {
            KEY => key = Some(value.try_into().ok()?),
            UNCOMPRESSED => uncompressed = Some(u32::from_be_bytes(value.try_into().ok()?) as usize),
            TRACE => trace = value.try_into().ok().and_then(TraceId::from_bytes),
            TAGS => tags = parse_tags(value)?,
            PROVISIONAL => tags.set_provisional(),
            _ if field >= FIRST_OPTIONAL => {}
            _ => return None,
        }
    }
    Some(Fields { key: key?, uncompressed, trace, tags })
}

fn parse_tags(mut value: &[u8]) -> Option<Tags> {
    let last_purge = PurgeNumber(number(&mut value)?);
    let (tags, []) = value.as_chunks() else { return None };
    Some(Tags { tags: tags.iter().map(|tag| Tag(u64::from_be_bytes(*tag))).collect(), last_purge })
}

/// Reads a number of 64 bits.
pub(crate) fn number(rest: &mut &[u8]) -> Option<u64> {
    let (first, after) = rest.split_first_chunk()?;
    *rest = after;
    Some(u64::from_be_bytes(*first))
}

/// Reads a length of 32 bits.
fn length(rest: &mut &[u8]) -> Option<usize> {
    let (first, after) = rest.split_first_chunk()?;
    *rest = after;
    usize::try_from(u32::from_be_bytes(*first)).ok()
}

#[cfg(test)]
mod tests;
