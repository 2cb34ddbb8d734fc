//! Requests over HTTP whose content is part of their key.

use bytes::Bytes;
use http::{Method, Request};
use http_body::Body;

use super::{route::Route, without_content};
use crate::{
    middleware::{
        body::request_body::{BodyProgress, PartialBody, RequestBody},
        config::Config,
        outcome::BypassReason,
        request::{
            body_key::{BodyKey, NoKey},
            classify::{Content, content_reason, is_only_if_cached, is_unsafe, scan_headers},
            conditions::RequestConditions,
        },
    },
    monitor::Monitor,
    semantics::grpc::message::is_grpc,
};

/// Decides where a request goes whose content has no key.
pub(crate) fn route_without_content<B: Body<Data = Bytes>>(
    config: &Config,
    body_key: &BodyKey,
    request: Request<B>,
) -> Route<RequestBody<B>> {
    // A `QUERY` only reads, but has no key here.
    if request.method().as_str() == "QUERY" && is_only_if_cached(request.headers()) {
        return Route::NotCached(request.map(RequestBody::untouched));
    }
    match without_content::route(config, request.map(RequestBody::untouched)) {
        Route::Change(request, _) if request.method() == Method::POST && !is_grpc(request.headers()) => {
            Route::Change(request, body_key.rejection_check())
        }
        route => route,
    }
}

/// Reads the content of a request, and decides where it goes.
pub(crate) async fn route<B: Body<Data = Bytes>>(
    config: &Config,
    monitor: &Monitor,
    body_key: &BodyKey,
    request: Request<B>,
) -> Route<RequestBody<B>> {
    let (mut parts, body) = request.into_parts();
    let limit = body_key.limit();
    let frame_timeout =
        |progress: &BodyProgress| (progress.length() <= limit as u64).then_some(config.limits.body_timeout);
    let mut body = PartialBody::read(body, frame_timeout).await;
    let content = body.content().filter(|content| content.len() <= limit);
    let cookies = config.identity.remove_ambiguous_cookies(&mut parts.headers);
    let partition = config.identity.partition(&parts);
    let scan = scan_headers(&parts.headers, &config.identity, partition.is_some(), Content::Read);
    let only_if_cached = is_only_if_cached(&parts.headers);
    let key = match content {
        // With an overridden method the request may change something.
        _ if matches!(scan, Err(BypassReason::Override)) => Err(NoKey::Write),
        Some(content) => body_key.of(&parts, content),
        None => Err(NoKey::Unknown),
    };
    let key = match key {
        Ok(key) => key,
        Err(no_key) => {
            let reason = match scan {
                Ok(scan) => scan.reason().unwrap_or(BypassReason::Content),
                Err(reason) => reason,
            };
            let may_write = match no_key {
                NoKey::Write | NoKey::Unknown => is_unsafe(&parts.method),
                NoKey::Subscription => false,
                NoKey::NoMatch => {
                    monitor.no_pointer_matches(body_key);
                    false
                }
            };
            let is_rejection = body_key.rejection_check().filter(|_| matches!(no_key, NoKey::Unknown));
            cookies.restore(&mut parts.headers);
            let request = Request::from_parts(parts, body.into());
            return match may_write {
                true if config.invalidation.is_enabled => Route::Change(request, is_rejection),
                false if only_if_cached => Route::NotCached(request),
                _ => Route::Bypass(request, reason),
            };
        }
    };
    let method = std::mem::replace(&mut parts.method, Method::GET);
    let target = scan.and_then(|scan| match content_reason(&parts.headers) {
        None => config.keys.of(&parts, &config.identity, scan),
        Some(reason) => Err(reason),
    });
    parts.method = method;
    if target.is_err() {
        cookies.restore(&mut parts.headers);
    }
    let request = Request::from_parts(parts, body.into());
    match target {
        Ok(target) => {
            let mut conditions = RequestConditions::only_if_cached(only_if_cached);
            conditions.has_credentials = config.identity.has_credentials(request.headers());
            let target = partition.map_or(target.clone(), |partition| target.variant(partition));
            Route::Coalesce(request, target.variant(key.canonical()), conditions)
        }
        Err(_) if only_if_cached => Route::NotCached(request),
        Err(reason) => Route::Bypass(request, reason),
    }
}
