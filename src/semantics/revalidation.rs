//! Stored responses that the inner service confirms with a 304 (RFC 9111 §3.2, §4.3.4).

use std::time::SystemTime;

use http::{
    HeaderMap, HeaderName,
    header::{AGE, CONTENT_ENCODING, ETAG, LAST_MODIFIED, SET_COOKIE},
};

use super::{
    headers::describes_request,
    partial::DESCRIBE_CONTENT,
    validators::{EntityTag, has_validator, is_last_modified_strong, single_value},
};

/// Returns whether a 304 with the headers `new` confirms the stored response (§4.3.4). If not, the request must be
/// repeated without conditions.
///
/// The RFC selects from a set of stored responses. Here the set contains one response, whose validators were sent. The
/// RFC accepts any matching validator. Here a different tag outweighs an equal date.
pub(crate) fn is_confirmed(stored: &HeaderMap, new: &HeaderMap, now: SystemTime) -> bool {
    let stored_tag = EntityTag::of(stored);
    let new_date = single_value(new, &LAST_MODIFIED);
    match EntityTag::of(new) {
        // "If the new response contains one or more strong validators [..]". The RFC compares them strongly. But nginx weakens
        // the tag when it compresses a body, Apache appends the coding, and a 304 has no body to compress.
        Some(tag) if tag.is_strong() => stored_tag.is_some_and(|stored_tag| {
            let coding = single_value(stored, &CONTENT_ENCODING);
            tag.weakly_equals(&stored_tag) || coding.is_some_and(|coding| stored_tag.is_compressed(&tag, coding))
        }),
        // "If the new response contains no strong validators but does contain one or more weak validators [..]"
        Some(tag) => {
            stored_tag.is_some_and(|stored| tag.weakly_equals(&stored))
                && (new_date.is_none() || has_same_date(stored, new, now))
        }
        None if new_date.is_some() => has_same_date(stored, new, now),
        // "If the new response does not include any form of validator [..] and that stored response also lacks a
        // validator". The second half is not required here: servers omit `Last-Modified` from a 304 (RFC 9110 §15.4.5),
        // and this 304 answers a condition about the stored response.
        None => !has_validator(new),
    }
}

/// A date that is strong in the 304 must also be strong in the stored response: otherwise "the cache MUST NOT use the
/// new response".
fn has_same_date(stored: &HeaderMap, new: &HeaderMap, now: SystemTime) -> bool {
    single_value(new, &LAST_MODIFIED) == single_value(stored, &LAST_MODIFIED)
        && (is_last_modified_strong(stored, now) || !is_last_modified_strong(new, now))
}

/// Returns the stored headers, updated with those of the 304 (§3.2). Neither may contain headers that are never stored
/// (§3.1).
pub(crate) fn updated_headers(stored: &HeaderMap, new: &HeaderMap) -> HeaderMap {
    // "The cache MUST add each header field in the provided response to the stored response, replacing field values
    // that are already present". The age of the response begins anew.
    let is_replaced = |name: &HeaderName| *name == AGE || new.contains_key(name) && !is_kept(name);
    let kept = stored.iter().filter(|(name, _)| !is_replaced(name));
    let added = new.iter().filter(|(name, _)| !is_kept(name));
    kept.chain(added).map(|(name, line)| (name.clone(), line.clone())).collect()
}

/// Returns whether the stored header is kept even if the 304 contains it: headers that describe the stored body, and
/// those for the client that sent the condition.
///
/// A server that compresses on the fly describes the uncompressed body in its 304. With that `Content-Encoding` clients could not
/// decode the stored one, and with that `ETag` they could combine its ranges with those of another.
fn is_kept(name: &HeaderName) -> bool {
    DESCRIBE_CONTENT.contains(name)
        || [CONTENT_ENCODING, ETAG, SET_COOKIE].contains(name)
        || matches!(name.as_str(), "digest" | "repr-digest")
        || describes_request(name.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::semantics::headers::headers_of;

    const MODIFIED: (&str, &str) = ("last-modified", "Sun, 06 Nov 1994 08:49:37 GMT");
    const CHANGED: (&str, &str) = ("last-modified", "Sun, 06 Nov 1994 08:49:36 GMT");
    const DATED: (&str, &str) = ("date", "Sun, 06 Nov 1994 09:00:00 GMT");
    const DATED_AT_ONCE: (&str, &str) = ("date", "Sun, 06 Nov 1994 08:49:37 GMT");
    const STRONG: (&str, &str) = ("etag", "\"a\"");
    const OTHER: (&str, &str) = ("etag", "\"b\"");
    const WEAK: (&str, &str) = ("etag", "W/\"a\"");
    const OTHER_WEAK: (&str, &str) = ("etag", "W/\"b\"");

    /// The rules of §4.3.4 in order.
    #[test]
    fn response_is_confirmed_if_the_validators_match() {
        type Lines<'a> = &'a [(&'a str, &'a str)];
        let table: [(Lines<'_>, Lines<'_>, bool); 31] = [
            (&[STRONG], &[STRONG], true),
            (&[STRONG], &[OTHER], false),
            (&[STRONG], &[WEAK], true),
            (&[STRONG], &[], false),
            (&[STRONG, MODIFIED, DATED], &[OTHER, MODIFIED, DATED], false),
            (&[STRONG, CHANGED, DATED], &[STRONG, MODIFIED, DATED], true),
            (&[STRONG, CHANGED, DATED], &[STRONG], true),
            // A strong date.
            (&[MODIFIED, DATED], &[MODIFIED, DATED], true),
            (&[MODIFIED, DATED], &[CHANGED, DATED], false),
            (&[MODIFIED, DATED], &[MODIFIED, DATED_AT_ONCE], false),
            (&[MODIFIED, DATED], &[STRONG], false),
            (&[MODIFIED, DATED], &[STRONG, MODIFIED, DATED], true),
            (&[WEAK, MODIFIED, DATED], &[WEAK, MODIFIED, DATED], true),
            (&[WEAK, MODIFIED, DATED], &[WEAK, CHANGED, DATED], false),
            (&[WEAK, MODIFIED, DATED], &[WEAK, MODIFIED, DATED_AT_ONCE], false),
            (&[WEAK, MODIFIED, DATED], &[OTHER_WEAK, MODIFIED, DATED], false),
            // Weak validators.
            (&[WEAK], &[WEAK], true),
            (&[WEAK], &[STRONG], true),
            (&[WEAK], &[OTHER_WEAK], false),
            (&[WEAK], &[], false),
            (&[WEAK, MODIFIED], &[WEAK, MODIFIED], true),
            (&[WEAK, MODIFIED], &[WEAK, CHANGED], false),
            (&[MODIFIED], &[MODIFIED], true),
            (&[MODIFIED, DATED_AT_ONCE], &[CHANGED], false),
            // None.
            (&[], &[], true),
            (&[DATED], &[DATED], true),
            (&[], &[STRONG], true),
            (&[DATED], &[MODIFIED], true),
            (&[], &[MODIFIED], true),
            (&[("etag", "a")], &[], false),
            (&[("etag", "a")], &[STRONG], false),
        ];
        for (new, stored, expected) in table {
            let confirmed = is_confirmed(&headers_of(stored), &headers_of(new), SystemTime::UNIX_EPOCH);
            assert_eq!(confirmed, expected, "{new:?} for {stored:?}");
        }
    }

    /// "The cache MUST add each header field in the provided response to the stored response, replacing field values
    /// that are already present". Fails if a stored line remains, if a second line is lost, or if an exception is
    /// replaced.
    #[test]
    fn headers_of_a_304_replace_stored_headers() {
        let stored = [
            ("date", "old"),
            ("x-a", "1"),
            ("x-a", "2"),
            ("x-b", "1"),
            ("age", "50"),
            ("content-length", "5"),
            ("content-type", "text/plain"),
            ("set-cookie", "kept=1"),
        ];
        let new = [
            ("date", "new"),
            ("x-a", "3"),
            ("x-c", "1"),
            ("x-c", "2"),
            ("content-length", "0"),
            ("content-range", "bytes 0-0/5"),
            ("content-type", "text/html"),
            ("content-encoding", "gzip"),
            ("set-cookie", "b=1"),
        ];
        let expected = [
            ("x-b", "1"),
            ("content-length", "5"),
            ("set-cookie", "kept=1"),
            ("date", "new"),
            ("x-a", "3"),
            ("x-c", "1"),
            ("x-c", "2"),
            ("content-type", "text/html"),
        ];
        assert_eq!(updated_headers(&headers_of(&stored), &headers_of(&new)), headers_of(&expected));
    }

    /// Fails if the stored age remains after the validation, or if the age of the 304 is lost.
    #[test]
    fn age_is_that_of_the_304() {
        let stored = headers_of(&[("age", "50")]);
        assert_eq!(updated_headers(&stored, &headers_of(&[])), headers_of(&[]));
        assert_eq!(updated_headers(&stored, &headers_of(&[("age", "7")])), headers_of(&[("age", "7")]));
    }
}
