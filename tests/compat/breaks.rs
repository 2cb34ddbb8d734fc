//! What the checkout may break in a program that follows the documentation of the release. Each break needs a step in the changelog.

/// Something that works with the release, and not with the checkout.
pub struct Break {
    pub what: &'static str,
    /// The words that one step of the changelog's upgrade section contains.
    pub step: &'static [&'static str],
}

#[allow(dead_code, reason = "all lists are empty after a release")]
const fn allow(what: &'static str, step: &'static [&'static str]) -> Break {
    Break { what, step }
}

/// The public items that are removed or changed, each by one of its paths, such as `Group::expire`.
pub const ITEMS: &[Break] = &[];

/// The fields of settings that are removed, such as `Layer: limits.max_waiting`.
pub const FIELDS: &[Break] = &[];

/// One settings file of a layer, in JSON, for each kind of value that is refused.
pub const FILES: &[Break] = &[];

/// The defaults that could give a client another one's response or an outdated one, or change what a write does.
pub const DEFAULTS: &[Break] = &[
    allow("a call over a Unix socket bypasses", &["UdsConnectInfo", "ignore_extensions"]),
    allow("a response with the end of its redirects is not shared", &["RequestUri", "ignore_extensions"]),
    allow("four paths are probes on every host", &["/healthz", "no longer cached"]),
    allow("workloads and a platform's cookies no longer bypass", &["workload identity", "key.bypass()"]),
    allow("a read whose clients have left is dropped", &[".scope(|call| call)", "abandoned reads", "early refreshes"]),
    allow("replicas share a page only within one build", &["starts cold", "build_id"]),
    allow("a partition exempts no undeclared extension", &["partition_by_extension", "loses its hits"]),
    allow("a success beside an undeclared extension is not stored", &["IdempotencyLayer", "outcome-unknown"]),
    allow("an expired page replaces no error by default", &["stale_if_error", "original TTL"]),
    allow("a streamed write keeps its pages uncached", &["rule without targets", "streams its response"]),
];

pub fn all() -> impl Iterator<Item = &'static Break> {
    [ITEMS, FIELDS, FILES, DEFAULTS].into_iter().flatten()
}
