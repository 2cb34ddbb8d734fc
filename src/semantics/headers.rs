//! Header fields: lists, numbers, and the fields that belong to one exchange.
//!
//! A search in a list finds a name in any case, on any line, and even within quotes. It can find too much, which is
//! safe: callers only use it to restrict sharing. [`cache_control`](super::cache_control) also reads directives that
//! allow it, and therefore follows the grammar.

use std::collections::BTreeSet;

use http::{
    HeaderMap, HeaderName, HeaderValue,
    header::{AsHeaderName, CONNECTION, CONTENT_LENGTH, PROXY_AUTHORIZATION, TRANSFER_ENCODING},
};

/// Returns whether a list contains `name`, with or without an argument or parameters.
pub(crate) fn list_contains(headers: &HeaderMap, header: impl AsHeaderName, name: &str) -> bool {
    headers.get_all(header).iter().any(|line| line_contains(line, name))
}

/// Like [`list_contains`], for one line.
pub(crate) fn line_contains(line: &HeaderValue, name: &str) -> bool {
    // Most lines are short.
    line.len() >= name.len() && element_names(line).any(|element| element.eq_ignore_ascii_case(name.as_bytes()))
}

/// Returns the elements of one line of a list, without their arguments, parameters and quotes.
pub(crate) fn element_names(line: &HeaderValue) -> impl Iterator<Item = &[u8]> {
    list_elements(line.as_bytes()).map(|element| {
        let end = element.iter().position(|byte| matches!(byte, b'=' | b';')).unwrap_or(element.len());
        without_quotes(&element[..end])
    })
}

/// Returns the elements of one line of a list. "A recipient MUST parse and ignore a reasonable number of empty list
/// elements" (RFC 9110 §5.6.1.2).
pub(crate) fn list_elements(line: &[u8]) -> impl Iterator<Item = &[u8]> {
    line.split(|&byte| byte == b',').map(<[u8]>::trim_ascii).filter(|element| !element.is_empty())
}

fn without_quotes(mut bytes: &[u8]) -> &[u8] {
    while let [b' ' | b'\t' | b'"', rest @ ..] | [rest @ .., b' ' | b'\t' | b'"'] = bytes {
        bytes = rest;
    }
    bytes
}

/// Returns the value of a header that has exactly one line.
pub(crate) fn single_line(headers: &HeaderMap, header: impl AsHeaderName) -> Option<&HeaderValue> {
    let mut lines = headers.get_all(header).iter();
    let line = lines.next()?;
    if lines.next().is_none() { Some(line) } else { None }
}

/// Parses a number that consists of digits only. A number that is too large becomes [`u64::MAX`].
pub(crate) fn parse_digits(text: &[u8]) -> Option<u64> {
    if text.is_empty() || !text.iter().all(u8::is_ascii_digit) {
        return None;
    }
    Some(text.iter().fold(0, |number: u64, digit| number.saturating_mul(10).saturating_add(u64::from(digit - b'0'))))
}

/// Parses the name of a header that is passed to `setting`. Panics if it is not valid.
#[track_caller]
pub(crate) fn header_name(setting: &str, name: &str) -> HeaderName {
    match HeaderName::try_from(name) {
        Ok(name) => name,
        Err(_) => panic!("`{setting}`: {name:?} is not a valid header name"),
    }
}

/// Returns a test of whether one of these headers belongs to one connection, one request or one client. Copies of a response for
/// other clients must not contain it.
pub(crate) fn must_not_copy(headers: &HeaderMap) -> impl Fn(&HeaderName) -> bool {
    let is_of_connection = is_of_connection(headers);
    // "Header fields that are specific to the proxy that a cache uses when forwarding a request MUST NOT be stored"
    // (RFC 9111 §3.1).
    move |name| is_of_connection(name) || is_of_exchange(name) || name.as_str().starts_with("proxy-")
}

/// "The Connection header field and fields whose names are listed in it are required [..] to be removed before
/// forwarding the message" (RFC 9111 §3.1).
pub(crate) fn is_of_connection(headers: &HeaderMap) -> impl Fn(&HeaderName) -> bool {
    let listed: BTreeSet<_> =
        headers.get_all(CONNECTION).iter().flat_map(element_names).map(<[u8]>::to_ascii_lowercase).collect();
    move |name| {
        matches!(name.as_str(), "connection" | "keep-alive" | "te" | "transfer-encoding" | "upgrade")
            // "The Transfer-Encoding overrides the Content-Length" (RFC 9112 §6.3).
            || *name == CONTENT_LENGTH && headers.contains_key(TRANSFER_ENCODING)
            || listed.contains(name.as_str().as_bytes()) && !describes_content(name.as_str())
    }
}

/// Returns whether a copy without this header would have another meaning for later recipients. "A sender MUST NOT send a
/// connection option corresponding to a field that is intended for all recipients of the content. For example,
/// Cache-Control is never appropriate as a connection option" (RFC 9110 §7.6.1).
fn describes_content(name: &str) -> bool {
    let listed = ["cache-control", "date", "etag", "expires", "last-modified", "vary"];
    listed.contains(&name) || name.starts_with("content-")
}

/// RFC 9111 allows to store these headers, but they identify a request or a client.
fn is_of_exchange(name: &HeaderName) -> bool {
    matches!(name.as_str(), "authentication-info" | "set-cookie") || describes_request(name.as_str())
}

/// Returns whether a header or trailer of a response gives one client its session, cart or CSRF token.
///
/// Only known names count, because other tokens, such as that of the next page, may be for everyone.
pub(crate) fn is_token(name: &HeaderName) -> bool {
    const TOKENS: [&str; 20] = [
        "access",
        "antiforgery",
        "auth",
        "authentication",
        "authorization",
        "cart",
        "csrf",
        "guest",
        "jwt",
        "refresh",
        "requestverification",
        "security",
        "session",
        "spreeorder",
        "swcontext",
        "xcustomer",
        "xid",
        "xsrf",
        "xsubject",
        "xuser",
    ];

    // gRPC appends `-bin` to the names of binary metadata.
    let text = name.as_str();
    let text = text.strip_suffix("-bin").unwrap_or(text).as_bytes();
    // Each hit from Redis asks this for each of its headers, and the last letters rule out nearly all of them.
    let (text, endings): (_, &[&str]) = match text {
        [kind @ .., b't', b'o', b'k', b'e', b'n'] => (kind, &TOKENS),
        [.., b'i', b'o', b'n'] => (text, &["authorization", "woocommercesession", "xsession"]),
        [.., b'i', b'd'] => (text, &["sessionid"]),
        [.., b'e', b'y'] => (text, &["cartkey", "sessionkey"]),
        [.., b'r', b'f'] => (text, &["csrf", "xsrf"]),
        [.., b'w', b't'] => (text, &["jwt"]),
        [.., b'c', b'e'] => (text, &["storeapinonce", "wpnonce"]),
        _ => return false,
    };

    // Frameworks disagree about separators: `X-CSRF-Token`, `X-CSRFToken`, `x_csrf_token`.
    let letters = || text.iter().copied().rev().filter(u8::is_ascii_alphanumeric);
    // No copy contains `Proxy-Authorization`.
    *name != PROXY_AUTHORIZATION && endings.iter().any(|ending| letters().take(ending.len()).eq(ending.bytes().rev()))
}

/// Returns whether a header is a request id, a trace context, or the state of a client's rate limit. Vendors add their own
/// prefixes and suffixes, so most are recognized by their words.
pub(crate) fn describes_request(name: &str) -> bool {
    // Each hit from Redis asks this for each of its headers, and most of those are standard ones.
    if describes_content(name) {
        return false;
    }

    let mut previous: &[u8] = b"";
    let has_word = name.as_bytes().split(|byte| matches!(byte, b'-' | b'_')).any(|word| {
        matches!(
            (std::mem::replace(&mut previous, word), word),
            (b"correlation" | b"req" | b"request" | b"span" | b"trace" | b"transaction", b"id")
                | (b"rate", b"limit")
                | (b"cloud", b"trace")
                | (_, b"correlationid" | b"reqid" | b"requestid" | b"spanid" | b"traceid" | b"transactionid")
                | (_, b"b3" | b"datadog" | b"instana" | b"ratelimit")
                | (_, b"traceparent" | b"traceresponse" | b"tracestate")
        )
    });
    has_word
        || matches!(
            name,
            "baggage"
                | "cf-ray"
                | "grpc-trace-bin"
                | "request-context"
                | "sentry-trace"
                | "server-timing"
                | "x-amz-apigw-id"
                | "x-amz-cf-id"
                | "x-amz-id-2"
                | "x-azure-ref"
                | "x-ot-span-context"
                | "x-vercel-id"
        )
}

/// Builds the headers of a test.
#[cfg(test)]
pub(crate) fn headers_of(lines: &[(&str, &str)]) -> HeaderMap {
    let line = |(name, line): &(&str, &str)| -> (HeaderName, HeaderValue) {
        (name.parse().unwrap(), HeaderValue::from_bytes(line.as_bytes()).unwrap())
    };
    lines.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_contains_a_name_in_any_case_and_place() {
        for line in
            ["no-store", "No-Store", "max-age=0,no-store", "a ,\tNO-STORE ;x", "a=\"b, no-store\"", "no-store=1"]
        {
            assert!(line_contains(&HeaderValue::from_static(line), "no-store"), "{line}");
        }
        for line in ["", "no-stores", "x-no-store", "no store", "a=no-store", ",,"] {
            assert!(!line_contains(&HeaderValue::from_static(line), "no-store"), "{line}");
        }
    }

    #[test]
    fn line_contains_a_name_next_to_invalid_utf8() {
        assert!(line_contains(&HeaderValue::from_bytes(b"\xff, no-store").unwrap(), "no-store"));
    }

    #[test]
    fn list_contains_a_name_on_a_later_line() {
        assert!(list_contains(&headers_of(&[("vary", "accept"), ("vary", "*")]), http::header::VARY, "*"));
    }

    #[test]
    fn header_has_a_single_line_unless_it_is_repeated() {
        assert_eq!(single_line(&headers_of(&[]), "x"), None);
        assert_eq!(single_line(&headers_of(&[("x", "a")]), "x").unwrap(), "a");
        assert_eq!(single_line(&headers_of(&[("x", "a"), ("x", "a")]), "x"), None);
    }

    #[test]
    fn number_consists_of_digits_only() {
        for (text, number) in [("0", 0), ("007", 7), ("99999999999999999999", u64::MAX)] {
            assert_eq!(parse_digits(text.as_bytes()), Some(number), "{text}");
        }
        for text in ["", "+5", "-1", "1.5", "5 ", "0x5", "٥"] {
            assert_eq!(parse_digits(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    #[should_panic = "`vary_on`: \"x action\" is not a valid header name"]
    fn header_name_panics_if_it_is_invalid() {
        assert_eq!(header_name("vary_on", "X-Action"), "x-action");
        header_name("vary_on", "x action");
    }

    /// Fails if a header of one connection, one request or one client reaches another client.
    #[test]
    fn header_is_not_copied_if_it_belongs_to_one_exchange() {
        let headers = headers_of(&[("connection", "close, X-Hop")]);
        for name in [
            "authentication-info",
            "connection",
            "keep-alive",
            "proxy-authenticate",
            "proxy-anything",
            "server-timing",
            "set-cookie",
            "te",
            "traceparent",
            "traceresponse",
            "tracestate",
            "transfer-encoding",
            "upgrade",
            "x-amzn-trace-id",
            "x-cloud-trace-context",
            "x-correlation-id",
            "x-hop",
            "x-request-id",
            "x-trace-id",
        ] {
            assert!(must_not_copy(&headers)(&HeaderName::from_static(name)), "{name}");
        }
        for name in ["content-length", "date", "etag", "link", "trailer", "x-hops"] {
            assert!(!must_not_copy(&headers)(&HeaderName::from_static(name)), "{name}");
        }
    }

    /// Fails if a copy of a compressed response loses its encoding, or if later caches lose its directives.
    #[test]
    fn connection_does_not_remove_headers_about_the_content() {
        let names = "cache-control, content-encoding, content-type, vary, x-hop";
        let headers = headers_of(&[("connection", names)]);
        for (name, is_removed) in names.split(", ").zip([false, false, false, false, true]) {
            assert_eq!(must_not_copy(&headers)(&HeaderName::from_static(name)), is_removed, "{name}");
        }
    }

    #[test]
    fn transfer_encoding_overrides_content_length() {
        let headers = headers_of(&[("transfer-encoding", "chunked"), ("content-length", "3")]);
        assert!(must_not_copy(&headers)(&CONTENT_LENGTH));
    }
}
