//! The settings of a layer for HTTP.

use serde::Deserialize;

use super::{
    invalidation::InvalidationSettings,
    list::List,
    read::{OneWaySwitch, Section, Setting, Value, With},
    sections::{IdentitySettings, LimitSettings},
    values::{Executions, Header, KeptParameter, LimitSwitch, PathPattern, Share, ShareOfHits, ShareOfTtl, Time},
};
use crate::{
    engine::Mode,
    middleware::{HttpCaching, RequestKey, SingleflightLayer},
};

/// The configuration of a [`SingleflightLayer`], applied with [`settings`](SingleflightLayer::settings). All fields are optional.
///
/// | section | fields |
/// |---|---|
/// | | `mode`, `shadow_sample`, `verify`, `max_executions`, `limit_bypassed`, `ttl`, `ttl_jitter`, `stale_while_revalidate`, `settle`, `stale_if_error`, `cache_status`, `stream_followers`, `share_streams` |
/// | [`key`](RequestKey) | the lists `headers`, `ignore_query`, `only_query`, `ignore_forwarded` and `path_patterns`; the booleans `host`, `ignore_host` and `sort_query` |
/// | [`identity`](crate::Identity) | the lists `headers`, `ignore_headers` and `ignore_cookies`; the boolean `rfc9111_authorization` |
/// | [`invalidation`](crate::Invalidation) | the booleans `everything` and `expiring`; the list [`rules`](crate::Rule), which a single string separates with `;` |
/// | [`limits`](crate::Limits) | one for each method; `overload` is `"bypass"`, `"refuse"` (retry after 1 s) or `{ refuse = { retry_after = "1s" } }` |
/// | [`http_caching`](HttpCaching) | one for each method; `true` or `{}` turns it on with its defaults, and `false` turns it off. A bare `http_caching:` in YAML is `null`, which changes nothing |
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LayerSettings {
    mode: Setting<Mode>,
    shadow_sample: Setting<Share>,
    verify: Setting<ShareOfHits>,
    max_executions: Setting<Executions>,
    limit_bypassed: Setting<LimitSwitch>,
    ttl: Setting<Time>,
    ttl_jitter: Setting<ShareOfTtl>,
    stale_while_revalidate: Setting<Time>,
    settle: Setting<Time>,
    stale_if_error: Setting<Time>,
    cache_status: Setting<bool>,
    stream_followers: Setting<bool>,
    share_streams: Setting<bool>,
    key: Setting<KeySettings>,
    identity: Setting<IdentitySettings>,
    invalidation: Setting<InvalidationSettings>,
    limits: Setting<LimitSettings>,
    http_caching: Setting<CachingSettings>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct KeySettings {
    headers: Setting<List<Header>>,
    ignore_query: Setting<List<String>>,
    only_query: Setting<List<KeptParameter>>,
    sort_query: Setting<bool>,
    ignore_forwarded: Setting<List<Header>>,
    path_patterns: Setting<List<PathPattern>>,
    host: Setting<bool>,
    ignore_host: Setting<bool>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct CachingSettings {
    #[serde(skip)]
    is_off: bool,
    max_ttl: Setting<Time>,
    max_stale: Setting<Time>,
    revalidation_window: Setting<Time>,
    targeted_headers: Setting<List<Header>>,
    heuristic_ttl: Setting<Time>,
    cache_errors: Setting<bool>,
    store_no_cache: Setting<bool>,
    cache_ranges: Setting<bool>,
    cache_post: Setting<bool>,
    normalize_headers: Setting<bool>,
    request_directives: Setting<bool>,
}

impl Section for KeySettings {}

impl Section for CachingSettings {
    const EXPECTED: &str = "`true`, `false` or a section with fields";

    fn shorthand(text: &str) -> Option<Self> {
        bool::parse(text).ok().map(|is_on| Self { is_off: !is_on, ..Self::default() })
    }

    fn doubt_of_shorthand(text: &str) -> Option<String> {
        bool::doubt(text)
    }
}

impl<M> SingleflightLayer<M> {
    /// Applies [settings from a file](crate::settings). Settings that the file omits are left unchanged.
    pub fn settings(self, settings: &LayerSettings) -> Self {
        self.with("mode", &settings.mode, |layer, mode| layer.mode(*mode))
            .with("shadow_sample", &settings.shadow_sample, |layer, share| layer.shadow_sample(share.0))
            .with("verify", &settings.verify, |layer, share| layer.verify(share.0))
            .with("max_executions", &settings.max_executions, |layer, limit| layer.max_executions(limit))
            .with("limit_bypassed", &settings.limit_bypassed, |layer, is_on| layer.limit_bypassed(is_on.0))
            .with("ttl", &settings.ttl, |layer, time| layer.ttl(time.0))
            .with("ttl_jitter", &settings.ttl_jitter, |layer, share| layer.ttl_jitter(share.0))
            .with("stale_while_revalidate", &settings.stale_while_revalidate, |layer, time| {
                layer.stale_while_revalidate(time.0)
            })
            .with("settle", &settings.settle, |layer, time| layer.settle(time.0))
            .with("stale_if_error", &settings.stale_if_error, |layer, time| layer.stale_if_error(time.0))
            .with("cache_status", &settings.cache_status, |layer, is_on| layer.cache_status(*is_on))
            .with("stream_followers", &settings.stream_followers, |layer, is_on| layer.stream_followers(*is_on))
            .with("share_streams", &settings.share_streams, |layer, is_on| layer.share_streams(*is_on))
            .with("key", &settings.key, |layer, settings| layer.key(settings.to_closure()))
            .with("http_caching", &settings.http_caching, |layer, settings| {
                layer.map_http_caching(|caching| (!settings.is_off).then(|| settings.apply(caching)))
            })
            .with("identity", &settings.identity, |layer, settings| {
                layer.map_identity(|identity| settings.apply(identity))
            })
            .with("invalidation", &settings.invalidation, |layer, settings| {
                layer.map_invalidation(|rules| settings.apply(rules))
            })
            .with("limits", &settings.limits, |layer, settings| layer.map_limits(|limits| settings.apply(limits)))
    }
}

impl KeySettings {
    /// Reads the fields outside the closure, which would log their warnings for every request.
    fn to_closure(&self) -> impl Fn(RequestKey<'_>) -> RequestKey<'_> + use<> {
        let headers = self.headers.items("key.headers").to_vec();
        let path_patterns = self.path_patterns.items("key.path_patterns").to_vec();
        let ignore_query = self.ignore_query.items("key.ignore_query").to_vec();
        let ignore_forwarded = self.ignore_forwarded.items("key.ignore_forwarded").to_vec();
        let only_query = self.only_query.list("key.only_query").map(<[_]>::to_vec);
        let sort_query = OneWaySwitch::new("key.sort_query", &self.sort_query);
        let host = OneWaySwitch::new("key.host", &self.host);
        let ignore_host = OneWaySwitch::new("key.ignore_host", &self.ignore_host);

        move |key| {
            let key = headers.iter().fold(key, |key, name| key.header(&name.0));
            let mut key = path_patterns.iter().fold(key, |key, pattern| key.path_pattern(&pattern.0));
            // An empty list must leave the query as the client wrote it.
            if !ignore_query.is_empty() {
                key = key.ignore_query(&ignore_query);
            }
            key = sort_query.apply(key.switches.sort_query, key, RequestKey::sort_query);
            key = host.apply(key.switches.host, key, RequestKey::host);
            key = ignore_host.apply(key.switches.ignore_host, key, RequestKey::ignore_host);
            key.with_some(only_query.as_ref(), |key, names| key.only_query(names.iter().map(|name| name.0.as_str())))
                .ignore_forwarded(ignore_forwarded.iter().map(|name| name.0.as_str()))
        }
    }
}

impl CachingSettings {
    fn apply(&self, caching: HttpCaching) -> HttpCaching {
        caching
            .with("http_caching.max_ttl", &self.max_ttl, |caching, time| caching.max_ttl(time.0))
            .with("http_caching.max_stale", &self.max_stale, |caching, time| caching.max_stale(time.0))
            .with("http_caching.revalidation_window", &self.revalidation_window, |caching, time| {
                caching.revalidation_window(time.0)
            })
            .with_some(self.targeted_headers.list("http_caching.targeted_headers"), |caching, names| {
                caching.targeted_headers(names.iter().map(|name| &*name.0))
            })
            .with("http_caching.heuristic_ttl", &self.heuristic_ttl, |caching, time| caching.heuristic_ttl(time.0))
            .with("http_caching.cache_errors", &self.cache_errors, |caching, is_on| caching.cache_errors(*is_on))
            .with("http_caching.store_no_cache", &self.store_no_cache, |caching, is_on| caching.store_no_cache(*is_on))
            .with("http_caching.cache_ranges", &self.cache_ranges, |caching, is_on| caching.cache_ranges(*is_on))
            .with("http_caching.cache_post", &self.cache_post, |caching, is_on| caching.cache_post(*is_on))
            .with("http_caching.normalize_headers", &self.normalize_headers, |caching, is_on| {
                caching.normalize_headers(*is_on)
            })
            .with("http_caching.request_directives", &self.request_directives, |caching, is_on| {
                caching.request_directives(*is_on)
            })
    }
}
