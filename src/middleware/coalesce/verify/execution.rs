//! Runs the handler for a request whose client has its answer already, and makes the response comparable.

use std::sync::Arc;

use http::{HeaderMap, StatusCode};
use tokio::sync::oneshot;

use crate::{
    group::{Start, WorkResult},
    key::Key,
    middleware::{
        body::{frames::AnyBody, recorder::Recorded},
        coalesce::{
            leader::Candidate,
            submission::{LeaderAnswer, SubmittedRequest},
        },
        context::Context,
        inner::InnerRequest,
        response::stored::StoredResponse,
    },
    semantics::freshness::Freshness,
};

/// Returns what a leader would store, and the response as it would be shared. The latter is `None` if the handler has failed.
pub(super) async fn execute(
    context: &Arc<Context>,
    key: &Key,
    request: Box<InnerRequest>,
    start: Start<StoredResponse>,
) -> (WorkResult<StoredResponse>, Option<StoredResponse>) {
    let candidate = Candidate {
        context: Arc::clone(context),
        key: key.clone(),
        has_credentials: context.config.identity.has_credentials(&request.head.headers),
        request: SubmittedRequest::new(request),
        part: None,
        is_check: true,
    };
    // Without the stored response, the leader sends no validators, which could hide a difference, and serves nothing instead of an error.
    let start = Start { previous: None, ..start };
    let (client, answer) = oneshot::channel();
    let work = async {
        match candidate.into_work(client)(start).await {
            // The body has expired or stalled. Reading on would keep the flight open, and with it the offer to other requests.
            WorkResult::Streamed => Err(()),
            result => Ok(result),
        }
    };
    let Ok((result, own)) = tokio::try_join!(biased; work, async { Ok(read(context, answer).await) }) else {
        return (WorkResult::Streamed, None);
    };

    let response = match &result {
        WorkResult::Value { value, .. } => Some(value.clone()),
        // The body of a 200 can show a failure.
        WorkResult::Failed(_) => own.filter(|own| !own.status().is_success()),
        _ => own,
    };
    (result, response.filter(is_about_content))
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
