//! An expired response that is still cached: the inner service can confirm it (RFC 9111 §4.3), and it can replace an error
//! (RFC 5861 §4).

use std::time::{Duration, SystemTime};

use http::{
    HeaderMap, HeaderName, Response, StatusCode,
    header::{DATE, ETAG, IF_MODIFIED_SINCE, IF_NONE_MATCH, LAST_MODIFIED, SET_COOKIE},
    response::Parts,
};

use super::respond::{limit_downstream, replay};
use crate::{
    backend::{Fence, FreshTime, Use, Validity},
    engine::StoredValue,
    middleware::{
        body::reply_body::Reply,
        config::Config,
        context::Context,
        inner::{InnerRequest, InnerResult},
        response::stored::StoredResponse,
    },
    semantics::{
        date,
        freshness::Freshness,
        headers::{describes_request, is_token, single_line},
        revalidation::{is_confirmed, updated_headers},
        validators::EntityTag,
    },
};

impl StoredValue<StoredResponse> {
    /// Gives the response the lifetimes of its record, and the window in which it replaces an error or a queue. Returns `None` if it
    /// was removed.
    pub(crate) fn judged(mut self, context: &Context, usage: Use<'_>) -> Option<Self> {
        let validity = |stored: &Self| context.engine.judge(stored, usage);
        if self.for_waiters {
            let validity = validity(&self);
            return Some(self.marked(validity));
        }

        let declared = self.value.freshness();
        let mut freshness = declared.clone().shortened_to(self.fresh, self.stale);
        let validity = validity(&self);
        // After a soft purge during the work, the window has begun before the response was stored.
        let expired_for = validity.expiry().map_or(Duration::ZERO, |(expiry, now)| now.since(expiry.at));
        let spent = expired_for.saturating_sub(self.stored_at.elapsed());
        freshness.stale_if_error = match usage {
            _ if !validity.is_usable() => return None,
            Use::InsteadOfQueue if declared.never_stale => Duration::ZERO,
            _ => declared.stale_if_error.saturating_sub(spent),
        };
        if freshness != *declared {
            self.value = self.value.with_freshness(freshness);
        }
        Some(self.marked(validity))
    }

    /// Marks the response if a write has touched its record.
    fn marked(mut self, validity: Validity) -> Self {
        if self.tags.is_provisional() || validity.expiry().is_some() {
            self.value.set_fresh_time(FreshTime::provisional(self.fresh));
        }
        self
    }
}

/// A cached response, for a request that selects it.
pub(super) struct Revalidation {
    cached: StoredValue<StoredResponse>,
    /// The request to the inner service has its validators.
    is_conditional: bool,
}

impl Revalidation {
    pub(super) fn new(mut cached: StoredValue<StoredResponse>, context: &Context, request: &HeaderMap) -> Option<Self> {
        if !cached.value.serves(request) {
            return None;
        }
        cached.value = cached.value.with_tags(cached.tags.tags.iter().copied().filter(|tag| !tag.is_mark()).collect());
        Some(Self { cached: cached.judged(context, Use::InsteadOfError)?, is_conditional: false })
    }

    /// Asks the inner service with the request whether the cached response is still valid.
    pub(super) fn add_conditions(&mut self, request: &mut HeaderMap) {
        self.is_conditional = add_validators(self.stored(), request);
    }

    /// Returns the cached response, if the request has its validators.
    pub(super) fn asked_about(&self) -> Option<&StoredResponse> {
        self.is_conditional.then(|| self.stored())
    }

    /// Returns whether the inner service has answered that the cached response is still valid.
    pub(super) fn is_confirmed_by(&self, head: &Parts) -> bool {
        self.is_conditional && head.status == StatusCode::NOT_MODIFIED
    }

    pub(super) fn stored(&self) -> &StoredResponse {
        &self.cached.value
    }

    pub(super) fn fence(&self) -> Fence {
        self.cached.fence
    }

    /// Returns the duration of the work that returned the cached response.
    pub(super) fn cost(&self) -> Duration {
        self.cached.cost
    }

    /// Returns whether later requests could receive the response, in contrast to one for waiting requests only.
    pub(super) fn is_cached(&self) -> bool {
        !self.cached.for_waiters || self.stored().freshness().is_always_validated
    }

    /// Returns whether the response must not be used without a confirmation.
    pub(super) fn is_required(&self) -> bool {
        self.stored().freshness().never_stale
    }

    /// Returns the response as it is now and its time in the cache, if it may replace an error.
    ///
    /// For `pause` it then serves all requests, so that they do not all call a failing service.
    pub(super) fn instead_of_error(&self, pause: Duration) -> Option<(StoredResponse, Duration)> {
        let time_in_cache = self.cached.stored_at.elapsed();
        let freshness = self.stored().freshness();
        if self.cached.for_waiters || !freshness.is_usable_on_error(time_in_cache) {
            return None;
        }
        let age = freshness.age.saturating_add(time_in_cache);
        let left = freshness.lifetime.saturating_add(freshness.stale_if_error).saturating_sub(age);
        // The window counts from the expiry, which is still ahead if an early refresh has failed.
        let stale_while_revalidate = age.saturating_add(left.min(pause)).saturating_sub(freshness.lifetime);
        let freshness = Freshness { age, stale_while_revalidate, ..freshness.clone() };
        Some((self.stored().with_freshness(freshness), time_in_cache))
    }
}

/// Adds the headers of a 304 that are only for the client whose request it answers.
pub(super) fn with_own_headers(mut response: Reply, head: &Parts) -> Reply {
    let own = head
        .headers
        .iter()
        .filter(|(name, _)| *name == SET_COOKIE || is_token(name) || describes_request(name.as_str()));
    response.headers_mut().extend(own.map(|(name, line)| (name.clone(), line.clone())));
    response.extensions_mut().extend(head.extensions.clone());
    response
}

/// Adds the validators of a response to a request, as conditions. Returns whether it has any.
///
/// After a write, only a strong `ETag` counts, because two versions can share a weak one or a date (RFC 9110 §8.8.1). Even a date that is
/// strong by §8.8.2.2 is not enough: a lagging database shows the first version of a second long after that second.
pub(super) fn add_validators(stored: &StoredResponse, request: &mut HeaderMap) -> bool {
    let is_strong = |validator: &HeaderName| {
        validator == ETAG && EntityTag::of(stored.headers()).is_some_and(|tag| tag.is_strong())
    };
    let mut has_any = false;
    for (validator, condition) in [(ETAG, IF_NONE_MATCH), (LAST_MODIFIED, IF_MODIFIED_SINCE)] {
        if let Some(line) = single_line(stored.headers(), &validator)
            && (!stored.is_provisional() || is_strong(&validator))
        {
            request.insert(condition, line.clone());
            has_any = true;
        }
    }
    has_any
}

/// Sends a request that has the validators of `stored`. After a 304 about another response, sends it once more without them
/// (RFC 9111 §4.3.4), if a second body of its type can be made.
pub(super) async fn send_conditional(request: Box<InnerRequest>, stored: StoredResponse) -> InnerResult {
    let unconditional = request.without_body();
    let response = request.send().await?;

    let is_mismatch = response.status() == StatusCode::NOT_MODIFIED
        && !is_confirmed(stored.headers(), response.headers(), SystemTime::now());
    let Some(mut request) = unconditional.filter(|_| is_mismatch) else { return Ok(response) };

    // It may hold the only connection or permit of the inner service.
    drop(response);
    request.head.headers.remove(IF_NONE_MATCH);
    request.head.headers.remove(IF_MODIFIED_SINCE);
    request.send().await
}

/// Returns the response for a client whose own request the inner service has answered with the 304 `head`.
pub(super) fn confirmed(config: &Config, stored: StoredResponse, head: &Parts) -> Reply {
    let response = match renewed_head(&stored, head, SystemTime::now()) {
        Some(mut renewed) => {
            if stored.is_provisional() {
                limit_downstream(config, &mut renewed.headers, Duration::ZERO);
            }
            Response::from_parts(renewed, replay(config, stored, None).into_body())
        }
        // The request could not be sent again, and the inner service has accepted the validators.
        None => replay(config, stored, None),
    };
    with_own_headers(response, head)
}

/// Returns the head of the cached response, updated by a 304. `None` if the 304 is about another response.
pub(super) fn renewed_head(stored: &StoredResponse, head: &Parts, now: SystemTime) -> Option<Parts> {
    if !is_confirmed(stored.headers(), &head.headers, now) {
        return None;
    }
    let mut renewed = head.clone();
    // Without a date the response would be as old as the cached one (RFC 9110 §6.6.1).
    if !renewed.headers.contains_key(DATE) {
        renewed.headers.extend(date::format(now).map(|date| (DATE, date)));
    }
    renewed.status = stored.status();
    renewed.headers = updated_headers(stored.headers(), &renewed.headers);
    Some(renewed)
}
