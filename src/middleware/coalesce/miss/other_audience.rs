//! A miss whose key another audience may use. It moves to a [place](crate::middleware::request::places) of its own.

use std::{ops::ControlFlow, sync::Arc};

use super::steps::{Miss, Next, SignOfAudience, Step};
use crate::{
    engine::Source,
    key::Key,
    middleware::{
        coalesce::{
            audiences::{escape_refusals, review_place},
            delegate::Awaited,
        },
        outcome::BypassReason,
        response::stored::StoredResponse,
        warm_up::request::WarmUpRequest,
    },
};

pub(super) async fn meet_audience(miss: &mut Miss<'_>, sign: SignOfAudience) -> Step {
    let context = miss.context;
    let base = miss.key.clone();
    let waited = miss.started.elapsed();
    match sign {
        SignOfAudience::Earlier => {
            let headers = &miss.head().headers;
            review_place(context, &base, headers).await;
            let variant = context.variant_of(&base, headers);
            miss.first_read.take_if(|read| read.0 != variant);
            Step::Continue(Next::Variant)
        }
        SignOfAudience::Response(submission, stored, source) => {
            let key = submission.key.clone();
            avoid(miss, &key, &stored);
            if let ControlFlow::Break(own) = miss.reclaim(submission).await {
                return own;
            }
            expect_inner_layer(miss, key, stored, source);
            Step::Continue(Next::Variant)
        }
        SignOfAudience::Uncacheable(key) if escape_refusals(context, &base, &key, waited).await => {
            miss.search.start_over()
        }
        SignOfAudience::Uncacheable(_) => Step::Continue(Next::Bypass(BypassReason::Uncacheable)),
        SignOfAudience::Failures(submission, answer) => {
            // For later requests, because nothing is stored under the key while the failures go on.
            let context = Arc::clone(context);
            let key = submission.key.clone();
            tokio::spawn(async move { escape_refusals(&context, &base, &key, waited).await });
            miss.respond(submission, answer).await
        }
    }
}

/// Moves on from `key`, which has the response of another audience.
pub(super) fn avoid(miss: &mut Miss<'_>, key: &Key, foreign: &StoredResponse) {
    miss.context.avoid(&miss.key, key, foreign, miss.started.elapsed());
    miss.search.has_moved = true;
}

/// Prepares the request for the layer whose response it has received under `key`, if that is an inner one.
fn expect_inner_layer(miss: &mut Miss<'_>, key: Key, stored: StoredResponse, source: Source) {
    if !stored.is_from_below(miss.context.depth()) {
        return;
    }
    miss.context.position().presume_inner_layer(miss.head(), &miss.key);

    let extensions = &mut miss.head_mut().extensions;
    if matches!(source, Source::JoinedHere | Source::JoinedElsewhere) && WarmUpRequest::of(extensions).is_none() {
        Awaited::attach(extensions, key, stored, source);
    }
}
