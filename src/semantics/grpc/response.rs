//! Responses to unary gRPC calls, and the ones that other callers may receive.

use http::{HeaderMap, HeaderValue, StatusCode};
use percent_encoding::percent_decode;

use super::message::{is_grpc, is_single_message};
use crate::semantics::headers::{parse_digits, single_line};

/// Codes that depend on one call, its caller or the state of the server. They are never shared: CANCELLED, UNKNOWN,
/// DEADLINE_EXCEEDED, PERMISSION_DENIED, RESOURCE_EXHAUSTED, ABORTED, INTERNAL, UNAVAILABLE, DATA_LOSS,
/// UNAUTHENTICATED.
const NEVER_SHARED: [u32; 10] = [1, 2, 4, 7, 8, 10, 13, 14, 15, 16];

/// The highest code that the specification defines.
const MAX_CODE: u32 = 16;

/// The gRPC status codes whose responses are shared, as a set of bits. Default: OK only.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ShareableCodes(u32);

/// The class of a complete response to a unary call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResponseClass {
    /// One message and OK: all callers may receive it.
    Shareable,
    /// An error that all callers may receive for a short time.
    Negative,
    /// Only the caller that led may receive it. The next response may be shareable.
    NotShareable,
    /// The server refused this caller. The next responses will not be shareable either.
    ForOneClient,
    /// The call failed, and a waiting caller may retry it.
    Failed,
}

impl Default for ShareableCodes {
    fn default() -> Self {
        Self(1)
    }
}

impl ShareableCodes {
    /// Adds a code. Returns `false` if responses with this code are never shared.
    pub(crate) fn add(&mut self, code: u32) -> bool {
        let shareable = code <= MAX_CODE && !NEVER_SHARED.contains(&code);
        if shareable {
            self.0 |= 1 << code;
        }
        shareable
    }

    fn contains(self, code: u32) -> bool {
        code <= MAX_CODE && self.0 & 1 << code != 0
    }

    /// Returns the set for use in keys, so that replicas with different sets share no responses.
    pub(crate) fn to_bytes(self) -> [u8; 4] {
        self.0.to_be_bytes()
    }

    pub(crate) fn classify(
        self,
        status: StatusCode,
        headers: &HeaderMap,
        body: &[u8],
        trailers: Option<&HeaderMap>,
    ) -> ResponseClass {
        if status != StatusCode::OK || !is_grpc(headers) {
            return ResponseClass::Failed;
        }
        let Some(code) = grpc_status(headers, body, trailers) else { return ResponseClass::Failed };
        match code {
            0 if is_single_message(body) => ResponseClass::Shareable,
            // OK needs a message, and an error has none.
            0 => ResponseClass::NotShareable,
            _ if !body.is_empty() => ResponseClass::NotShareable,
            7 | 16 => ResponseClass::ForOneClient,
            code if code > MAX_CODE || NEVER_SHARED.contains(&code) => ResponseClass::Failed,
            code if self.contains(code) => ResponseClass::Negative,
            _ => ResponseClass::NotShareable,
        }
    }
}

/// Returns whether headers or trailers report a failure of the server, which corresponds to a 5xx: `UNKNOWN`, `DEADLINE_EXCEEDED`,
/// `INTERNAL`, `UNAVAILABLE` or `DATA_LOSS`.
pub(crate) fn is_server_failure(fields: &HeaderMap) -> bool {
    single_line(fields, "grpc-status")
        .is_some_and(|code| matches!(code.as_bytes(), b"2" | b"4" | b"13" | b"14" | b"15"))
}

/// Returns whether a write may have committed although its headers or trailers report a failure.
///
/// tonic reports its timeouts as `CANCELLED`. A reply that is too large to send, or for a gateway to receive, has the code of a rate limit
/// or of a bad argument, so only the message tells them apart. An oversized request has the same message, and counts too.
pub(crate) fn may_have_committed(fields: &HeaderMap) -> bool {
    const TOO_LARGE: [&str; 6] = [
        // tonic
        "message length too large",
        "Cannot return body with more than",
        "exceeded while decompressing",
        // Go, the C core, Node.js and Java
        "larger than max",
        "a size larger than",
        "message exceeds maximum size",
    ];

    match single_line(fields, "grpc-status").map(HeaderValue::as_bytes) {
        Some(b"1") => true,
        Some(b"8" | b"11") => single_line(fields, "grpc-message").is_some_and(|message| {
            let message = percent_decode(message.as_bytes()).decode_utf8_lossy();
            TOO_LARGE.iter().any(|words| message.contains(words))
        }),
        _ => is_server_failure(fields),
    }
}

/// Returns the status code of a response, or `None` if it is missing or ambiguous.
fn grpc_status(headers: &HeaderMap, body: &[u8], trailers: Option<&HeaderMap>) -> Option<u32> {
    let fields = match trailers {
        // "Trailers-Only": the headers contain the status, and nothing follows them.
        None if body.is_empty() => headers,
        // Some clients read the status in the headers even if a body follows.
        Some(trailers) if !headers.contains_key("grpc-status") => trailers,
        _ => return None,
    };
    let code = single_line(fields, "grpc-status")?.as_bytes();
    if code.len() <= 9 { parse_digits(code)?.try_into().ok() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::semantics::headers::headers_of;

    const MESSAGE: [u8; 7] = [0, 0, 0, 0, 2, 7, 7];
    const OK: StatusCode = StatusCode::OK;

    fn headers() -> HeaderMap {
        headers_of(&[("content-type", "application/grpc+proto")])
    }

    fn class_of(code: &str, body: &[u8], codes: ShareableCodes) -> ResponseClass {
        codes.classify(OK, &headers(), body, Some(&headers_of(&[("grpc-status", code)])))
    }

    /// Fails if a code that depends on one call is shared, or if a configured one is not.
    #[test]
    fn response_class_depends_on_the_code() {
        let mut all = ShareableCodes::default();
        for code in 0..40 {
            assert_eq!(all.add(code), [0, 3, 5, 6, 9, 11, 12].contains(&code), "{code}");
        }
        assert_eq!(class_of("0", &MESSAGE, ShareableCodes::default()), ResponseClass::Shareable);
        for code in ["3", "5", "6", "9", "11", "12"] {
            assert_eq!(class_of(code, &[], ShareableCodes::default()), ResponseClass::NotShareable, "{code}");
            assert_eq!(class_of(code, &[], all), ResponseClass::Negative, "{code}");
            assert_eq!(class_of(code, &MESSAGE, all), ResponseClass::NotShareable, "{code}");
        }
        for (codes, class) in [
            (
                &["1", "2", "4", "8", "10", "13", "14", "15", "17", "31", "32", "33", "999999999"][..],
                ResponseClass::Failed,
            ),
            (&["7", "16"], ResponseClass::ForOneClient),
            (&["", "+0", "-1", "0x0", "0000000000", "9999999999", "4294967296"], ResponseClass::Failed),
        ] {
            for code in codes {
                assert_eq!(class_of(code, &[], all), class, "{code}");
            }
        }
    }

    /// Fails if a response that broke off, or is no gRPC response, looks complete.
    #[test]
    fn incomplete_response_is_not_shared() {
        let (headers, trailers, codes) = (headers(), headers_of(&[("grpc-status", "0")]), ShareableCodes::default());
        assert_eq!(codes.classify(OK, &headers, &MESSAGE, Some(&trailers)), ResponseClass::Shareable);
        assert_eq!(codes.classify(OK, &headers, &MESSAGE, None), ResponseClass::Failed);
        assert_eq!(codes.classify(OK, &headers, &MESSAGE, Some(&HeaderMap::new())), ResponseClass::Failed);
        assert_eq!(codes.classify(OK, &headers, &MESSAGE[..6], Some(&trailers)), ResponseClass::NotShareable);
        assert_eq!(codes.classify(OK, &headers, &MESSAGE.repeat(2), Some(&trailers)), ResponseClass::NotShareable);
        assert_eq!(codes.classify(OK, &headers, &[], Some(&trailers)), ResponseClass::NotShareable);
        let not_found = StatusCode::NOT_FOUND;
        assert_eq!(codes.classify(not_found, &headers, &MESSAGE, Some(&trailers)), ResponseClass::Failed);
        let page = headers_of(&[("content-type", "text/html")]);
        assert_eq!(codes.classify(OK, &page, &MESSAGE, Some(&trailers)), ResponseClass::Failed);
        let twice = headers_of(&[("grpc-status", "0"), ("grpc-status", "5")]);
        assert_eq!(codes.classify(OK, &headers, &MESSAGE, Some(&twice)), ResponseClass::Failed);
    }

    /// Fails if a shared response contains an error for clients that read the status in the headers.
    #[test]
    fn status_in_the_headers_prevents_sharing_if_a_body_follows() {
        let trailers = headers_of(&[("grpc-status", "0")]);
        for code in ["16", "0"] {
            let headers = headers_of(&[("content-type", "application/grpc"), ("grpc-status", code)]);
            let class = ShareableCodes::default().classify(OK, &headers, &MESSAGE, Some(&trailers));
            assert_eq!(class, ResponseClass::Failed);
        }
    }

    /// Fails if the status of a response without trailers is ignored, or is read although a body follows.
    #[test]
    fn status_in_the_headers_counts_without_a_body() {
        let headers = headers_of(&[("content-type", "application/grpc"), ("grpc-status", "0")]);
        let mut codes = ShareableCodes::default();
        assert_eq!(codes.classify(OK, &headers, &MESSAGE, None), ResponseClass::Failed);
        let headers = headers_of(&[("content-type", "application/grpc"), ("grpc-status", "5")]);
        assert_eq!(codes.classify(OK, &headers, &[], None), ResponseClass::NotShareable);
        assert!(codes.add(5));
        assert_eq!(codes.classify(OK, &headers, &[], None), ResponseClass::Negative);
    }
}
