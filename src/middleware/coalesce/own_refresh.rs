//! A hit that is stale or expires soon, and whose request runs the handler for the next response.

use std::time::Duration;

use tokio::time::Instant;

use super::submission::{LeaderAnswer, Submission};
use crate::{
    engine::TriggeredRefresh,
    middleware::{context::Context, response::stored::StoredResponse},
};

/// Runs the refresh that a request has triggered. Returns its response if that replaces the `cached` one.
///
/// Otherwise the request keeps its hit, whose `age` then includes the wait: it must not fare worse than the requests beside it.
pub(super) async fn refresh(
    context: &Context,
    triggered: TriggeredRefresh,
    submission: &mut Submission,
    cached: &StoredResponse,
    age: &mut Duration,
) -> Option<LeaderAnswer> {
    let is_own_variant = submission.request.selects(cached) == Some(true);
    if !is_own_variant || cached.freshness().is_always_validated {
        return None;
    }

    let started = Instant::now();
    let answer = match triggered.start(context.engine.budget()).await {
        Some(work) => work.until(&mut submission.own_answer.0).await,
        None => None,
    };
    *age += started.elapsed();

    answer.filter(|answer| {
        let LeaderAnswer::Response(Ok(own)) = answer else { return false };
        // An outcome of its own means `stale-if-error`, and a gRPC status in the head means that there is no message.
        !own.fresh.is_zero() && own.outcome.is_none() && !own.response.headers().contains_key("grpc-status")
    })
}
