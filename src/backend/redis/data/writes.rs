//! The times of the last writes to a key, as `write_keys.lua` stores them in its state.

use bytes::Bytes;
use redis::Value;

use crate::{
    backend::Fence,
    protocol::{
        records::Effect,
        time::{Instant, Store},
        writes::{Expiry, History, WriteKind, Writes},
    },
};

fn times_in(field: &[u8]) -> impl Iterator<Item = Instant<Store>> {
    field.as_chunks().0.iter().map(|time| Instant::from_micros(u64::from_be_bytes(*time)))
}

/// Reads the field `t`. Returns `None` if it is missing or malformed.
pub(crate) fn writes_in(field: Option<Bytes>) -> Option<Writes> {
    let field = field.filter(|field| field.len() == 48)?;
    let mut writes = Writes::default();
    for (kind, at) in WriteKind::ALL.into_iter().zip(times_in(&field)) {
        writes.note(kind, at);
    }
    Some(writes)
}

/// Reads the expiries in the fields `t`, `e3` and `e4`.
fn history_in(fields: &[Value]) -> History {
    let [last, expired, unknown] = [0, 1, 2].map(|index| match fields.get(index) {
        Some(Value::BulkString(field)) => times_in(field).collect(),
        _ => Vec::new(),
    });

    let mut history = History::default();
    for (kind, spans) in WriteKind::EXPIRING.into_iter().zip([expired, unknown]) {
        for &[first, last] in spans.as_chunks().0 {
            history.note(kind, first, last);
        }
    }
    // A stored state may have no spans, but only the last expiry and the starts of the last two series.
    if let [_, _, expired, _, series, earlier] = last[..] {
        for (kind, at) in [(WriteKind::Expired, expired), (WriteKind::Unknown, earlier), (WriteKind::Unknown, series)] {
            history.note(kind, at, at);
        }
    }
    history
}

/// Returns the expiry of the record with this fence, given the fields `t`, `e3` and `e4`. `now` is the time of the server in microseconds.
pub(crate) fn expiry_in(fields: &[Value], fence: Fence, now: u64) -> Effect {
    let now = Instant::from_micros(now);
    // The time of a write can equal the greatest fence that it expires.
    let began = Instant::from_micros(fence.0 - 1);
    // If the state was evicted, the record may have expired as soon as it was stored.
    let expiry = history_in(fields).expiry(began, now).unwrap_or(Expiry { at: Instant::ZERO, keeps_stale: true });
    Effect::Expired(expiry, now)
}
