//! Conditional requests that a stored response can answer with a 304 (RFC 9110 §13, RFC 9111 §4.3.2).

use std::time::SystemTime;

use http::{
    HeaderMap, Method, StatusCode,
    header::{
        CACHE_CONTROL, CONTENT_LOCATION, DATE, ETAG, EXPIRES, IF_MODIFIED_SINCE, IF_NONE_MATCH, LAST_MODIFIED, VARY,
    },
    request::Parts,
};

use super::{
    downstream::declares_lifetime,
    validators::{EntityTag, date_header, single_value},
};

/// Returns whether the client already has the stored response, so that a 304 answers its request.
///
/// "The If-Match and If-Unmodified-Since conditional header fields are not applicable to a cache" (RFC 9111 §4.3.2):
/// requests with those headers must not reach this function.
pub(crate) fn is_not_modified(request: &Parts, status: StatusCode, stored: &HeaderMap, now: SystemTime) -> bool {
    // "A server MUST ignore all received preconditions if its response to the same request without those conditions
    // [..] would have been a status code other than a 2xx (Successful) or 412" (§13.2.1). Other methods have no 304
    // (§13.1.2).
    if !status.is_success() || !matches!(request.method, Method::GET | Method::HEAD) {
        return false;
    }
    // "A recipient MUST ignore If-Modified-Since if the request contains an If-None-Match header field" (§13.1.3).
    if request.headers.contains_key(IF_NONE_MATCH) {
        has_matching_tag(&request.headers, stored)
    } else {
        is_unmodified_since(&request.headers, stored, now)
    }
}

/// `If-None-Match` (§13.1.2). An invalid list matches nothing: at worst, the client receives a body again.
fn has_matching_tag(request: &HeaderMap, stored: &HeaderMap) -> bool {
    if single_value(request, &IF_NONE_MATCH) == Some(b"*") {
        return true;
    }
    let lines = request.get_all(IF_NONE_MATCH).iter().map(|line| EntityTag::parse_list(line.as_bytes()));
    let (Some(tags), Some(stored)) = (lines.collect::<Option<Vec<_>>>(), EntityTag::of(stored)) else { return false };
    // "A recipient MUST use the weak comparison function when comparing entity tags for If-None-Match."
    tags.iter().flatten().any(|tag| tag.weakly_equals(&stored))
}

/// `If-Modified-Since` (§13.1.3). An invalid or repeated date matches nothing.
fn is_unmodified_since(request: &HeaderMap, stored: &HeaderMap, now: SystemTime) -> bool {
    // "[If] the Last-Modified header field is not present in a stored response, a cache SHOULD use the stored
    // response's Date field value" (RFC 9111 §4.3.2).
    let modified = date_header(stored, &LAST_MODIFIED, now).or_else(|| date_header(stored, &DATE, now));
    modified.zip(date_header(request, &IF_MODIFIED_SINCE, now)).is_some_and(|(modified, since)| modified <= since)
}

/// Returns the headers of a 304 in place of the stored response (§15.4.5).
pub(crate) fn not_modified_headers(stored: &HeaderMap) -> HeaderMap {
    // "The server generating a 304 response MUST generate any of the following header fields that would have been sent
    // in a 200 (OK) response to the same request". Other headers, such as `Set-Cookie`, are omitted.
    let required = [CACHE_CONTROL, CONTENT_LOCATION, DATE, ETAG, EXPIRES, VARY];
    // "Last-Modified might be useful if the response does not have an ETag field"
    let validator = if stored.contains_key(ETAG) { None } else { Some(LAST_MODIFIED) };
    // A CDN that obeys a header of its own would otherwise renew its copy with an earlier lifetime.
    let lifetimes = stored.keys().filter(|name| declares_lifetime(name) && !required.contains(name));
    let mut headers = HeaderMap::new();
    for name in required.iter().chain(&validator).chain(lifetimes) {
        for line in stored.get_all(name) {
            headers.append(name.clone(), line.clone());
        }
    }
    headers
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;
    use crate::semantics::headers::headers_of;

    const EARLIER: &str = "Sun, 06 Nov 1994 08:49:36 GMT";
    const MODIFIED: &str = "Sun, 06 Nov 1994 08:49:37 GMT";
    const LATER: &str = "Sun, 06 Nov 1994 08:49:38 GMT";

    type Lines<'a> = &'a [(&'a str, &'a str)];

    fn request(method: Method, lines: Lines<'_>, status: u16, stored: Lines<'_>) -> bool {
        let mut request = Request::new(()).into_parts().0;
        (request.method, request.headers) = (method, headers_of(lines));
        is_not_modified(&request, StatusCode::from_u16(status).unwrap(), &headers_of(stored), SystemTime::UNIX_EPOCH)
    }

    fn get(lines: Lines<'_>, stored: Lines<'_>) -> bool {
        request(Method::GET, lines, 200, stored)
    }

    /// Fails with strong comparison, if commas within quotes separate tags, and if only the first line or tag is read.
    #[test]
    fn if_none_match_matches_the_stored_tag() {
        let table: [(Lines<'_>, &str, bool); 16] = [
            (&[("if-none-match", "\"a\"")], "\"a\"", true),
            (&[("if-none-match", "W/\"a\"")], "\"a\"", true),
            (&[("if-none-match", "\"a\"")], "W/\"a\"", true),
            (&[("if-none-match", "W/\"a\"")], "W/\"a\"", true),
            (&[("if-none-match", "\"b\"")], "\"a\"", false),
            (&[("if-none-match", "\"b\", \"a\"")], "\"a\"", true),
            (&[("if-none-match", "\"b\""), ("if-none-match", "\"a\"")], "\"a\"", true),
            (&[("if-none-match", "\"a,b\"")], "\"a,b\"", true),
            (&[("if-none-match", "\"a,b\"")], "\"a\"", false),
            (&[("if-none-match", "\"A\"")], "\"a\"", false),
            (&[("if-none-match", "*")], "\"a\"", true),
            (&[("if-none-match", "*, \"a\"")], "\"a\"", false),
            (&[("if-none-match", "a")], "\"a\"", false),
            (&[("if-none-match", "a, \"a\"")], "\"a\"", false),
            (&[("if-none-match", "a"), ("if-none-match", "\"a\"")], "\"a\"", false),
            (&[("if-none-match", "\"a\"")], "a", false),
        ];
        for (lines, tag, expected) in table {
            assert_eq!(get(lines, &[("etag", tag)]), expected, "{lines:?} {tag}");
        }
        assert!(get(&[("if-none-match", "*")], &[]), "`*` matches every stored response");
        assert!(!get(&[("if-none-match", "\"a\"")], &[]));
        assert!(
            !get(&[("if-none-match", "\"a\"")], &[("etag", "\"a\""), ("etag", "\"a\"")]),
            "a repeated tag is invalid"
        );
    }

    /// Fails if equal dates count as modified, if `Date` is preferred or ignored, or if an invalid date counts.
    #[test]
    fn if_modified_since_matches_the_stored_date() {
        let table: [(&str, Lines<'_>, bool); 10] = [
            (EARLIER, &[("last-modified", MODIFIED)], false),
            (MODIFIED, &[("last-modified", MODIFIED)], true),
            (LATER, &[("last-modified", MODIFIED)], true),
            ("Sunday, 06-Nov-94 08:49:37 GMT", &[("last-modified", MODIFIED)], true),
            (MODIFIED, &[("last-modified", MODIFIED), ("date", LATER)], true),
            (MODIFIED, &[("date", LATER)], false),
            (LATER, &[("date", LATER)], true),
            (LATER, &[], false),
            ("tomorrow", &[("last-modified", MODIFIED)], false),
            ("Sun, 06 Nov 1994 08:49:38 UTC", &[("last-modified", MODIFIED)], false),
        ];
        for (since, stored, expected) in table {
            assert_eq!(get(&[("if-modified-since", since)], stored), expected, "{since} {stored:?}");
        }
        let twice = [("if-modified-since", LATER), ("if-modified-since", LATER)];
        assert!(!get(&twice, &[("last-modified", MODIFIED)]), "a repeated date is invalid");
    }

    /// "A recipient MUST ignore If-Modified-Since if the request contains an If-None-Match header field" (§13.1.3).
    #[test]
    fn if_modified_since_is_ignored_next_to_if_none_match() {
        let stored = [("etag", "\"a\""), ("last-modified", MODIFIED)];
        assert!(!get(&[("if-none-match", "\"b\""), ("if-modified-since", LATER)], &stored));
        assert!(!get(&[("if-none-match", "b"), ("if-modified-since", LATER)], &stored));
        assert!(get(&[("if-none-match", "\"a\""), ("if-modified-since", EARLIER)], &stored));
    }

    /// Fails if a condition counts for other methods or statuses (§13.2.1).
    #[test]
    fn condition_counts_for_successful_reads_only() {
        let condition = [("if-none-match", "*")];
        for (method, status, expected) in [
            (Method::GET, 200, true),
            (Method::HEAD, 200, true),
            (Method::GET, 204, true),
            (Method::POST, 200, false),
            (Method::GET, 301, false),
            (Method::GET, 404, false),
            (Method::GET, 500, false),
        ] {
            assert_eq!(request(method.clone(), &condition, status, &[]), expected, "{method} {status}");
        }
        assert!(!get(&[], &[("etag", "\"a\""), ("last-modified", MODIFIED)]));
    }

    /// Fails if a required header or its second line is missing, or if any other header is present.
    #[test]
    fn not_modified_headers_are_the_required_ones() {
        let required = [
            ("cache-control", "max-age=5"),
            ("cache-control", "public"),
            ("content-location", "/a"),
            ("date", LATER),
            ("etag", "\"a\""),
            ("expires", LATER),
            ("vary", "accept"),
        ];
        let others = [
            ("set-cookie", "a=b"),
            ("content-length", "5"),
            ("content-type", "text/html"),
            ("content-encoding", "gzip"),
            ("last-modified", MODIFIED),
        ];
        assert_eq!(not_modified_headers(&headers_of(&[&required[..], &others].concat())), headers_of(&required));
        assert_eq!(not_modified_headers(&headers_of(&others)), headers_of(&others[4..]));
    }
}
