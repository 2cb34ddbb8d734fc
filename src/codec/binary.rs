use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use super::{
    interface::{Codec, CodecError},
    losses::Losses,
};

/// The first byte of each value. Postcard would read almost any bytes as some value, and JSON would read postcard's 55 as 7. No UTF-8
/// text contains this byte, so each codec refuses the values of the other.
const MARKER: u8 = 0xFF;

/// A lossless codec that uses the binary format of [postcard](https://docs.rs/postcard).
///
/// Unlike JSON, it can represent NaN, infinities, nested `Option`s, and maps with keys of any type.
///
/// ```
/// use std::collections::HashMap;
/// use tower_singleflight::{Group, backend::Memory, codec::Postcard};
///
/// let distances: Group<HashMap<(u32, u32), f64>> = Group::with_codec(Memory::new(), "distances", Postcard);
/// ```
///
/// The format is not self-describing, so **change the [version](crate::Group::version) whenever the type changes**, even if you
/// only reorder its fields. Otherwise old bytes may decode to a wrong value. For the same reason, it does not support
/// `serde_json::Value` or the serde attributes `untagged`, `tag`, `flatten` and `skip_serializing_if`. A `#[serde(skip)]` field
/// comes back as its default.
#[derive(Clone, Copy, Debug, Default)]
pub struct Postcard;

impl<T: Serialize + DeserializeOwned> Codec<T> for Postcard {
    fn encode(&self, value: &T) -> Result<Bytes, CodecError> {
        // The bytes of the next field would be read in its place.
        if Losses::of(value, false)?.omitted_fields > 0 {
            return Err("postcard cannot omit a field: remove `skip_serializing_if` from the type".into());
        }
        let mut payload = vec![MARKER];
        postcard::to_extend(value, &mut payload)
            .map_err(|error| format!("postcard cannot encode the value: {error:?}"))?;
        Ok(payload.into())
    }

    fn decode(&self, payload: Bytes) -> Result<T, CodecError> {
        let bytes = payload.strip_prefix(&[MARKER]).ok_or("the value was stored by another codec than `Postcard`")?;
        Ok(postcard::from_bytes_exact(bytes)
            .map_err(|error| format!("the stored value has another type: {error:?}"))?)
    }
}
