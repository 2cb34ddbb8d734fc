//! A request that no hit has answered. A plain miss reads its variant, joins or leads the flight of that key, and receives the answer.
//!
//! This file has the order, and [`steps`] the steps. Everything else is a [`Detour`](steps::Detour), which a plain miss never takes.
//! Steps other than the wait for the flight are boxed, because the future of every waiting request has room for the largest one.

pub(super) mod detour;
mod steps;
#[cfg(test)]
mod tests;
pub(crate) mod warm_up;

pub(crate) use self::steps::Miss;
use self::steps::{Detour, Next, Step};
use super::{
    lookup::{Lookup, Standby},
    queued::or_exit,
};
use crate::middleware::inner::ReplyResult;

/// Returns a cached response, that of another request, or the request's own.
pub(crate) async fn answer_miss(miss: &mut Miss<'_>) -> ReplyResult {
    if detour::needs_lookup(miss) { Box::pin(look_first(miss)).await } else { search(miss).await }
}

/// Tries the variants of the key until one answers the request. Only a response with `Vary` shows that it needs a second one.
async fn search(miss: &mut Miss<'_>) -> ReplyResult {
    let mut next = Next::Variant;
    loop {
        let step = match next {
            Next::Variant => match detour::before_flight(miss) {
                None => try_variant(miss).await,
                Some(detour) => detour.into(),
            },
            Next::Detour(detour) => Box::pin(detour::take(miss, *detour)).await,
            Next::Bypass(reason) => return Box::pin(detour::bypass_flight(miss, reason)).await,
        };
        match step {
            Step::Break(result) => return result,
            Step::Continue(further) => next = further,
        }
    }
}

async fn try_variant(miss: &mut Miss<'_>) -> Step {
    let (variant, read) = match miss.read().await {
        Ok(hit) => return Step::Break(Ok(hit)),
        Err(missed) => missed,
    };

    let (submission, work) = miss.submit(variant);
    let exit = detour::exit_from_queue(miss, &submission);
    match or_exit(miss.join_or_lead(&submission, read, work), exit).await {
        Ok(joined) => Box::pin(miss.receive(submission, joined)).await,
        Err(exit) => Detour::LeftQueue(exit).into(),
    }
}

/// Looks at the cache before the request may join a flight.
async fn look_first(miss: &mut Miss<'_>) -> ReplyResult {
    let mut standby = Standby::none();
    let result = match miss.look(&mut standby).await {
        Lookup::Reply(response) => return Ok(response),
        Lookup::Bypass(reason) => detour::bypass(miss, reason).await,
        Lookup::Coalesce(key) => {
            miss.key = key;
            search(miss).await
        }
    };
    standby.or(miss.context, result)
}
