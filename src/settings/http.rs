//! The settings of a layer for HTTP.

use serde::Deserialize;

use super::{
    sections::{IdentitySettings, LimitSettings},
    values::{Executions, Header, PathPattern, Share, Time, With},
};
use crate::{
    group::Mode,
    middleware::{HttpCaching, RequestKey, SingleflightLayer},
};

/// The configuration of a [`SingleflightLayer`], applied with [`settings`](SingleflightLayer::settings). All fields are optional.
///
/// | section | fields |
/// |---|---|
/// | | `mode`, `shadow_sample`, `max_executions`, `ttl`, `stale_while_revalidate`, `stale_if_error`, `cache_status`, `stream_followers`, `share_streams` |
/// | [`key`](RequestKey) | the lists `headers`, `ignore_query`, `only_query`, `ignore_forwarded` and `path_patterns`; the booleans `host`, `ignore_host` and `sort_query` |
/// | [`identity`](crate::Identity) | the lists `headers`, `ignore_headers` and `ignore_cookies`; the boolean `rfc9111_authorization` |
/// | [`limits`](crate::Limits) | one for each method; `overload` is `"bypass"` or `{ refuse = { retry_after = "1s" } }` |
/// | [`http_caching`](HttpCaching) | one for each method; an empty section turns it on with its defaults |
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LayerSettings {
    mode: Option<Mode>,
    shadow_sample: Option<Share>,
    max_executions: Option<Executions>,
    ttl: Option<Time>,
    stale_while_revalidate: Option<Time>,
    stale_if_error: Option<Time>,
    cache_status: Option<bool>,
    stream_followers: Option<bool>,
    share_streams: Option<bool>,
    key: Option<KeySettings>,
    identity: IdentitySettings,
    limits: LimitSettings,
    http_caching: Option<CachingSettings>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct KeySettings {
    headers: Vec<Header>,
    ignore_query: Vec<String>,
    only_query: Option<Vec<String>>,
    sort_query: bool,
    ignore_forwarded: Vec<Header>,
    path_patterns: Vec<PathPattern>,
    host: bool,
    ignore_host: bool,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct CachingSettings {
    max_ttl: Option<Time>,
    max_stale: Option<Time>,
    revalidation_window: Option<Time>,
    targeted_headers: Option<Vec<Header>>,
    heuristic_ttl: Option<Time>,
    cache_errors: Option<bool>,
    store_no_cache: Option<bool>,
    cache_ranges: Option<bool>,
    cache_post: Option<bool>,
    normalize_headers: Option<bool>,
    request_directives: Option<bool>,
}

impl<M> SingleflightLayer<M> {
    /// Applies [settings from a file](crate::settings). Settings that the file omits are left unchanged.
    pub fn settings(self, settings: &LayerSettings) -> Self {
        self.with(&settings.mode, |layer, mode| layer.mode(*mode))
            .with(&settings.shadow_sample, |layer, share| layer.shadow_sample(share.0))
            .with(&settings.max_executions, |layer, limit| layer.max_executions(limit))
            .with(&settings.ttl, |layer, time| layer.ttl(time.0))
            .with(&settings.stale_while_revalidate, |layer, time| layer.stale_while_revalidate(time.0))
            .with(&settings.stale_if_error, |layer, time| layer.stale_if_error(time.0))
            .with(&settings.cache_status, |layer, is_on| layer.cache_status(*is_on))
            .with(&settings.stream_followers, |layer, is_on| layer.stream_followers(*is_on))
            .with(&settings.share_streams, |layer, is_on| layer.share_streams(*is_on))
            .with(&settings.key, |layer, settings| {
                let settings = settings.clone();
                layer.key(move |key| settings.apply(key))
            })
            .with(&settings.http_caching, |layer, settings| layer.map_http_caching(|caching| settings.apply(caching)))
            .map_identity(|identity| settings.identity.apply(identity))
            .map_limits(|limits| settings.limits.apply(limits))
    }
}

impl KeySettings {
    fn apply<'a>(&self, key: RequestKey<'a>) -> RequestKey<'a> {
        let key = self.headers.iter().fold(key, |key, name| key.header(&name.0));
        let mut key = self.path_patterns.iter().fold(key, |key, pattern| key.path_pattern(&pattern.0));
        // An empty list must leave the query as the client wrote it.
        if !self.ignore_query.is_empty() {
            key = key.ignore_query(&self.ignore_query);
        }
        if self.sort_query {
            key = key.sort_query();
        }
        if self.host {
            key = key.host();
        }
        if self.ignore_host {
            key = key.ignore_host();
        }
        key.with(&self.only_query, |key, names| key.only_query(names))
            .ignore_forwarded(self.ignore_forwarded.iter().map(|name| name.0.as_str()))
    }
}

impl CachingSettings {
    fn apply(&self, caching: HttpCaching) -> HttpCaching {
        caching
            .with(&self.max_ttl, |caching, time| caching.max_ttl(time.0))
            .with(&self.max_stale, |caching, time| caching.max_stale(time.0))
            .with(&self.revalidation_window, |caching, time| caching.revalidation_window(time.0))
            .with(&self.targeted_headers, |caching, names| caching.targeted_headers(names.iter().map(|name| &*name.0)))
            .with(&self.heuristic_ttl, |caching, time| caching.heuristic_ttl(time.0))
            .with(&self.cache_errors, |caching, is_on| caching.cache_errors(*is_on))
            .with(&self.store_no_cache, |caching, is_on| caching.store_no_cache(*is_on))
            .with(&self.cache_ranges, |caching, is_on| caching.cache_ranges(*is_on))
            .with(&self.cache_post, |caching, is_on| caching.cache_post(*is_on))
            .with(&self.normalize_headers, |caching, is_on| caching.normalize_headers(*is_on))
            .with(&self.request_directives, |caching, is_on| caching.request_directives(*is_on))
    }
}
