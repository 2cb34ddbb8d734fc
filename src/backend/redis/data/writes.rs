//! The times of the last writes to a key, as `write.lua` stores them in its state.

use bytes::Bytes;

use crate::{
    backend::Found,
    protocol::{time::Instant, writes::Writes},
};

/// Reads the field. Returns `None` if it is missing or malformed.
pub(crate) fn writes_in(field: Option<Bytes>) -> Option<Writes> {
    let field = field?;
    let (times, []) = field.as_chunks() else { return None };
    Some(Writes::from_micros(<[[u8; 8]; 6]>::try_from(times).ok()?.map(u64::from_be_bytes)))
}

/// Shortens the fresh time of a record that a write has expired. `now` is the time of the server in microseconds.
pub(crate) fn expire(found: &mut Found, field: Option<Bytes>, now: u64) {
    let now = Instant::from_micros(now);
    // The time of a write can equal the greatest fence that it expires.
    let began = Instant::from_micros(found.fence.0 - 1);
    // If the state was evicted, the record may have expired as soon as it was stored.
    let expiry = writes_in(field).and_then(|writes| writes.expiry(began, now)).unwrap_or(Instant::ZERO);
    found.expire(expiry, now);
}
