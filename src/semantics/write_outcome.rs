//! What the response to a write says about its effect. A status that does not rule out a change counts as one.

use http::{HeaderMap, StatusCode};

use super::grpc::response::may_have_committed;

/// What a write has done, as far as its response shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteOutcome {
    Succeeded,
    /// It was turned away before it could change anything. Any client can cause that.
    Refused,
    /// It was only validated.
    DryRun,
    /// It has failed, but may have committed, or may still do so.
    Unknown,
}

impl WriteOutcome {
    pub(crate) fn of_response(status: StatusCode, headers: &HeaderMap) -> Self {
        let is_set = |name| headers.get(name).is_some_and(|line| line.as_bytes().eq_ignore_ascii_case(b"true"));
        match status.as_u16() {
            // Timeout middleware answers with a 408.
            408 | 500.. => Self::Unknown,
            // Precognition validates a form with a dry run of the write.
            _ if is_set("precognition-success") || status.is_client_error() && is_set("precognition") => Self::DryRun,
            // tower-http's compression replaces the status of a handler that has run by 406.
            406 => Self::Succeeded,
            ..200 | 400 | 401 | 403..=407 | 410..=417 | 419 | 421 | 422 | 426 | 428 | 429 | 431 | 451 => Self::Refused,
            // A declined payment is recorded and answers 402, and Inertia redirects with a 409.
            _ => Self::Succeeded,
        }
    }

    /// Returns `None` if these headers or trailers of a gRPC call have no status.
    pub(crate) fn of_call(fields: &HeaderMap) -> Option<Self> {
        Some(match fields.get("grpc-status")?.as_bytes() {
            _ if may_have_committed(fields) => Self::Unknown,
            b"3" | b"5" | b"7" | b"8" | b"11" | b"12" | b"16" => Self::Refused,
            _ => Self::Succeeded,
        })
    }
}
