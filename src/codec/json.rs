use std::io;

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::ser::{CompactFormatter, Formatter, Serializer};

use super::{
    interface::{Codec, CodecError},
    losses::Losses,
};

/// A codec that stores values as JSON. This is the default codec of a [`Group`](crate::Group).
///
/// Finite floats round-trip exactly. JSON writes NaN, infinities, `Some(None)` and `Some(())` as `null`, which would decode to a
/// different value, so a value that contains any of them fails to encode. So does a map with tuples or structs as keys.
/// [`Postcard`](super::Postcard) supports all of these.
///
/// The codec cannot detect what a type's serde attributes discard: a `#[serde(skip)]` field comes back as its default, and an
/// untagged enum as the first variant that matches. [The module](crate::codec) compares the codecs.
///
/// To keep floats exact, the `json` feature enables `float_roundtrip` in `serde_json`. Cargo unifies features, so your
/// whole program then parses JSON floats exactly, and more slowly.
#[derive(Clone, Copy, Debug, Default)]
pub struct Json;

impl<T: Serialize + DeserializeOwned> Codec<T> for Json {
    fn encode(&self, value: &T) -> Result<Bytes, CodecError> {
        let mut json = Vec::with_capacity(128);
        let mut has_null = false;
        value.serialize(&mut Serializer::with_formatter(&mut json, ExactFormatter { has_null: &mut has_null }))?;

        // Every loss is written as `null`, so other values need no second pass.
        if has_null {
            check_nulls(value, &json)?;
        }
        Ok(json.into())
    }

    fn decode(&self, payload: Bytes) -> Result<T, CodecError> {
        Ok(serde_json::from_slice(&payload)?)
    }
}

/// Returns an error if a `null` in `json` stands for a part of `value` that would not come back.
fn check_nulls<T: Serialize + DeserializeOwned>(value: &T, json: &[u8]) -> Result<(), CodecError> {
    let losses = |value: &T| Losses::of(value, true).map(|losses| Losses { omitted_fields: 0, ..losses });
    let found = losses(value)?;
    let part = match found {
        Losses { nans: 1.., .. } => "NaN",
        Losses { infinities: 1.., .. } => "an infinite float",
        Losses { nested_nulls: 1.., .. } => "`Some(None)`, `Some(())` or a similar value",
        _ => return Ok(()),
    };

    // With `deserialize_with`, a type can read `null` back as what it stood for.
    if serde_json::from_slice(json).is_ok_and(|decoded| losses(&decoded).is_ok_and(|kept| kept == found)) {
        return Ok(());
    }
    Err(format!("JSON cannot represent {part}, but `codec::Postcard` can").into())
}

/// Writes compact JSON, and notes whether it contains a `null`.
struct ExactFormatter<'a> {
    has_null: &'a mut bool,
}

impl Formatter for ExactFormatter<'_> {
    fn write_null<W: io::Write + ?Sized>(&mut self, writer: &mut W) -> io::Result<()> {
        *self.has_null = true;
        writer.write_all(b"null")
    }

    fn write_f32<W: io::Write + ?Sized>(&mut self, writer: &mut W, value: f32) -> io::Result<()> {
        // In a tagged enum or a flattened struct, serde reads an `f32` by way of `f64`. Rounded twice, the shortest digits of this
        // number give its neighbour.
        if value.abs() == 7.038_531e-26 {
            return CompactFormatter.write_f64(writer, value.into());
        }
        CompactFormatter.write_f32(writer, value)
    }
}
