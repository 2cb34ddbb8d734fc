//! The errors that the layer sends itself, as problem details (RFC 9457).

use bytes::Bytes;
use http::{
    HeaderValue, Response, StatusCode,
    header::{CACHE_CONTROL, CONTENT_TYPE, LINK, LOCATION, RETRY_AFTER},
    response::Parts,
};
use http_body::Body;

use super::record::encode;
use crate::middleware::body::{reply_body::ReplyBody, response_body::ResponseBody};

/// The IETF draft asks for a link to documentation in each error.
static DOCUMENTATION: HeaderValue = HeaderValue::from_static(
    "<https://docs.rs/tower-singleflight/latest/tower_singleflight/middleware/idempotency/index.html>; rel=\"describedby\"; type=\"text/html\"",
);

/// A reason for which a request receives neither a new nor a stored response. Its texts need no escaping in JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Problem {
    /// The end of `type`, and the label `reason` in metrics.
    pub(super) name: &'static str,
    status: StatusCode,
    title: &'static str,
    detail: &'static str,
}

impl Problem {
    pub(super) const MISSING_KEY: Self = Self {
        name: "missing-key",
        status: StatusCode::BAD_REQUEST,
        title: "Idempotency-Key is missing",
        detail: "Send a unique value, such as a UUID, in the Idempotency-Key header, and the same value with each retry.",
    };
    pub(super) const MALFORMED_KEY: Self = Self {
        name: "malformed-key",
        status: StatusCode::BAD_REQUEST,
        title: "Idempotency-Key is malformed",
        detail: "Send one Idempotency-Key header with 1 to 255 printable ASCII characters, quoted or bare.",
    };
    pub(super) const MISSING_SCOPE: Self = Self {
        name: "missing-scope",
        status: StatusCode::BAD_REQUEST,
        title: "Idempotency-Key has no owner",
        detail: "The request identifies no user or tenant to whom its key could belong. Authenticate it.",
    };
    pub(super) const INCOMPLETE_BODY: Self = Self {
        name: "incomplete-body",
        status: StatusCode::BAD_REQUEST,
        title: "The request body is incomplete",
        detail: "The body broke off or stalled, and the request was not processed. Retry it with the same key.",
    };
    pub(super) const BODY_TOO_LARGE: Self = Self {
        name: "body-too-large",
        status: StatusCode::PAYLOAD_TOO_LARGE,
        title: "The request body is too large",
        detail: "The request was not processed. Send a smaller body.",
    };
    pub(super) const KEY_REUSED: Self = Self {
        name: "key-reused",
        status: StatusCode::UNPROCESSABLE_ENTITY,
        title: "Idempotency-Key is already used",
        detail: "This key was used with another method, URI or body. Use a new key for a new request.",
    };
    pub(super) const IN_PROGRESS: Self = Self {
        name: "in-progress",
        status: StatusCode::CONFLICT,
        title: "A request with this Idempotency-Key is in progress",
        detail: "Retry with the same key to receive its response.",
    };
    pub(super) const UNAVAILABLE: Self = Self {
        name: "store-unavailable",
        status: StatusCode::SERVICE_UNAVAILABLE,
        title: "Idempotency-Key cannot be checked",
        detail: "This attempt was not processed, but an earlier one may have been. Retry with the same key.",
    };
    pub(super) const OUTCOME_UNKNOWN: Self = Self {
        name: "outcome-unknown",
        status: StatusCode::INTERNAL_SERVER_ERROR,
        title: "The outcome of the request is unknown",
        detail: "An earlier attempt has started, and its result is not known. Check whether it took effect before you use a new key.",
    };
    /// No 4xx, after which a client would assume that nothing has happened.
    const RESPONSE_TOO_LARGE: Self = Self {
        name: "response-too-large",
        status: StatusCode::INTERNAL_SERVER_ERROR,
        title: "The request was processed, but its response cannot be replayed",
        detail: "An earlier attempt has ended with a response that was too large to keep. Do not send it again with a new key.",
    };

    pub(super) fn into_response<B: Body<Data = Bytes>>(self) -> Response<ResponseBody<B>> {
        self.with_members("").map(|json| ResponseBody::reply(ReplyBody::complete(json.into(), None)))
    }

    /// Returns the record that is stored in place of a response whose body exceeds the limit.
    pub(super) fn record_of_large(original: &Parts) -> Bytes {
        let status = format!(r#","original_status":{}"#, original.status.as_u16());
        let (mut head, json) = Self::RESPONSE_TOO_LARGE.with_members(&status).into_parts();
        head.headers.extend(original.headers.get(LOCATION).map(|location| (LOCATION, location.clone())));
        encode(&head, json.as_bytes(), None)
    }

    fn with_members(self, members: &str) -> Response<String> {
        let Self { name, status, title, detail } = self;
        // stripe-node takes a body without `error` for a success, whatever the status is.
        let kind = if status.is_server_error() { "api_error" } else { "idempotency_error" };
        let error = format!(r#"{{"type":"{kind}","code":"{name}","message":"{title}. {detail}"}}"#);
        let json = format!(
            r#"{{"type":"urn:tower-singleflight:idempotency:{name}","title":"{title}","status":{},"detail":"{detail}","error":{error}{members}}}"#,
            status.as_u16()
        );

        let mut response = Response::new(json);
        *response.status_mut() = status;
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        headers.insert(LINK, DOCUMENTATION.clone());
        if self == Self::IN_PROGRESS || self == Self::UNAVAILABLE {
            headers.insert(RETRY_AFTER, HeaderValue::from_static("1"));
        }
        response
    }
}
