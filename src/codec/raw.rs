use bytes::Bytes;

use super::interface::{Codec, CodecError};

/// A zero-copy codec for raw bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Raw;

impl Codec<Bytes> for Raw {
    fn encode(&self, value: &Bytes) -> Result<Bytes, CodecError> {
        Ok(value.clone())
    }

    fn decode(&self, payload: Bytes) -> Result<Bytes, CodecError> {
        Ok(payload)
    }
}
