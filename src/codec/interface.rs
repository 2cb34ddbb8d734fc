use std::error::Error;

use bytes::Bytes;

/// The error of a codec.
pub type CodecError = Box<dyn Error + Send + Sync>;

/// Encodes and decodes values.
///
/// A payload that does not decode is a miss, never an error for the caller. Change the
/// [version](crate::Group::version) of a group when the type or the codec changes.
///
/// A value that does not encode is returned to the callers that wait in this process, and is not stored. Both failures are
/// [counted and logged](crate::docs::group#values-and-codecs).
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot encode and decode `{T}`",
    note = "`Json` and `Postcard` need a type with `#[derive(Serialize, Deserialize)]`, and `Raw` needs `Bytes`"
)]
pub trait Codec<T>: Send + Sync + 'static {
    /// Returns the bytes of `value`, or an error if they would decode as another value.
    fn encode(&self, value: &T) -> Result<Bytes, CodecError>;

    /// Returns the value of these bytes. A codec that slices `payload` does not copy it.
    fn decode(&self, payload: Bytes) -> Result<T, CodecError>;
}
