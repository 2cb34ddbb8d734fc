//! The packets between a sender and a mirror, and how a mirror puts a body together from them.
//!
//! ```text
//! checksum: u64, big-endian | header: postcard | payload
//! ```
//!
//! The checksum is XXH3 of the rest, seeded with the address of the recipient. So a packet that is damaged, or belongs to another stream,
//! counts as lost.

use bytes::Bytes;
use http::HeaderMap;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::{backend::transport::Address, middleware::response::stored::decode_trailers};

/// The most bytes of a packet beside its payload.
pub(super) const OVERHEAD: usize = 64;

/// What a packet means.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Header {
    /// A mirror asks for more.
    Want(Want),
    /// A mirror needs nothing more.
    Close,
    /// The payload is the body from this position on. Without one, this is a sign of life.
    Data { from: Address, position: u64 },
    /// The body has ended with this length. The payload is its trailers, if it has any.
    End { length: u64 },
    /// The rest of the body will not come.
    Broken,
    /// The body comes more slowly than its handler could deliver it.
    HeldUp,
}

/// The state of a mirror.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Want {
    pub(super) from: Address,
    /// It has the body up to this position.
    pub(super) received: u64,
    /// It has room for the body up to this position.
    pub(super) limit: u64,
    /// Nothing has arrived for a while. The sender must repeat the rest, or give a sign of life.
    pub(super) is_stalled: bool,
    /// One of its clients wants more, but it has no room because of a slower one.
    pub(super) is_held_up: bool,
}

pub(crate) fn encode(to: Address, header: Header, payload: &[Bytes]) -> Bytes {
    let mut packet = Vec::with_capacity(OVERHEAD + payload.iter().map(Bytes::len).sum::<usize>());
    packet.extend([0; 8]);
    postcard::to_extend(&header, &mut packet).expect("a header contains only numbers");
    payload.iter().for_each(|piece| packet.extend_from_slice(piece));

    let checksum = checksum(to, &packet[8..]);
    packet[..8].copy_from_slice(&checksum.to_be_bytes());
    packet.into()
}

/// Returns the header and the payload of a packet that has arrived `at` a port.
pub(crate) fn decode(at: Address, packet: &Bytes) -> Option<(Header, Bytes)> {
    let (expected, rest) = packet.split_first_chunk()?;
    if checksum(at, rest) != u64::from_be_bytes(*expected) {
        return None;
    }
    let (header, payload) = postcard::take_from_bytes(rest).ok()?;
    Some((header, packet.slice_ref(payload)))
}

fn checksum(recipient: Address, bytes: &[u8]) -> u64 {
    xxh3_64_with_seed(bytes, xxh3_64(&recipient.replica) ^ recipient.port)
}

/// Puts a body together from packets that may be lost, repeated or cut differently.
#[derive(Debug, Default)]
pub(crate) struct Assembly {
    /// The number of bytes so far.
    pub(crate) received: u64,
    /// The port of the sender, once it has answered.
    pub(super) sender: Option<Address>,
}

/// The next part of a body.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Piece {
    /// Empty for a sign of life.
    Data(Bytes),
    End(Option<HeaderMap>),
    Broken,
}

impl Assembly {
    /// Returns the part of a packet that continues the body. Returns `None` if it has none, or if something before it is missing.
    pub(crate) fn accept(&mut self, header: Header, payload: Bytes) -> Option<Piece> {
        match header {
            Header::Data { from, position } => {
                self.sender = Some(from);
                let known = usize::try_from(self.received.checked_sub(position)?).ok()?;
                if known > 0 && known >= payload.len() {
                    return None;
                }
                self.received += (payload.len() - known) as u64;
                Some(Piece::Data(payload.slice(known..)))
            }
            Header::End { length } if length > self.received => None,
            Header::End { length } if length == self.received && payload.is_empty() => Some(Piece::End(None)),
            Header::End { length } if length == self.received => {
                Some(decode_trailers(&payload).map_or(Piece::Broken, |trailers| Piece::End(Some(trailers))))
            }
            Header::End { .. } | Header::Broken => Some(Piece::Broken),
            Header::Want(_) | Header::Close | Header::HeldUp => None,
        }
    }
}
