use std::error::Error;

use bytes::Bytes;

/// The error of a codec.
pub type CodecError = Box<dyn Error + Send + Sync>;

/// Serializes and deserializes the values of a [`Group`](crate::Group).
///
/// A payload that fails to decode is treated as a cache miss, never as an error for the caller. Change the group's
/// [version](crate::Group::version) whenever the type or the codec changes.
///
/// The result of a [job](crate::Group::run_strict) is the exception: it is kept, and the call is refused. A new version would run the
/// job again.
///
/// A value that fails to encode is returned to the callers waiting in this process, but is not cached. Both kinds of failure are
/// [counted](crate::docs::observability#metrics) and logged, and the warning may quote part of the value.
///
/// Each kind is logged at most once a minute per group. If encoding keeps failing for a busy key, its callers stop
/// waiting for each other and run their own work.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot encode and decode `{T}`",
    note = "`Json` and `Postcard` need a type with `#[derive(Serialize, Deserialize)]`, and `Raw` needs `Bytes`"
)]
pub trait Codec<T>: Send + Sync + 'static {
    /// Encodes `value`. Returns an error if the bytes would decode to a different value.
    fn encode(&self, value: &T) -> Result<Bytes, CodecError>;

    /// Decodes a value. A codec can slice `payload` without copying it.
    fn decode(&self, payload: Bytes) -> Result<T, CodecError>;
}
