//! The miss of a warm-up. It takes the steps of any miss, but wants a stored response instead of an answer for a client.

use super::{
    detour,
    steps::{Miss, Next, Step},
};
use crate::{
    engine::{Answer, Read},
    middleware::{
        coalesce::{
            lookup::{Lookup, Standby},
            respond::refused,
            submission::LeaderAnswer,
        },
        inner::ReplyResult,
        outcome::{BypassReason, Outcome},
        warm_up::request::WarmUpRequest,
    },
    monitor::RequestOutcome,
};

/// Fills the cache for a request, and tells its `mark` whether that has worked.
pub(crate) async fn warm(miss: &mut Miss<'_>, mark: WarmUpRequest) -> ReplyResult {
    if detour::needs_lookup(miss) {
        match miss.look(&mut Standby::none()).await {
            Lookup::Reply(response) => return Ok(response),
            Lookup::Bypass(reason) => return refuse(miss, reason),
            Lookup::Coalesce(key) => miss.key = key,
        }
    }

    let mut next = Next::Variant;
    loop {
        let step = match next {
            Next::Variant => match detour::before_flight(miss) {
                None => fill_variant(miss, &mark).await,
                Some(detour) => detour.into(),
            },
            Next::Detour(detour) => detour::take(miss, *detour).await,
            Next::Bypass(reason) if mark.waits_after(reason).await => {
                miss.keys_tried = 0;
                Step::Continue(Next::Variant)
            }
            Next::Bypass(reason) => return refuse(miss, reason),
        };
        match step {
            Step::Break(result) => return result,
            Step::Continue(further) => next = further,
        }
    }
}

async fn fill_variant(miss: &mut Miss<'_>, mark: &WarmUpRequest) -> Step {
    let context = miss.context;
    let variant = context.variant_of(&miss.key, &miss.head().headers);
    let (mut submission, work) = miss.submit(variant);
    let work = WarmUpRequest::restrict(work, &mut submission.call);
    let joined = miss.join_or_lead(&submission, Read::Skipped, work).await;

    match &joined.0 {
        Answer::Value(stored, _) if !stored.is_foreign() => mark.shared(stored),
        Answer::NotShared => {
            let Some(own) = submission.own_answer.wait().await else { return miss.without_response(&submission) };
            if let LeaderAnswer::Response(Ok(own)) = &own {
                mark.not_shared(&context.config, &own.response);
            }
            return miss.reply_with_own(own, Outcome::Led, None);
        }
        _ => {}
    }
    miss.receive(submission, joined).await
}

/// A warm-up never bypasses, because its response would not be stored.
fn refuse(miss: &mut Miss<'_>, reason: BypassReason) -> ReplyResult {
    miss.monitored.set(|| RequestOutcome::Refused(reason.text()));
    Ok(refused(reason))
}
