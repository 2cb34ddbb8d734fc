//! Responses that no other client may receive, whatever the configuration allows.

use http::{
    HeaderMap, HeaderName, StatusCode,
    header::{CACHE_CONTROL, CONTENT_TYPE, SET_COOKIE, TRANSFER_ENCODING, VARY},
};

use super::{
    cache_control::{ResponseDirectives, Scope},
    headers::{element_names, is_token},
    status::{is_for_one_client, is_understood},
    vary::Vary,
};

/// The reason why only the client that sent the request may receive a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ForOneClient {
    Status,
    CacheControl,
    SetCookie,
    Token,
    Vary,
    TransferEncoding,
    Endless,
}

impl ForOneClient {
    /// Returns the name of the reason in metrics.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Status => "status",
            Self::CacheControl => "cache_control",
            Self::SetCookie => "set_cookie",
            Self::Token => "token",
            Self::Vary => "vary",
            Self::TransferEncoding => "transfer_encoding",
            Self::Endless => "event_stream",
        }
    }

    /// Returns the header that contains the reason, if it is a header. `headers` are those of the response.
    pub(crate) fn header(self, headers: &HeaderMap) -> Option<&HeaderName> {
        match self {
            Self::Status => None,
            Self::CacheControl => Some(&CACHE_CONTROL),
            Self::SetCookie => Some(&SET_COOKIE),
            Self::Token => headers.keys().find(|name| is_token(name)),
            Self::Vary => Some(&VARY),
            Self::TransferEncoding => Some(&TRANSFER_ENCODING),
            Self::Endless => Some(&CONTENT_TYPE),
        }
    }
}

/// Returns whether only the client that sent the request may receive this response.
///
/// This is checked for new responses and for stored ones: another program may have written to the store.
pub(crate) fn must_not_share(status: StatusCode, headers: &HeaderMap, directives: &ResponseDirectives) -> bool {
    for_one_client(status, headers, directives).is_some()
}

/// Returns the reason why only the client that sent the request may receive this response, if there is one.
pub(crate) fn for_one_client(
    status: StatusCode,
    headers: &HeaderMap,
    directives: &ResponseDirectives,
) -> Option<ForOneClient> {
    Some(if is_for_one_client(status) {
        ForOneClient::Status
    } else if is_forbidden(status, directives) {
        ForOneClient::CacheControl
    } else if sets_cookie(headers, directives) {
        ForOneClient::SetCookie
    } else if gives_token(headers) {
        ForOneClient::Token
    } else if varies_on_everything(headers) {
        ForOneClient::Vary
    } else if has_connection_coding(headers) {
        ForOneClient::TransferEncoding
    } else if is_endless(headers) {
        ForOneClient::Endless
    } else {
        return None;
    })
}

/// Returns whether this is an event stream or a sequence of JSON values that the application may share while it runs.
///
/// Nearly all of them have `no-cache`, which is about later requests and does not prevent that.
pub(crate) fn is_shareable_stream(status: StatusCode, headers: &HeaderMap, directives: &ResponseDirectives) -> bool {
    status == StatusCode::OK
        && (is_endless(headers) || is_json_stream(headers))
        && matches!(for_one_client(status, headers, &directives.after_validation()), None | Some(ForOneClient::Endless))
}

/// RFC 9111 §5.2.2.
fn is_forbidden(status: StatusCode, directives: &ResponseDirectives) -> bool {
    // "a shared cache MUST NOT store the response" (§5.2.2.7)
    directives.private == Scope::WholeResponse
        // "the response MUST NOT be used to satisfy any other request without forwarding it for validation" (§5.2.2.4)
        || directives.no_cache == Scope::WholeResponse
        // "the cache SHOULD ignore the no-store directive if it understands and implements the status code's caching
        // requirements" (§5.2.2.3)
        || directives.no_store && !(directives.must_understand && is_understood(status))
}

/// A cookie usually identifies one client. A response may allow to share the rest of it, with `no-cache="set-cookie"`.
fn sets_cookie(headers: &HeaderMap, directives: &ResponseDirectives) -> bool {
    headers.contains_key(SET_COOKIE) && !directives.excluded_headers().any(|name| *name == SET_COOKIE)
}

/// Services without cookies give a new client its session, cart or CSRF token in a header.
fn gives_token(headers: &HeaderMap) -> bool {
    headers.keys().any(is_token)
}

/// "A stored response with a Vary header field value containing a member "*" always fails to match" (RFC 9111 §4.1).
fn varies_on_everything(headers: &HeaderMap) -> bool {
    headers.contains_key(VARY) && Vary::of(headers) == Vary::OnEverything
}

/// A shared copy does not contain `Transfer-Encoding`, so that its clients could not decode such a body.
fn has_connection_coding(headers: &HeaderMap) -> bool {
    headers.get_all(TRANSFER_ENCODING).iter().any(|line| !line.as_bytes().eq_ignore_ascii_case(b"chunked"))
}

/// These bodies are never complete, and cannot be repeated if their leader dies.
fn is_endless(headers: &HeaderMap) -> bool {
    has_type(headers, &["text/event-stream", "multipart/x-mixed-replace"])
}

/// Returns whether the body is a sequence of JSON values. Many of these are endless, such as logs and watches.
pub(crate) fn is_json_stream(headers: &HeaderMap) -> bool {
    let media_types = [
        "application/x-ndjson",
        "application/ndjson",
        "application/jsonl",
        "application/json-seq",
        "application/stream+json",
    ];
    has_type(headers, &media_types)
}

/// Returns whether the body consists of parts that a client uses as they arrive.
pub(crate) fn is_multipart(headers: &HeaderMap) -> bool {
    has_type(headers, &["multipart/mixed"])
}

/// Returns whether the client should receive the beginning of the body before its end is known.
pub(crate) fn is_stream(headers: &HeaderMap) -> bool {
    is_endless(headers) || is_json_stream(headers) || is_multipart(headers)
}

fn has_type(headers: &HeaderMap, media_types: &[&str]) -> bool {
    let mut declared = headers.get_all(CONTENT_TYPE).into_iter().flat_map(element_names);
    declared.any(|declared| media_types.iter().any(|media_type| declared.eq_ignore_ascii_case(media_type.as_bytes())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::semantics::headers::headers_of;

    fn is_refused(status: u16, lines: &[(&str, &str)]) -> bool {
        let headers = headers_of(lines);
        must_not_share(StatusCode::from_u16(status).unwrap(), &headers, &ResponseDirectives::of(&headers, &[]))
    }

    /// Fails if one of these headers does not prevent sharing, with any status.
    #[test]
    fn response_is_not_shared_if_one_header_forbids_it() {
        for line in [
            ("Cache-Control", "no-store"),
            ("Cache-Control", "public, NO-STORE"),
            ("Cache-Control", "private"),
            ("Cache-Control", "no-cache"),
            ("Cache-Control", "private=\"\""),
            ("Cache-Control", "no-cache=1;2, max-age=5"),
            ("Set-Cookie", "a=b"),
            ("SET-COOKIE", ""),
            ("Authorization", "Bearer x"),
            ("Cart-Token", "x"),
            ("X-CSRF-Token", "x"),
            ("X-Session-Id", "x"),
            ("Vary", "*"),
            ("Vary", "accept, *"),
            ("Vary", "no name"),
            ("Transfer-Encoding", "gzip, chunked"),
            ("Content-Type", "text/event-stream"),
            ("Content-Type", "Text/Event-Stream; charset=utf-8"),
            ("Content-Type", "multipart/x-mixed-replace; boundary=x"),
        ] {
            for status in [200, 302, 404, 400, 500] {
                assert!(is_refused(status, &[line]), "{status} {line:?}");
            }
        }
    }

    /// Fails if only the first line of a header is read.
    #[test]
    fn response_is_not_shared_if_a_later_line_forbids_it() {
        assert!(is_refused(200, &[("cache-control", "public"), ("cache-control", "private")]));
        assert!(is_refused(200, &[("vary", ""), ("vary", "*")]));
        assert!(is_refused(200, &[("transfer-encoding", "chunked"), ("transfer-encoding", "gzip")]));
    }

    #[test]
    fn response_is_not_shared_if_its_status_is_for_one_client() {
        for status in [100, 101, 206, 304, 401, 403, 407] {
            assert!(is_refused(status, &[("cache-control", "max-age=9")]), "{status}");
        }
    }

    /// Fails if `must-understand` lifts `no-store` for a status that this cache does not understand (RFC 9111
    /// §5.2.2.3).
    #[test]
    fn must_understand_lifts_no_store_for_understood_statuses_only() {
        let lines = [("cache-control", "no-store, must-understand")];
        assert!(!is_refused(200, &lines));
        assert!(is_refused(302, &lines));
    }

    #[test]
    fn response_is_shared_if_no_header_forbids_it() {
        for line in [
            ("vary", "accept"),
            ("content-encoding", "gzip"),
            ("transfer-encoding", "Chunked"),
            ("access-control-allow-origin", "https://a.test"),
            ("cache-control", "public"),
            ("cache-control", "private=\"x-user\""),
            ("content-type", "text/html"),
            ("etag", "\"a\""),
            ("x-next-page-token", "2"),
        ] {
            assert!(!is_refused(200, &[line]), "{line:?}");
        }
    }

    /// Fails if the cookie stays although `no-cache` does not name it, or if naming it does not help.
    #[test]
    fn set_cookie_prevents_sharing_unless_it_is_removed() {
        let cookie = ("set-cookie", "a=b");
        assert!(!is_refused(200, &[("cache-control", "no-cache=\"set-cookie\""), cookie]));
        assert!(is_refused(200, &[("cache-control", "private=\"x-user\""), cookie]));
    }
}
