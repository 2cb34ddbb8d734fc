//! Runs the handler for a request whose client has its answer already, and makes the response comparable.

use std::{sync::Arc, time::Duration};

use http::{HeaderMap, StatusCode, request::Parts};
use tokio::{
    sync::oneshot,
    time::{Instant, timeout},
};

use super::verifier::Verifier;
use crate::{
    engine::{RecentWrite, Start, WorkResult, unordered_hash, with_spare_permit},
    key::Key,
    middleware::{
        body::{frames::AnyBody, recorder::Recorded},
        coalesce::{
            leader::Candidate,
            submission::{LeaderAnswer, SubmittedRequest},
        },
        config::Config,
        context::Context,
        inner::InnerRequest,
        response::{comparison::Comparable, stored::StoredResponse},
    },
    semantics::freshness::Freshness,
};

/// The longest wait for a hit whose request body a repetition can use.
const BORROW_TIMEOUT: Duration = Duration::from_secs(5);

/// A request that can be sent again.
pub(super) enum Repeatable {
    Whole(Box<InnerRequest>),
    /// Its body has a type that the layer cannot make. A later hit of the key has an equal body, and no use for it.
    Head(Box<Parts>),
}

impl Repeatable {
    pub(super) fn of(request: &InnerRequest) -> Self {
        request.copy().map_or_else(|| Self::Head(Box::new(request.head.clone())), Self::Whole)
    }

    pub(super) async fn next(&mut self, verifier: &Verifier, key: &Key) -> Option<Box<InnerRequest>> {
        match self {
            Self::Whole(request) => request.copy(),
            Self::Head(head) => {
                let mut request = timeout(BORROW_TIMEOUT, verifier.borrow_request(key)).await.ok()?.ok()?;
                request.head = Parts::clone(head);
                Some(request)
            }
        }
    }
}

/// Returns the response as it would be shared, or `None` if the handler has failed or clients need all permits.
pub(super) async fn execute(
    context: &Arc<Context>,
    key: &Key,
    request: Box<InnerRequest>,
    recent_write: Option<RecentWrite>,
) -> Option<StoredResponse> {
    let candidate = Candidate {
        context: Arc::clone(context),
        key: key.clone(),
        has_credentials: context.config.identity.has_credentials(&request.head.headers),
        request: SubmittedRequest::new(request),
        part: None,
        is_check: true,
    };
    // Without the stored response, the leader sends no validators, which could hide a difference, and serves nothing instead of an error.
    let start = Start { recent_write, ..Start::without_flight() };
    let call = context.config.call(Instant::now());
    let context = Arc::clone(context);
    let (client, answer) = oneshot::channel();
    let work = async move { tokio::join!(biased; candidate.into_work(client)(start), read(&context, answer)) };

    let response = match with_spare_permit(&call, Box::pin(work)).await? {
        (WorkResult::Value { value, .. }, _) => Some(value),
        // The body of a 200 can show a failure.
        (WorkResult::Failed(_), own) => own.filter(|own| !own.status().is_success()),
        (_, own) => own,
    };
    response.filter(is_about_content)
}

/// Returns the response as checks compare it, which is without the order of JSON members.
pub(super) fn comparable<'a>(config: &Config, response: &'a StoredResponse) -> Comparable<'a> {
    config.comparable_copy(response).unordered(unordered_hash(response.body()))
}

/// Returns whether the status is 401 or 403, or gRPC's `PERMISSION_DENIED` or `UNAUTHENTICATED`.
pub(super) fn is_refusal(response: &StoredResponse) -> bool {
    let refuses = |fields: &HeaderMap| fields.get("grpc-status").is_some_and(|code| code == "7" || code == "16");
    matches!(response.status(), StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN)
        || refuses(response.headers())
        || response.trailers().is_some_and(refuses)
}

/// Reads the response in place of the client. One that is not stored, such as a 404, can be compared in no other way.
async fn read(context: &Context, answer: oneshot::Receiver<LeaderAnswer>) -> Option<StoredResponse> {
    let Ok(LeaderAnswer::Response(Ok(own))) = answer.await else { return None };
    let (head, body) = own.response.into_parts();
    let (_, Recorded::Complete((data, trailers))) = context.record_whole(AnyBody::new(body), None).await else {
        return None;
    };
    Some(StoredResponse::new(&head, Freshness::default(), &[], None, data, trailers))
}

/// Returns whether a response says something about the resource. A failure, a rate limit or a malformed request does not.
fn is_about_content(response: &StoredResponse) -> bool {
    // OK, NOT_FOUND, PERMISSION_DENIED and UNAUTHENTICATED.
    let has_failed = |fields: &HeaderMap| {
        fields.get("grpc-status").is_some_and(|code| !matches!(code.as_bytes(), b"0" | b"5" | b"7" | b"16"))
    };
    let is_denial = [StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN, StatusCode::NOT_FOUND, StatusCode::GONE];

    let status = response.status();
    (status.is_success() || status.is_redirection() || is_denial.contains(&status))
        && !has_failed(response.headers())
        && !response.trailers().is_some_and(has_failed)
}
