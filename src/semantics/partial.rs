//! Responses that contain a part of a representation, and their combination (RFC 9110 §15.3.7, RFC 9111 §3.3, §3.4).

use std::{ops::Range, time::SystemTime};

use http::{
    HeaderMap, HeaderName, HeaderValue, StatusCode,
    header::{AGE, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE, ETAG, LAST_MODIFIED},
};

use super::{
    headers::parse_digits,
    validators::{EntityTag, is_last_modified_strong, single_value},
};

/// The bytes of a representation that a response contains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ContentRange {
    pub(crate) bytes: Range<u64>,
    /// The length of the whole representation.
    pub(crate) total: u64,
}

impl ContentRange {
    /// Returns the bytes in a 200 or 206, or `None` if its headers do not declare them, or contradict each other.
    ///
    /// It is also `None` for a compressed body, because many clients decode a part as if it were the whole.
    pub(crate) fn of(status: StatusCode, headers: &HeaderMap) -> Option<Self> {
        let length = single_value(headers, &CONTENT_LENGTH).and_then(parse_digits);
        let range = match status {
            StatusCode::OK if !headers.contains_key(CONTENT_RANGE) => Self { bytes: 0..length?, total: length? },
            StatusCode::PARTIAL_CONTENT => Self::parse(single_value(headers, &CONTENT_RANGE)?)?,
            _ => return None,
        };
        let is_consistent = !headers.contains_key(CONTENT_LENGTH) || length == Some(range.length());
        (is_consistent && !headers.contains_key(CONTENT_ENCODING)).then_some(range)
    }

    fn parse(line: &[u8]) -> Option<Self> {
        let (unit, range) = str::from_utf8(line).ok()?.split_once(' ')?;
        let (bytes, total) = range.split_once('/')?;
        let (first, last) = bytes.split_once('-')?;
        let number = |text: &str| parse_digits(text.as_bytes());
        let (first, last, total) = (number(first)?, number(last)?, number(total)?);
        // "A Content-Range field value is invalid if it contains a range-resp that has a last-pos value less than its first-pos value,
        // or a complete-length value less than or equal to its last-pos value" (RFC 9110 §14.4).
        let is_valid = unit.eq_ignore_ascii_case("bytes") && first <= last && last < total;
        is_valid.then(|| Self { bytes: first..last + 1, total })
    }

    pub(crate) fn length(&self) -> u64 {
        self.bytes.end - self.bytes.start
    }

    /// Returns the value of `Content-Range` in a response with these bytes.
    pub(crate) fn content_range(&self) -> HeaderValue {
        line(format!("bytes {}-{}/{}", self.bytes.start, self.bytes.end - 1, self.total))
    }

    /// Returns the value of `Range` in a request for these bytes.
    pub(crate) fn range(&self) -> HeaderValue {
        let Range { start, end } = self.bytes;
        line(if end == self.total { format!("bytes={start}-") } else { format!("bytes={start}-{}", end - 1) })
    }
}

fn line(text: String) -> HeaderValue {
    HeaderValue::try_from(text).expect("digits and signs are a valid header value")
}

/// Returns the value for `If-Range`. Ranges "can only be safely combined if they all have in common the same strong validator"
/// (RFC 9110 §15.3.7.3).
pub(crate) fn strong_validator(headers: &HeaderMap, now: SystemTime) -> Option<&HeaderValue> {
    // "A client MUST NOT generate an If-Range header field containing an HTTP-date unless the client has no entity tag for the
    // corresponding representation and the date is a strong validator" (§13.1.5).
    match headers.get(ETAG) {
        Some(tag) => EntityTag::of(headers)?.is_strong().then_some(tag),
        None if is_last_modified_strong(headers, now) => headers.get(LAST_MODIFIED),
        None => None,
    }
}

/// Returns whether a 206 belongs to the stored response whose validator was sent in `If-Range`. It may omit `Last-Modified`.
pub(crate) fn continues(stored: &HeaderMap, new: &HeaderMap) -> bool {
    let has_same_date = new.get(LAST_MODIFIED).is_none_or(|date| stored.get(LAST_MODIFIED) == Some(date));
    stored.get(ETAG) == new.get(ETAG) && (stored.contains_key(ETAG) || has_same_date)
}

/// Adds the headers of an older part that a newer one lacks. A cache "MUST update the stored response header fields using the header
/// fields provided in the new response" (RFC 9111 §3.4).
pub(crate) fn inherit(new: &mut HeaderMap, old: &HeaderMap) {
    for name in old.keys() {
        if *name != AGE && !DESCRIBE_CONTENT.contains(name) && !new.contains_key(name) {
            new.extend(old.get_all(name).iter().map(|line| (name.clone(), line.clone())));
        }
    }
}

/// The headers about the bytes in one message, in contrast to the whole representation.
pub(crate) static DESCRIBE_CONTENT: [HeaderName; 4] =
    [CONTENT_LENGTH, CONTENT_RANGE, HeaderName::from_static("content-digest"), HeaderName::from_static("content-md5")];

/// Chooses up to `limit` parts that contain the start and the end of `wanted`. Returns their indexes, and the missing bytes between them.
pub(crate) fn cover(parts: &[Range<u64>], wanted: Range<u64>, limit: usize) -> (Vec<usize>, Range<u64>) {
    let (mut chosen, mut missing) = (Vec::new(), wanted);
    let containing = |byte| parts.iter().enumerate().filter(move |(_, part)| part.contains(&byte));
    while !missing.is_empty() && chosen.len() < limit {
        if let Some((index, part)) = containing(missing.start).max_by_key(|(_, part)| part.end) {
            missing.start = part.end.min(missing.end);
            chosen.push(index);
        } else if let Some((index, part)) = containing(missing.end - 1).min_by_key(|(_, part)| part.start) {
            missing.end = part.start;
            chosen.push(index);
        } else {
            break;
        }
    }
    (chosen, missing)
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::{super::headers::headers_of, *};

    #[test]
    fn content_range_is_valid_and_consistent() {
        let of = |lines: &[_]| ContentRange::of(StatusCode::PARTIAL_CONTENT, &headers_of(lines));
        let valid = ("content-range", "bytes 4-9/10");
        assert_eq!(of(&[valid, ("content-length", "6")]), Some(ContentRange { bytes: 4..10, total: 10 }));
        for other in [("content-length", "5"), ("content-encoding", "gzip"), valid] {
            assert_eq!(of(&[valid, other]), None, "{other:?}");
        }
        let huge = "bytes 0-99999999999999999999/99999999999999999999";
        for invalid in ["bytes 4-10/10", "bytes 5-4/10", "bytes 4-9/*", "bytes */10", "items 4-9/10", "", huge] {
            assert_eq!(of(&[("content-range", invalid)]), None, "{invalid}");
        }
        assert_eq!(ContentRange::of(StatusCode::OK, &headers_of(&[valid, ("content-length", "6")])), None);
    }

    proptest! {
        #[test]
        fn each_wanted_byte_is_chosen_or_missing(parts in vec((0..20_u64, 1..8_u64), 0..8), start in 0..20_u64, length in 1..20_u64) {
            let parts: Vec<_> = parts.into_iter().map(|(start, length)| start..start + length).collect();
            let mut wanted = start..start + length;
            let (chosen, missing) = cover(&parts, wanted.clone(), 8);
            for byte in wanted.clone() {
                prop_assert_ne!(missing.contains(&byte), chosen.iter().any(|&index| parts[index].contains(&byte)));
            }
            prop_assert_eq!(missing.is_empty(), wanted.all(|byte| parts.iter().any(|part| part.contains(&byte))));
        }
    }
}
