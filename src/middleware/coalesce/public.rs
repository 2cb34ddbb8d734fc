//! The answer to a public read, which has [lost](Removed) its credentials and most of its headers.
//!
//! The read hits, joins or leads like any other. Afterwards the layer checks whether the response shows that the page needs what was
//! removed. A login inside the layer then receives the original request, and a response that varies on a lost header is kept out of CDNs.

use http::{
    StatusCode,
    header::{SET_COOKIE, VARY},
    request::Parts,
};

use super::{
    lookup::find_response,
    miss::{Miss, detour::bypass},
};
use crate::{
    middleware::{
        body::reply_body::Reply,
        context::Context,
        diagnostics::NotPublic,
        inner::{PendingReply, ReplyResult},
        outcome::BypassReason,
        request::{nesting::Receipt, public::Removed, route_name::KeptRoute},
    },
    semantics::{
        cache_control::{ResponseDirectives, Scope},
        downstream::make_private,
        vary::Vary,
    },
};

/// Returns a hit as its client receives it, or `None` if the request has to take the path of a miss after all.
#[inline]
pub(crate) fn check_hit(context: &Context, head: &Parts, mut hit: Reply) -> Option<Reply> {
    let identity = &context.config.identity;
    if identity.is_public
        && let Some(removed) = Removed::of(head)
    {
        // `share` or `http_caching` can cache the redirect of guests to a login. No other sign of a login is ever stored.
        if is_login_status(hit.status()) && removed.has_credentials(identity) {
            return None;
        }
        guard_downstream(context, removed, &|| KeptRoute::of(head, context.config.semantics), &mut hit);
    }
    Some(hit)
}

/// Lets `answer` find the response to a miss, and replaces that response if the read is public and should not have been.
pub(crate) async fn answer_public<'a>(
    miss: &mut Miss<'a>,
    answer: impl for<'m> FnOnce(&'m mut Miss<'a>) -> PendingReply<'m>,
) -> ReplyResult {
    let context = miss.context;
    let config = &context.config;
    let removed = Removed::of(miss.head()).expect("a public layer reduces each read that has a key").clone();
    let route = KeptRoute::of(miss.head(), config.semantics);
    let key = miss.key.clone();
    let has_credentials = removed.has_credentials(&config.identity);
    let is_passed_on = context.position().has_inner_layer(miss.head(), &key);

    if has_credentials && !is_passed_on && context.engine.is_uncacheable(&key) {
        return bypass(miss, BypassReason::Uncacheable).await;
    }
    miss.spare = miss.request.as_ref().and_then(|request| request.copy());
    let mut response = if has_credentials && !is_passed_on && miss.spare.is_none() {
        // It could not be sent a second time, so it must not lead.
        let (conditions, headers) = miss.conditions_and_headers();
        let found =
            if conditions.looks_first() { None } else { find_response(context, &key, conditions, headers).await };
        let Some(found) = found.filter(|found| !is_login_status(found.status())) else {
            context.diagnostics().on_not_public(&|| route.clone(), NotPublic::SingleUseBody);
            return bypass(miss, BypassReason::Uncacheable).await;
        };
        found
    } else {
        answer(miss).await?
    };
    if miss.is_original {
        return Ok(response);
    }

    if has_credentials
        && asks_for_credentials(context, &response)
        && let Some(spare) = miss.spare.take()
    {
        let status = response.status();
        let sets_cookie = status.is_success() && response.headers().contains_key(SET_COOKIE);
        let sign = if sets_cookie { NotPublic::SetsCookie } else { NotPublic::Discarded(status) };
        // It may hold the only connection or permit of the inner service.
        drop(response);
        context.engine.mark_uncacheable(&key, config.limits.uncacheable_ttl);
        miss.request = Some(spare);
        return send_original(miss, &route, sign).await;
    }

    if response.status() == StatusCode::INTERNAL_SERVER_ERROR && removed.has_address() {
        context.diagnostics().on_not_public(&|| route.clone(), NotPublic::FailsWithoutAddress);
    }
    guard_downstream(context, &removed, &|| route.clone(), &mut response);
    Ok(response)
}

/// Sends the request as its client has, after a response has shown that `sign`.
async fn send_original(miss: &mut Miss<'_>, route: &KeptRoute, sign: NotPublic<'static>) -> ReplyResult {
    let receipt = Receipt::attach(&mut miss.head_mut().extensions);
    let response = bypass(miss, BypassReason::Uncacheable).await?;

    // A login in front of an inner layer is a correct setup, and from now on its requests stay whole. A repeated 400 is a bad request.
    let is_bad_request =
        matches!(sign, NotPublic::Discarded(StatusCode::BAD_REQUEST)) && response.status() == StatusCode::BAD_REQUEST;
    if !receipt.has_reached_inner_layer() && !is_bad_request {
        miss.context.diagnostics().on_not_public(&|| route.clone(), sign);
    }
    Ok(response)
}

/// 400 is what axum's `TypedHeader` answers if a credential is missing.
fn is_login_status(status: StatusCode) -> bool {
    matches!(status.as_u16(), 302 | 303 | 307 | 400 | 401 | 403)
}

/// Returns whether the response may be a guest's. A new session cookie would even sign the user out.
fn asks_for_credentials(context: &Context, response: &Reply) -> bool {
    let directives = || ResponseDirectives::of(response.headers(), context.config.cache.targeted_headers());
    is_login_status(response.status())
        || response.headers().contains_key(SET_COOKIE)
        || directives().private == Scope::WholeResponse
}

/// A CDN has seen the header that the handler has not, so it would store the default language as the page for `Accept-Language: de`.
fn guard_downstream(context: &Context, removed: &Removed, route: &dyn Fn() -> KeptRoute, response: &mut Reply) {
    if response.headers().contains_key(VARY)
        && let Vary::On(names) = Vary::of(response.headers())
        && let Some(name) = names.iter().find(|name| removed.has_header(name))
    {
        make_private(response.headers_mut(), context.config.cache.targeted_headers());
        context.diagnostics().on_not_public(route, NotPublic::Varies(name));
    }
}
