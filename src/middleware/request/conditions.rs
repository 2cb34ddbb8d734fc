//! Conditional requests, ranges and deadlines.
//!
//! The leader's request is sent without these headers, because other clients need the whole response. The layer then applies
//! them to the response for each client.

use http::{
    HeaderMap, HeaderName, Method, Request,
    header::{IF_MODIFIED_SINCE, IF_NONE_MATCH, IF_RANGE, RANGE},
    request::Parts,
};
use tokio::time::Instant;

use crate::semantics::{
    grpc::timeout::{GRPC_TIMEOUT, timeout_value},
    range::has_other_unit,
};

/// Returns whether a header is removed from an HTTP request.
pub(super) fn is_condition(name: &HeaderName) -> bool {
    matches!(*name, IF_NONE_MATCH | IF_MODIFIED_SINCE | RANGE | IF_RANGE)
}

/// The headers that were removed from a request, and other properties of this client alone.
#[derive(Debug, Default)]
pub(crate) struct RequestConditions {
    /// A head with the method and the removed headers.
    removed: Option<Box<Parts>>,
    pub(crate) is_head: bool,
    /// The client accepts only a cached response.
    pub(crate) only_if_cached: bool,
    /// The response is shared only if it permits that (RFC 9111 §3.5).
    pub(crate) has_credentials: bool,
    /// The deadline of a gRPC client.
    deadline: Option<Instant>,
}

impl RequestConditions {
    /// Removes the conditions from the head of an HTTP request.
    pub(crate) fn take(head: &mut Parts, has_conditions: bool, only_if_cached: bool) -> Self {
        let is_head = head.method == Method::HEAD;
        let removed = has_conditions.then(|| remove(head, is_condition)).flatten();
        Self { removed, is_head, only_if_cached, ..Self::default() }
    }

    /// Leaves the headers of a request whose method is not `GET`.
    pub(crate) fn only_if_cached(only_if_cached: bool) -> Self {
        Self { only_if_cached, ..Self::default() }
    }

    /// Removes the timeout from the head of a gRPC request.
    pub(crate) fn take_timeout(head: &mut Parts, deadline: Option<Instant>) -> Self {
        Self { removed: remove(head, |name| name.as_str() == GRPC_TIMEOUT), deadline, ..Self::default() }
    }

    /// Returns the properties of the client, without the removed headers.
    pub(crate) fn without_headers(&self) -> Self {
        Self { removed: None, ..*self }
    }

    /// Restores the headers of a request that bypasses.
    pub(crate) fn restore(self, headers: &mut HeaderMap, now: Instant) {
        if let Some(removed) = self.removed {
            headers.extend(removed.headers);
        }
        if let Some(deadline) = self.deadline {
            headers.insert(GRPC_TIMEOUT, timeout_value(deadline.saturating_duration_since(now)));
        }
    }

    /// Returns whether the cached response to a `GET` may answer the request although it leads no flight for it.
    pub(crate) fn looks_first(&self) -> bool {
        self.is_head || self.only_if_cached || self.has_range()
    }

    pub(crate) fn has_range(&self) -> bool {
        self.removed().is_some_and(|removed| removed.headers.contains_key(RANGE))
    }

    /// Returns whether the request selects content that the whole response may lack, such as the third page of a list. Not even the
    /// status or the validators of that response apply to it.
    pub(crate) fn has_foreign_range(&self) -> bool {
        self.removed().is_some_and(|removed| has_other_unit(&removed.headers))
    }

    /// Returns a head with the method and the removed headers.
    pub(crate) fn removed(&self) -> Option<&Parts> {
        self.removed.as_deref()
    }
}

fn remove(head: &mut Parts, is_removed: fn(&HeaderName) -> bool) -> Option<Box<Parts>> {
    if !head.headers.keys().any(is_removed) {
        return None;
    }
    let names: Vec<_> = head.headers.keys().filter(|name| is_removed(name)).cloned().collect();
    let (mut removed, ()) = Request::new(()).into_parts();
    removed.method = head.method.clone();
    for name in names {
        removed.headers.extend(head.headers.get_all(&name).iter().map(|line| (name.clone(), line.clone())));
        head.headers.remove(&name);
    }
    Some(Box::new(removed))
}
