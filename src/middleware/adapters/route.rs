//! The ways of a request through the layer.

use http::Request;

use crate::{
    key::Key,
    middleware::{
        outcome::BypassReason,
        request::{body_key::ResponseCheck, conditions::RequestConditions},
    },
};

/// The way of a request through the layer.
pub(crate) enum Route<B> {
    /// To the inner service.
    Bypass(Request<B>, BypassReason),
    /// To the inner service, and a successful response invalidates the URI, unless the check finds that it is a rejection.
    Change(Request<B>, Option<ResponseCheck>),
    /// With others for the same key.
    Coalesce(Request<B>, Key, RequestConditions),
    /// The client accepts only a cached response, and there is none.
    NotCached(Request<B>),
}
