//! What the checkout may break in a program that follows the documentation of the release. Each break needs a step in the changelog.

/// Something that works with the release, and not with the checkout.
pub struct Break {
    pub what: &'static str,
    /// The words that one step of the changelog's upgrade section contains.
    pub step: &'static [&'static str],
}

const fn allow(what: &'static str, step: &'static [&'static str]) -> Break {
    Break { what, step }
}

/// The public items that are removed or changed, each by one of its paths.
pub const ITEMS: &[Break] = &[
    allow("Limits::max_waiting", &["`Limits::max_waiting`", "`max_waiters`"]),
    allow("backend::redis::RedisBuilder::body_timeout", &["`RedisBuilder::body_timeout`", "`transfer_timeout`"]),
    allow("GrpcSingleflightLayer::invalidate", &["`GrpcSingleflightLayer::invalidate`", "`rule`"]),
    allow(
        "GrpcSingleflightLayer::expire_on_write",
        &["`GrpcSingleflightLayer::expire_on_write(true)`", "`expiring()`"],
    ),
    allow("Invalidation::expire", &["`Invalidation::expire`", "`expiring`"]),
    allow("Group::expire", &["`Group::expire(key)`", "`expiring().invalidate(key)`"]),
    allow("Group::expire_tags", &["`Group::expire_tags(tags)`", "`expiring().purge_tags(tags)`"]),
    allow("docs::operations", &["`docs::operations`", "`docs::observability`"]),
    allow("docs::failure_modes", &["`docs::failure_modes`", "`docs::guarantees`"]),
    allow("docs::choosing", &["`docs::choosing`", "`docs::getting_started`"]),
    allow("docs::coming_from", &["`docs::coming_from`", "`docs::comparison`"]),
    allow("docs::configuration", &["`docs::configuration`", "`settings`"]),
    allow("docs::custom_backends", &["`docs::custom_backends`", "`backend`"]),
    allow("docs::deployment", &["`docs::deployment`", "`docs::production`"]),
    allow("docs::http_rules", &["`docs::http_rules`", "`HttpCaching`"]),
    allow("docs::idempotency", &["`docs::idempotency`", "`docs::locks`"]),
    allow("docs::performance", &["`docs::performance`", "`benches/README.md`"]),
    allow("docs::rollout", &["`docs::rollout`", "`middleware`"]),
    allow("docs::security", &["`docs::security`", "`docs::guarantees`"]),
    allow("docs::stability", &["`docs::stability`", "`docs::guarantees`"]),
    allow("docs::streams", &["`docs::streams`", "`middleware`"]),
];

/// The fields of settings that are removed.
pub const FIELDS: &[Break] = &[
    allow("Backend: body_timeout", &["`body_timeout` of a backend", "`transfer_timeout`"]),
    allow("Grpc: invalidation.expire", &["`invalidation.expire`", "`invalidation.expiring`"]),
    allow("Grpc: limits.max_waiting", &["`limits.max_waiting`", "`limits.max_waiters`"]),
    allow("Layer: invalidation.expire", &["`invalidation.expire`", "`invalidation.expiring`"]),
    allow("Layer: limits.max_waiting", &["`limits.max_waiting`", "`limits.max_waiters`"]),
];

/// One settings file of a layer for each kind of value that is refused.
pub const FILES: &[Break] = &[
    allow(r#"{ "invalidation": { "rules": "/a=/products*" } }"#, &["`/products*`", "`/products/{*rest}`"]),
    allow(r#"{ "invalidation": { "rules": "/a=/products/[id]" } }"#, &["`/products/[id]`", "`/products/{id}`"]),
    allow(r#"{ "invalidation": { "rules": ["/c=/a;/b"] } }"#, &["`/a;/b`", "one target for each route"]),
    allow(r#"{ "ttl": "5M" }"#, &["`\"5M\"`", "`\"5months\"`"]),
    allow(r#"{ "ttl": "1 30s" }"#, &["`\"1 30s\"`", "`\"1m 30s\"`"]),
    allow(r#"{ "limits": { "max_waiters": 7.6 } }"#, &["`7.6`", "a whole number"]),
    allow(r#"{ "verify": true }"#, &["`true` for `verify`", "`0.01`"]),
    allow(r#"{ "limit_bypassed": 20 }"#, &["`limit_bypassed = 20`", "`max_executions`"]),
    allow(r#"{ "key": { "only_query": "q page" } }"#, &["`\"q page\"`", "`\"q, page\"`"]),
    allow(r#"{ "key": { "only_query": "none" } }"#, &["`none` for a list", "no field"]),
    allow(r#"{ "key": { "only_query": [""] } }"#, &["`only_query = [\"\"]`", "`[]` if you meant that"]),
    allow(r#"{ "key": { "only_query": ["q", " page"] } }"#, &["`[\"q\", \" page\"]`", "the bare name"]),
    allow(r#"{ "limits": { "spool_dir": "" } }"#, &["an empty", "`spool_dir`", "`\".\"`"]),
    allow(r#"{ "max_executions": ["postgres", 20] }"#, &["a list for a section", "named fields"]),
    allow(r#"{ "mode": { "off": false } }"#, &["`mode = { off = false }`", "`\"off\"`"]),
];

/// The defaults that could give a client another one's response or an outdated one, or change what a write does.
pub const DEFAULTS: &[Break] = &[
    allow("pages of the release are misses", &["starts cold", "`mode(Mode::Shadow)`"]),
    allow("headers are in the key", &["a header that splits a page", "`ignore_headers`"]),
    allow("unknown extensions bypass", &["an extension that is equal", "`ignore_extensions`"]),
    allow("a clone's gRPC methods replace", &["first `methods` on a clone"]),
    allow("outgoing calls without a host", &["`outgoing()`", "`key.part(address)`"]),
    allow("a write ends with its client", &["ends when its client leaves", "`Group::write`", "spawned task"]),
    allow("a write invalidates everything", &["an empty rule", "`Invalidation::new().own_uri()`", "`writes`"]),
    allow("a parameter binds behind the same segment", &["`purge_all`", "follows different segments"]),
    allow("a 4xx invalidates", &["402 or 409", "`PurgeTags` count at any status"]),
    allow("an unknown extension delays a receipt", &["`IdempotencyLayer`", "its own `ignore_extensions`"]),
    allow("failures are not replayed", &["`exempt` defaults to 401 and 429", "`outcome-unknown`"]),
    allow("an evicting server is refused", &["`allkeys-*`", "`volatile-lru`", "`accept_eviction(true)`"]),
    allow("a guard renews", &["`auto_renew(false)`", "relies on its expiry"]),
];

pub fn all() -> impl Iterator<Item = &'static Break> {
    [ITEMS, FIELDS, FILES, DEFAULTS].into_iter().flatten()
}
