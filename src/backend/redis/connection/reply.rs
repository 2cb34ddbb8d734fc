//! Access to the parts of a reply.

use bytes::Bytes;
use redis::Value;

use crate::backend::redis::error::Failure;

/// Returns the number at `index` of an array, or the reply itself if it is a number.
pub(crate) fn number(reply: &Value, index: usize) -> Result<u64, Failure> {
    let value = match reply {
        Value::Array(values) => values.get(index).unwrap_or(reply),
        value => value,
    };
    match value {
        Value::Int(number) => u64::try_from(*number).map_err(|_| Failure::unexpected_reply(reply)),
        _ => Err(Failure::unexpected_reply(reply)),
    }
}

/// Returns the bytes of a string, or `None` for any other reply.
pub(crate) fn body(reply: Value) -> Option<Bytes> {
    match reply {
        Value::BulkString(bytes) => Some(Bytes::from(bytes)),
        _ => None,
    }
}

/// Moves the value at `index` out of an array. A missing one is nil.
pub(crate) fn take(reply: &mut Value, index: usize) -> Value {
    let Value::Array(values) = reply else { return Value::Nil };
    values.get_mut(index).map_or(Value::Nil, |value| std::mem::replace(value, Value::Nil))
}

/// Returns the bytes of the string at `index` of an array.
pub(crate) fn body_at(reply: Value, index: usize) -> Option<Bytes> {
    let Value::Array(values) = reply else { return None };
    body(values.into_iter().nth(index)?)
}
