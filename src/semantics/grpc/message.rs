//! gRPC messages on the wire: a compression flag, the length in four bytes, and that many bytes.

use std::fmt;

use http::{HeaderMap, header::CONTENT_TYPE};

use crate::semantics::headers::single_line;

/// The length of the flag and of the length field.
const PREFIX: usize = 5;

/// Returns whether the content type is `application/grpc`, with any message encoding, but not `application/grpc-web`.
pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    let Some(media_type) = single_line(headers, CONTENT_TYPE) else { return false };
    let suffix = media_type.as_bytes().strip_prefix(b"application/grpc");
    matches!(suffix, Some([] | [b'+' | b';', ..]))
}

/// Returns whether the content type is `application/grpc-web`, in any of its forms.
pub(crate) fn is_grpc_web(headers: &HeaderMap) -> bool {
    single_line(headers, CONTENT_TYPE).is_some_and(|line| line.as_bytes().starts_with(b"application/grpc-web"))
}

/// The first bytes of a body, which contain the length of its first message.
#[derive(Clone, Copy, Default)]
pub(crate) struct MessagePrefix {
    bytes: [u8; PREFIX],
    received: usize,
}

impl MessagePrefix {
    /// Adds the next bytes of the body.
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        let count = bytes.len().min(PREFIX - self.received);
        self.bytes[self.received..][..count].copy_from_slice(&bytes[..count]);
        self.received += count;
    }

    pub(crate) fn of<'a>(body: impl IntoIterator<Item = &'a [u8]>) -> Self {
        let mut prefix = Self::default();
        for bytes in body {
            prefix.push(bytes);
        }
        prefix
    }

    /// Returns the length of the message including its prefix, or `None` while the prefix is incomplete.
    pub(crate) fn message_length(&self) -> Option<u64> {
        let [_, length @ ..] = self.bytes;
        (self.received == PREFIX).then(|| PREFIX as u64 + u64::from(u32::from_be_bytes(length)))
    }
}

impl fmt::Debug for MessagePrefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.bytes[..self.received].fmt(f)
    }
}

/// Returns whether a body consists of exactly one message.
pub(crate) fn is_single_message(body: &[u8]) -> bool {
    // 0 and 1 mean "not compressed" and "compressed". gRPC-Web marks trailers with another flag.
    MessagePrefix::of([body]).message_length() == Some(body.len() as u64) && body[0] <= 1
}

/// Returns a single message without its prefix, or `None` if it is compressed.
pub(crate) fn uncompressed(message: &[u8]) -> Option<&[u8]> {
    message.get(PREFIX..).filter(|_| message[0] == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if gRPC-Web, or a type that begins alike, is taken for gRPC.
    #[test]
    fn content_type_is_grpc_with_any_message_encoding() {
        let of = |lines: &[&str]| is_grpc(&lines.iter().map(|line| (CONTENT_TYPE, line.parse().unwrap())).collect());
        for line in ["application/grpc", "application/grpc+proto", "application/grpc;charset=utf-8"] {
            assert!(of(&[line]), "{line}");
        }
        for line in ["", "application/json", "application/grpc-web", "application/grpc-web+proto", "application/grpcs"]
        {
            assert!(!of(&[line]), "{line}");
        }
        assert!(!of(&[]) && !of(&["application/grpc", "application/grpc"]));
    }

    #[test]
    fn prefix_contains_the_message_length_once_it_is_complete() {
        let length = |body: &[&[u8]]| MessagePrefix::of(body.iter().copied()).message_length();
        assert_eq!(length(&[&[0, 0, 0, 0]]), None);
        assert_eq!(length(&[&[0, 0, 0, 0, 0]]), Some(5));
        assert_eq!(length(&[&[], &[1, 0], &[0, 1, 2, 9], &[9]]), Some(5 + 258));
        assert_eq!(length(&[&[0, 255, 255, 255, 255]]), Some(5 + u64::from(u32::MAX)));
    }

    /// Fails if a body with a second message, a part of a message or an unknown flag is accepted.
    #[test]
    fn body_is_a_single_message_if_its_length_fits() {
        assert!(is_single_message(&[0, 0, 0, 0, 0]) && is_single_message(&[1, 0, 0, 0, 2, 7, 7]));
        for body in
            [&[][..], &[0, 0, 0, 0], &[0, 0, 0, 0, 1], &[0, 0, 0, 0, 0, 0], &[2, 0, 0, 0, 0], &[128, 0, 0, 0, 0]]
        {
            assert!(!is_single_message(body), "{body:?}");
        }
    }
}
