//! Compression of payloads.
//!
//! The format is an [LZ4 block](https://github.com/lz4/lz4/blob/dev/doc/lz4_Block_format.md). `benches/peers/run codecs` compares it with
//! other ones. Zstandard makes JSON 30 % smaller than LZ4 does, but needs twice the time to decompress it, and a C compiler.

use std::ops::RangeInclusive;

use bytes::Bytes;

/// The lengths of payloads that are compressed.
///
/// The names and the state of a key need more memory than a shorter payload could save. The upper limit takes 2 ms, for which other tasks
/// on the thread wait. It also protects readers: without it, a client with access to Redis could write a small record that needs
/// gigabytes of memory.
const LENGTHS: RangeInclusive<usize> = 1024..=1024 * 1024;

/// Compresses a payload. Returns `None` if that saves less than an eighth, as with images and other compressed data.
///
/// No other test for such data is needed: LZ4 skips it twenty times as fast as text.
pub(crate) fn compress(payload: &[u8]) -> Option<Vec<u8>> {
    if !LENGTHS.contains(&payload.len()) {
        return None;
    }
    let compressed = lz4_flex::block::compress(payload);
    if compressed.len() <= payload.len() / 8 * 7 { Some(compressed) } else { None }
}

/// Decompresses a payload. Returns `None` if it is damaged, or has another length than this one.
pub(crate) fn decompress(compressed: &[u8], length: usize) -> Option<Bytes> {
    if !LENGTHS.contains(&length) {
        return None;
    }
    let payload = lz4_flex::block::decompress(compressed, length).ok()?;
    if payload.len() == length { Some(payload.into()) } else { None }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;

    fn text(length: usize) -> Vec<u8> {
        b"a response of an application, ".iter().copied().cycle().take(length).collect()
    }

    #[test]
    fn payload_is_compressed_between_the_limits() {
        let (shortest, longest) = (*LENGTHS.start(), *LENGTHS.end());
        for (length, is_compressed) in
            [(0, false), (shortest - 1, false), (shortest, true), (longest, true), (longest + 1, false)]
        {
            assert_eq!(compress(&text(length)).is_some(), is_compressed, "{length} bytes");
        }
    }

    /// Fails if images and archives are compressed again, with or without text before them.
    #[test]
    fn compressed_data_is_not_compressed_again() {
        let noise: Vec<u8> = (0..2500_u64).flat_map(|number| xxh3_64(&number.to_be_bytes()).to_be_bytes()).collect();
        assert_eq!(compress(&noise), None);
        let page = [text(2_000), noise].concat();
        assert_eq!(compress(&page), None);
    }

    /// Fails if a forged record makes a reader allocate gigabytes.
    #[test]
    fn length_that_does_not_match_the_data_is_refused() {
        let text = text(5_000);
        let compressed = compress(&text).unwrap();
        assert_eq!(decompress(&compressed, 5_000).unwrap(), text);
        for length in [0, 1, 4_999, 5_001, *LENGTHS.end(), usize::MAX] {
            assert_eq!(decompress(&compressed, length), None, "{length} bytes");
        }
        let bomb = lz4_flex::block::compress(&vec![0; LENGTHS.end() + 1]);
        assert_eq!(decompress(&bomb, LENGTHS.end() + 1), None);
    }

    proptest! {
        #[test]
        fn decompress_returns_the_payload(words: Vec<u8>, length in LENGTHS.start() * 2..100_000) {
            let payload: Vec<u8> = words.iter().chain(b" ").copied().cycle().take(length).collect();
            let compressed = compress(&payload).unwrap();
            prop_assert_eq!(decompress(&compressed, length).unwrap(), payload);
        }

        #[test]
        fn decompress_never_panics(bytes: Vec<u8>, length: usize) {
            let _ = decompress(&bytes, length);
            let _ = decompress(&bytes, length % LENGTHS.end());
        }
    }
}
