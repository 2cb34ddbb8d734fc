//! The payload of an offer.
//!
//! ```text
//! version: u8 | address of the outlet, length of the body if it is known: postcard | the response without its body
//! ```

use bytes::Bytes;

use crate::{
    backend::transport::Address,
    codec::{Codec, CodecError},
    middleware::response::stored::{ResponseCodec, StoredResponse},
};

/// It also stands for the format of the packets. A replica that does not know it runs its own handler.
const VERSION: u8 = 1;

/// The head of a response whose body is available at an outlet.
pub(crate) struct StreamHead {
    pub(super) outlet: Address,
    pub(super) length: Option<u64>,
    pub(crate) response: StoredResponse,
}

impl StreamHead {
    pub(super) fn encode(&self) -> Result<Bytes, CodecError> {
        let mut payload = postcard::to_vec(&(VERSION, self.outlet, self.length))?;
        payload.extend_from_slice(&ResponseCodec.encode(&self.response)?);
        Ok(payload.into())
    }

    /// Refuses an event stream, unless this layer `shares_streams` too.
    pub(crate) fn decode(payload: &Bytes, shares_streams: bool) -> Option<Self> {
        let ((VERSION, outlet, length), response) = postcard::take_from_bytes(payload).ok()? else { return None };
        let response = ResponseCodec::decode_head(payload.slice_ref(response), shares_streams).ok()?;
        Some(Self { outlet, length, response })
    }
}
