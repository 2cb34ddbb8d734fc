//! Requests for a part of a stored response (RFC 9110 §14).

use std::{ops::Range, time::SystemTime};

use http::{
    HeaderMap, HeaderValue, Method,
    header::{IF_RANGE, LAST_MODIFIED, RANGE},
    request::Parts,
};

use super::{
    headers::{list_elements, parse_digits},
    validators::{EntityTag, is_last_modified_strong, single_value},
};

/// The answer to a request with a range, made from a complete 200 response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RangeResponse {
    /// The whole body with status 200. The request has no range, or an invalid one.
    Full,
    /// These bytes with status 206 and this `Content-Range`.
    Partial(Range<u64>, HeaderValue),
    /// No bytes, with status 416 and this `Content-Range`.
    NotSatisfiable(HeaderValue),
    /// The request has several ranges. Only the inner service combines them into one response.
    Multipart,
}

/// Selects the answer from a stored 200 response with a body of `length` bytes. The caller evaluates `If-None-Match`
/// and `If-Modified-Since` first (§13.2.2).
pub(crate) fn select_range(request: &Parts, stored: &HeaderMap, length: u64, now: SystemTime) -> RangeResponse {
    // "A server MUST ignore a Range header field received with a request method that is unrecognized or for which range
    // handling is not defined. For this specification, GET is the only method for which range handling is defined"
    // (§14.2).
    if request.method != Method::GET {
        return RangeResponse::Full;
    }
    match single_value(&request.headers, &RANGE).and_then(parse_ranges).as_deref() {
        None | Some([]) => RangeResponse::Full,
        Some(_) if !if_range_matches(&request.headers, stored, now) => RangeResponse::Full,
        Some([range]) => range.select(length),
        Some(_) => RangeResponse::Multipart,
    }
}

/// Returns whether a request has a `Range` that does not count bytes, such as `items=20-29` or `10-19`. APIs page with these.
pub(crate) fn has_other_unit(request: &HeaderMap) -> bool {
    request.get_all(RANGE).iter().any(|line| byte_ranges(line.as_bytes().trim_ascii_start()).is_none())
}

/// Returns the bytes that a request with exactly one range selects from a body of `length` bytes, whatever its `If-Range` is.
pub(crate) fn single_range(request: &HeaderMap, length: u64) -> Option<Range<u64>> {
    let [range] = parse_ranges(single_value(request, &RANGE)?)?[..] else { return None };
    match range.select(length) {
        RangeResponse::Partial(bytes, _) => Some(bytes),
        _ => None,
    }
}

/// `If-Range` (§13.1.5) prevents clients from combining parts of different versions.
pub(crate) fn if_range_matches(request: &HeaderMap, stored: &HeaderMap, now: SystemTime) -> bool {
    if !request.contains_key(IF_RANGE) {
        return true;
    }
    let Some(condition) = single_value(request, &IF_RANGE) else { return false };
    match (EntityTag::parse(condition), EntityTag::of(stored)) {
        // "If the entity-tag validator provided exactly matches the ETag field value for the selected representation
        // using the strong comparison function [..], the condition is true."
        (Some(tag), Some(stored)) => tag.strongly_equals(&stored),
        (Some(_), None) => false,
        // "If the HTTP-date validator provided is not a strong validator [..], the condition is false. If the HTTP-date
        // validator provided exactly matches the Last-Modified field value for the selected representation, the
        // condition is true."
        (None, _) => single_value(stored, &LAST_MODIFIED) == Some(condition) && is_last_modified_strong(stored, now),
    }
}

/// A range of bytes (§14.1.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RangeSpec {
    /// The first and the last byte.
    Between(u64, u64),
    /// The number of bytes at the end.
    Suffix(u64),
}

/// Returns the requested ranges, or `None` if the unit is unknown or any range is invalid.
fn parse_ranges(header: &[u8]) -> Option<Vec<RangeSpec>> {
    list_elements(byte_ranges(header)?).map(RangeSpec::parse).collect()
}

/// Returns what follows `bytes=`.
fn byte_ranges(header: &[u8]) -> Option<&[u8]> {
    const UNIT: &[u8] = b"bytes=";

    let (unit, ranges) = header.split_at_checked(UNIT.len())?;
    unit.eq_ignore_ascii_case(UNIT).then_some(ranges)
}

impl RangeSpec {
    fn parse(text: &[u8]) -> Option<Self> {
        let (first, last) = text.split_at(text.iter().position(|&byte| byte == b'-')?);
        match (first, &last[1..]) {
            (b"", count) => Some(Self::Suffix(parse_digits(count)?)),
            (first, b"") => Some(Self::Between(parse_digits(first)?, u64::MAX)),
            (first, last) => {
                let (first, last) = (parse_digits(first)?, parse_digits(last)?);
                if first <= last { Some(Self::Between(first, last)) } else { None }
            }
        }
    }

    fn select(self, length: u64) -> RangeResponse {
        let bytes = match self {
            // `Content-Range` cannot describe a part of an empty body, and a server may ignore any range.
            Self::Suffix(1..) if length == 0 => return RangeResponse::Full,
            Self::Suffix(count) => length.saturating_sub(count)..length,
            Self::Between(first, last) => first..last.saturating_add(1).min(length),
        };
        if bytes.is_empty() {
            return RangeResponse::NotSatisfiable(content_range(&format!("*/{length}")));
        }
        let content_range = content_range(&format!("{}-{}/{length}", bytes.start, bytes.end - 1));
        RangeResponse::Partial(bytes, content_range)
    }
}

fn content_range(range: &str) -> HeaderValue {
    HeaderValue::try_from(format!("bytes {range}")).expect("digits and signs are a valid header value")
}

#[cfg(test)]
mod tests {
    use http::Request;
    use proptest::prelude::*;

    use super::*;
    use crate::semantics::headers::headers_of;

    const MODIFIED: &str = "Sun, 06 Nov 1994 08:49:37 GMT";
    const DATED: &str = "Sun, 06 Nov 1994 09:00:00 GMT";

    type Lines<'a> = &'a [(&'a str, &'a str)];

    fn select(method: Method, lines: Lines<'_>, stored: Lines<'_>, length: u64) -> RangeResponse {
        let mut request = Request::new(()).into_parts().0;
        (request.method, request.headers) = (method, headers_of(lines));
        select_range(&request, &headers_of(stored), length, SystemTime::UNIX_EPOCH)
    }

    fn get(range: &str, length: u64) -> RangeResponse {
        select(Method::GET, &[("range", range)], &[], length)
    }

    fn partial(bytes: Range<u64>, range: &str) -> RangeResponse {
        RangeResponse::Partial(bytes, content_range(range))
    }

    /// Contains the examples of §14.1.2. Fails if an end is off by one or after the body, or if an invalid range
    /// counts.
    #[test]
    fn range_selects_bytes_of_the_body() {
        let not_satisfiable = RangeResponse::NotSatisfiable(content_range("*/10000"));
        let table = [
            ("bytes=0-499", partial(0..500, "0-499/10000")),
            ("bytes=500-999", partial(500..1000, "500-999/10000")),
            ("bytes=-500", partial(9500..10000, "9500-9999/10000")),
            ("bytes=9500-", partial(9500..10000, "9500-9999/10000")),
            ("bytes=0-0", partial(0..1, "0-0/10000")),
            ("bytes=0-", partial(0..10000, "0-9999/10000")),
            ("bytes=9999-", partial(9999..10000, "9999-9999/10000")),
            ("bytes=9999-10000", partial(9999..10000, "9999-9999/10000")),
            ("bytes=0-18446744073709551615", partial(0..10000, "0-9999/10000")),
            ("bytes=0-99999999999999999999999", partial(0..10000, "0-9999/10000")),
            ("bytes=-10001", partial(0..10000, "0-9999/10000")),
            ("BYTES=0-0", partial(0..1, "0-0/10000")),
            ("bytes=,0-0 ,", partial(0..1, "0-0/10000")),
            ("bytes=10000-", not_satisfiable.clone()),
            ("bytes=10000-10001", not_satisfiable.clone()),
            ("bytes=18446744073709551616-", not_satisfiable.clone()),
            ("bytes=-0", not_satisfiable),
            ("bytes=0-0,-1", RangeResponse::Multipart),
            ("bytes=500-600, 601-999", RangeResponse::Multipart),
            ("bytes=0-0,10000-", RangeResponse::Multipart),
            ("bytes=1-0", RangeResponse::Full),
            ("bytes=0-0,1-0", RangeResponse::Full),
            ("bytes=", RangeResponse::Full),
            ("bytes=,", RangeResponse::Full),
            ("bytes=-", RangeResponse::Full),
            ("bytes=--1", RangeResponse::Full),
            ("bytes=+1-2", RangeResponse::Full),
            ("bytes=1-2-3", RangeResponse::Full),
            ("bytes=a-b", RangeResponse::Full),
            ("bytes=0x1-2", RangeResponse::Full),
            ("bytes=0 -1", RangeResponse::Full),
            ("bytes 0-1", RangeResponse::Full),
            ("bytes", RangeResponse::Full),
            ("0-1", RangeResponse::Full),
            ("", RangeResponse::Full),
            ("seconds=0-1", RangeResponse::Full),
        ];
        for (line, expected) in table {
            assert_eq!(get(line, 10_000), expected, "{line}");
        }
    }

    #[test]
    fn range_of_an_empty_body_is_not_satisfiable() {
        assert_eq!(get("bytes=0-", 0), RangeResponse::NotSatisfiable(content_range("*/0")));
        assert_eq!(get("bytes=-0", 0), RangeResponse::NotSatisfiable(content_range("*/0")));
        assert_eq!(get("bytes=-1", 0), RangeResponse::Full);
    }

    /// Fails if HEAD is answered with a part, or if a repeated header counts.
    #[test]
    fn range_is_ignored_without_a_single_header_and_get() {
        assert_eq!(select(Method::GET, &[], &[], 9), RangeResponse::Full);
        assert_eq!(select(Method::HEAD, &[("range", "bytes=0-0")], &[], 9), RangeResponse::Full);
        assert_eq!(select(Method::GET, &[("range", "bytes=0-0"), ("range", "bytes=0-0")], &[], 9), RangeResponse::Full);
    }

    /// Fails with weak comparison, if another format of the same date matches, and if a weak date matches (§13.1.5).
    #[test]
    fn if_range_prevents_parts_of_another_version() {
        let tag = [("etag", "\"a\"")];
        let weak = [("etag", "W/\"a\"")];
        let dated = [("last-modified", MODIFIED), ("date", DATED)];
        let at_once = [("last-modified", MODIFIED), ("date", MODIFIED)];
        let table: [(&str, Lines<'_>, bool); 14] = [
            ("\"a\"", &tag, true),
            ("\"b\"", &tag, false),
            ("W/\"a\"", &tag, false),
            ("\"a\"", &weak, false),
            ("W/\"a\"", &weak, false),
            ("\"a\"", &[], false),
            ("\"a\", \"b\"", &tag, false),
            (MODIFIED, &dated, true),
            (DATED, &dated, false),
            ("Sunday, 06-Nov-94 08:49:37 GMT", &dated, false),
            (MODIFIED, &at_once, false),
            (MODIFIED, &dated[..1], false),
            (MODIFIED, &tag, false),
            ("", &[], false),
        ];
        for (condition, stored, expected) in table {
            let selected = select(Method::GET, &[("range", "bytes=0-0"), ("if-range", condition)], stored, 9);
            assert_eq!(selected == partial(0..1, "0-0/9"), expected, "{condition} {stored:?}");
            assert_eq!(selected == RangeResponse::Full, !expected, "{condition} {stored:?}");
        }
        let twice = [("range", "bytes=0-0"), ("if-range", "\"a\""), ("if-range", "\"a\"")];
        assert_eq!(select(Method::GET, &twice, &tag, 9), RangeResponse::Full);
        let stale = [("range", "bytes=9-"), ("if-range", "\"b\"")];
        assert_eq!(
            select(Method::GET, &stale, &tag, 9),
            RangeResponse::Full,
            "the condition is evaluated before the range"
        );
        assert_eq!(select(Method::GET, &[("if-range", "\"b\"")], &tag, 9), RangeResponse::Full);
    }

    proptest! {
        #[test]
        fn part_is_within_the_body(line in "(bytes=)?[-0-9,]{0,30}", length in prop_oneof![0..20_u64, Just(u64::MAX)]) {
            if let RangeResponse::Partial(bytes, range) = get(&line, length) {
                prop_assert!(bytes.start < bytes.end && bytes.end <= length);
                prop_assert_eq!(range, format!("bytes {}-{}/{length}", bytes.start, bytes.end - 1));
            }
        }
    }
}
