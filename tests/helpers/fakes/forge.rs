//! Records and messages that are made by hand, as an attacker or another version could send them.

use tower_singleflight::{Digest, Key, group::GroupKey};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// Returns a message in the format of the scripts.
pub fn message(kind: u8, key: Digest, number: u64, record: &[u8]) -> Vec<u8> {
    [&[kind][..], &key.0, &number.to_be_bytes(), record].concat()
}

/// Returns a record in the format of this version. `times` are the total, fresh and stale time in milliseconds.
pub fn record(of: &Key, fence: u64, times: [u64; 3], payload: &[u8]) -> Vec<u8> {
    with_fields(&[key(of)], fence, times, payload)
}

/// Returns a record with these fields, and without tags, so that it is never purged.
pub fn with_fields(fields: &[Vec<u8>], fence: u64, [total, fresh, stale]: [u64; 3], payload: &[u8]) -> Vec<u8> {
    let (before, after) = fields.split_at(fields.iter().position(|field| field[0] > 129).unwrap_or(fields.len()));
    let fields = [&before.concat()[..], &field(129, &(1_u64 << 52).to_be_bytes()), &after.concat()].concat();
    let numbers = [fence, total, fresh, stale, 0].map(u64::to_be_bytes).concat();
    let length = u32::try_from(fields.len()).unwrap().to_be_bytes();
    let rest = [&length, &fields[..], payload].concat();
    let checksum = xxh3_64_with_seed(&rest, xxh3_64(&numbers[16..]));
    [b"sfr\x01", &numbers[..], &checksum.to_be_bytes(), &rest].concat()
}

/// Returns the field that contains the hash of a record's key.
pub fn key(of: &Key) -> Vec<u8> {
    field(1, of.sha256())
}

/// Returns a field of a record.
pub fn field(number: u8, value: &[u8]) -> Vec<u8> {
    [&[number][..], &u32::try_from(value.len()).unwrap().to_be_bytes(), value].concat()
}

/// Returns the payload of a record of this key.
pub fn payload<'a>(bytes: &'a [u8], of: &Key) -> &'a [u8] {
    &bytes[record(of, 0, [0; 3], b"").len()..]
}

/// Returns the complete key for the key of a call, in a group with the name `test`.
pub fn group_key(key: impl AsRef<[u8]>) -> Key {
    key.as_ref().add_to(Key::builder("group").part("test").part(1_u32.to_be_bytes())).finish()
}

/// Returns the name of a key's data in Redis: its record (kind `r`) or its state (kind `s`).
pub fn name(application: &str, key: &Key, kind: &str) -> String {
    let variant = if key.is_variant() { key.digest().to_string() } else { String::new() };
    format!("sf2:{application}:{{{}}}{variant}:{kind}", key.primary_digest())
}

/// The number of keys that stay in Redis for each application: the head of its purges, and their list.
pub const PERMANENT_KEYS: usize = 2;
