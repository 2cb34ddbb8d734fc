//! Requests over HTTP whose content is not part of their key.

use http::Request;
use http_body::Body;

use super::route::Route;
use crate::{
    middleware::{
        config::Config,
        request::{
            classify::{is_only_if_cached, is_unsafe, scan},
            conditions::RequestConditions,
            header_kind::is_identity,
        },
    },
    semantics::normalize::normalize,
};

/// Decides where a request goes.
pub(crate) fn route<B: Body>(config: &Config, request: Request<B>) -> Route<B> {
    if config.invalidation.is_enabled && is_unsafe(request.method()) {
        return Route::Change(request, None);
    }
    let (mut head, body) = request.into_parts();
    let cookies = config.identity.remove_ambiguous_cookies(&mut head.headers);
    let partition = config.identity.partition(&head);
    let key = scan(&head, &body, &config.identity, partition.is_some()).and_then(|scan| {
        let key = config.keys.of(&head, &config.identity, scan)?;
        let key = match partition {
            Some(partition) => key.variant(partition),
            None => key,
        };
        Ok((key, scan.has_conditions, scan.has_cache_control))
    });
    if key.is_err() {
        cookies.restore(&mut head.headers);
    }
    match key {
        Ok((key, has_conditions, has_cache_control)) => {
            let only_if_cached = has_cache_control && is_only_if_cached(&head.headers);
            let mut conditions = RequestConditions::take(&mut head, has_conditions, only_if_cached);
            conditions.has_credentials = config.identity.has_credentials(&head.headers);
            if config.cache.http.as_ref().is_some_and(|http| http.normalizes) {
                normalize(&mut head.headers, is_identity);
            }
            Route::Coalesce(Request::from_parts(head, body), key, conditions)
        }
        Err(_) if head.method.is_safe() && is_only_if_cached(&head.headers) => {
            Route::NotCached(Request::from_parts(head, body))
        }
        Err(reason) => Route::Bypass(Request::from_parts(head, body), reason),
    }
}
