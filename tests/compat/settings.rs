//! Settings files that were written for the release. They must still be accepted, and mean the same.

use std::{collections::BTreeSet, fmt::Debug, time::Duration};

use axum::{Router, body::Body, http::StatusCode};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use support::Server;
use tower::ServiceExt;
use tower_singleflight::{
    ExecutionLimit, Group, GrpcSingleflightLayer, HttpCaching, IdempotencyLayer, Identity, Invalidation, Limits, Mode,
    Overload, SingleflightLayer,
    backend::{Memory, MemoryOrRedis, Redis},
    settings::BackendSettings,
};

use crate::{
    breaks::FIELDS,
    commands::{Command, Layer, Page, Request, Settings},
    process::{Replica, Version},
    samples::{GRPC, lines, page, request},
};

/// A settings file, and what the checkout makes of it and of the builder methods for which it stands in the release.
struct Sample {
    kind: Settings,
    file: Value,
    by_file: String,
    by_methods: String,
}

/// Fails if a field is removed or renamed. The release tells its fields itself, so this needs no sample.
#[tokio::test]
async fn released_fields_are_accepted() {
    let server = Server::start_with(&[]);
    let checkout = Replica::start(Version::Checkout, &server.url(), &[]).await;
    let release = Replica::start(Version::Release, &server.url(), &[]).await;
    let mut removed = BTreeSet::new();
    for kind in [Settings::Backend, Settings::Group, Settings::Grpc, Settings::Idempotency, Settings::Layer] {
        let mut paths = fields(&release, kind, &[]).await;
        assert!(paths.len() > 5, "the error of the release does not list the fields of {kind:?}");
        assert!(is_unknown(&checkout, kind, &["invented".into()]).await, "no error names an unknown field");

        while let Some(path) = paths.pop() {
            if is_unknown(&checkout, kind, &path).await {
                removed.insert(format!("{kind:?}: {}", path.join(".")));
            }
            paths.extend(fields(&release, kind, &path).await);
        }
    }
    assert_eq!(removed, FIELDS.iter().map(|field| field.what.to_owned()).collect(), "the removed fields");
}

/// Returns the paths of the fields in a section, which the error for an unknown one lists.
async fn fields(replica: &Replica, kind: Settings, section: &[String]) -> Vec<Vec<String>> {
    let path = |field: &str| [section, &[field.to_owned()]].concat();
    let error = error(replica, kind, &with_field(&path("invented"))).await.unwrap_or_default();
    let Some(expected) = error.strip_prefix("unknown field `invented`") else { return Vec::new() };
    expected.split('`').skip(1).step_by(2).map(path).collect()
}

async fn is_unknown(replica: &Replica, kind: Settings, path: &[String]) -> bool {
    error(replica, kind, &with_field(path)).await.is_some_and(|error| error.contains("unknown field"))
}

/// Returns a file that has only this field, without a value.
fn with_field(path: &[String]) -> Value {
    path.iter().rev().fold(Value::Null, |inner, field| json!({ field: inner }))
}

pub async fn error(replica: &Replica, kind: Settings, file: &Value) -> Option<String> {
    replica.ask(Command::Parse(kind, file.to_string())).await
}

/// Fails if a value is no longer accepted, or if a field sets nothing or something else.
#[tokio::test]
async fn released_files_keep_their_meaning() {
    let server = Server::start_with(&[]);
    let release = Replica::start(Version::Release, &server.url(), &[]).await;
    let samples = [layers(), grpc_layers(), groups(), backends(&server.url()), notations(), checks(), jitters()];

    for Sample { kind, file, by_file, by_methods } in samples.into_iter().flatten() {
        assert_eq!(error(&release, kind, &file).await, None, "the release refuses {file}");
        assert_eq!(by_file, by_methods, "{file}");
    }
}

/// Fails if one of these fields, which `Debug` does not show, no longer decides the response to a retry.
#[tokio::test(start_paused = true)]
async fn idempotency_files_keep_their_meaning() {
    for (file, header, expected) in [
        (json!({}), "x-no-key", (409, false)),
        (json!({ "require_key": true }), "x-no-key", (400, false)),
        (json!({}), "idempotency-key", (409, true)),
        (json!({ "exempt": [401, 409] }), "idempotency-key", (409, false)),
        (json!({ "max_request_body": 1 }), "idempotency-key", (413, false)),
        (json!({ "max_response_body": 1 }), "idempotency-key", (500, true)),
    ] {
        let layer = idempotency_layer().settings(&serde_json::from_value(file.clone()).unwrap());
        let app = Router::new().fallback(async || (StatusCode::CONFLICT, "later")).layer(layer);
        let send =
            || app.clone().oneshot(http::Request::post("/").header(header, "7").body(Body::from("pay")).unwrap());

        axum::body::to_bytes(send().await.unwrap().into_body(), usize::MAX).await.unwrap();
        let retry = send().await.unwrap();
        assert_eq!((retry.status().as_u16(), retry.headers().contains_key("idempotent-replayed")), expected, "{file}");
    }
}

fn idempotency_layer() -> IdempotencyLayer {
    IdempotencyLayer::new(Memory::new(), "payments", |_| Some("ada"))
}

fn sample<S: DeserializeOwned, T: Debug>(
    kind: Settings,
    file: Value,
    apply: impl Fn(&S) -> T,
    by_methods: T,
) -> Sample {
    let settings = serde_json::from_str(&file.to_string()).unwrap_or_else(|error| panic!("{error}: {file}"));
    Sample { kind, file, by_file: format!("{:?}", apply(&settings)), by_methods: format!("{by_methods:?}") }
}

fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn identity() -> (Value, Identity) {
    let file = json!({
        "headers": ["X-User"], "ignore_headers": ["x-b3-*"], "ignore_cookies": ["_ga", "_ga_*"], "rfc9111_authorization": true,
    });
    let identity = Identity::new().ignore_header("x-b3-*").header("x-user").ignore_cookies(["_ga", "_ga_*"]);
    (file, identity.rfc9111_authorization())
}

fn limits() -> (Value, Limits) {
    let file = json!({
        "wait_timeout": "2s", "max_work": "3s", "lease_ttl": "4s", "uncacheable_ttl": "5s", "body_timeout": "6s", "max_body": 7,
        "max_buffered": 8, "max_spooled": 9, "spool_dir": "spool", "join_window": "10s", "max_waiters": 11, "max_detached": 12,
        "overload": { "refuse": { "retry_after": "13s" } },
    });
    let limits = Limits::new().wait_timeout(secs(2)).max_work(secs(3)).lease_ttl(secs(4)).uncacheable_ttl(secs(5));
    let limits = limits.body_timeout(secs(6)).max_body(7).max_buffered(8).max_spooled(9).spool_dir("spool");
    let limits = limits.join_window(secs(10)).max_waiters(11).max_detached(12);
    (file, limits.overload(Overload::Refuse { retry_after: secs(13) }))
}

fn layers() -> Vec<Sample> {
    // What the code has set stays unless the file replaces it.
    let layer = || SingleflightLayer::new(Memory::new(), "pages").ttl(secs(77)).limits(limits().1);
    let sample = |file, by_methods| sample(Settings::Layer, file, |settings| layer().settings(settings), by_methods);
    let caching = |file, caching| sample(json!({ "http_caching": file }), layer().http_caching(caching));
    let new = HttpCaching::new;

    let mut samples = vec![
        sample(json!({}), layer()),
        sample(
            json!({ "mode": "on", "max_executions": 3, "shadow_sample": 1, "ttl": null }),
            layer().max_executions(3),
        ),
        sample(json!({ "mode": "off", "cache_status": true }), layer().mode(Mode::Off).cache_status(true)),
        sample(
            json!({
                "mode": "shadow", "shadow_sample": 0.25, "max_executions": { "name": "postgres", "executions": 20 },
                "stale_while_revalidate": "2s", "stale_if_error": "3s", "stream_followers": false, "identity": identity().0,
            }),
            layer()
                .mode(Mode::Shadow)
                .shadow_sample(0.25)
                .max_executions(ExecutionLimit::named("postgres", 20))
                .stale_while_revalidate(secs(2))
                .stale_if_error(secs(3))
                .stream_followers(false)
                .identity(identity().1),
        ),
        sample(
            json!({ "limits": {
                "overload": "bypass", "lease_ttl": "10ms", "uncacheable_ttl": "0s", "join_window": "0s", "max_spooled": 0, "max_detached": 0,
            } }),
            layer().limits(
                (limits().1.overload(Overload::Bypass).lease_ttl(Duration::from_millis(10)))
                    .uncacheable_ttl(Duration::ZERO)
                    .join_window(Duration::ZERO)
                    .max_spooled(0)
                    .max_detached(0),
            ),
        ),
        caching(json!({}), new()),
        caching(
            json!({
                "max_ttl": "1s", "max_stale": "2s", "revalidation_window": "3s", "heuristic_ttl": "4s",
                "targeted_headers": ["CDN-Cache-Control", "edge-control"],
            }),
            (new().max_ttl(secs(1)).max_stale(secs(2)).revalidation_window(secs(3)).heuristic_ttl(secs(4)))
                .targeted_headers(["cdn-cache-control", "edge-control"]),
        ),
        caching(json!({ "cache_errors": true }), new().cache_errors(true)),
        caching(json!({ "store_no_cache": true }), new().store_no_cache(true)),
        caching(json!({ "cache_ranges": true }), new().cache_ranges(true)),
        caching(json!({ "cache_post": true }), new().cache_post(true)),
        caching(json!({ "normalize_headers": true }), new().normalize_headers(true)),
        caching(json!({ "request_directives": true }), new().request_directives(true)),
    ];

    let durations = [
        ("0s", 0),
        ("5000us", 5),
        ("250ms", 250),
        ("1.5s", 1500),
        ("10 seconds", 10_000),
        ("1m 30s", 90_000),
        ("5min", 300_000),
        ("1h30m", 5_400_000),
        ("2days", 172_800_000),
        ("1w", 604_800_000),
    ];
    samples.extend(
        durations.map(|(text, millis)| sample(json!({ "ttl": text }), layer().ttl(Duration::from_millis(millis)))),
    );
    samples
}

fn grpc_layers() -> Vec<Sample> {
    let layer = || GrpcSingleflightLayer::new(Memory::new(), "grpc");
    let sample = |file, by_methods| sample(Settings::Grpc, file, |settings| layer().settings(settings), by_methods);
    let file = json!({
        "mode": "shadow", "shadow_sample": 0.25, "max_executions": 3, "ttl": "1s", "stale_while_revalidate": "2s", "stale_if_error": "3s",
        "cache_status": true, "share_streams": ["/shop.Catalog/Watch"], "share_codes": [3, 5, 6, 9, 11, 12], "identity": identity().0,
        "limits": limits().0,
    });
    let by_methods = layer().mode(Mode::Shadow).shadow_sample(0.25).max_executions(3).ttl(secs(1));
    let by_methods = by_methods.stale_while_revalidate(secs(2)).stale_if_error(secs(3)).cache_status(true);
    let by_methods = by_methods.share_streams(["/shop.Catalog/Watch"]).share_codes([3, 5, 6, 9, 11, 12]);
    vec![sample(json!({}), layer()), sample(file, by_methods.identity(identity().1).limits(limits().1))]
}

fn groups() -> Vec<Sample> {
    let group = || Group::<u8>::new(Memory::new(), "values").ttl(secs(77));
    let sample = |file, by_methods| sample(Settings::Group, file, |settings| group().settings(settings), by_methods);
    let file = json!({
        "mode": "shadow", "shadow_sample": 0.25, "ttl": "1s", "stale_while_revalidate": "2s", "lease_ttl": "3s", "wait_timeout": "4s",
        "max_work": "5s", "max_waiters": 6, "max_detached": 7, "max_executions": 8,
    });
    let by_methods = group().mode(Mode::Shadow).shadow_sample(0.25).ttl(secs(1)).stale_while_revalidate(secs(2));
    let by_methods = by_methods.lease_ttl(secs(3)).wait_timeout(secs(4)).max_work(secs(5));
    vec![sample(json!({}), group()), sample(file, by_methods.max_waiters(6).max_detached(7).max_executions(8))]
}

/// `Debug` shows neither the near cache nor the outage cache. The test of the metrics takes both from a file.
fn backends(url: &str) -> Vec<Sample> {
    let connect = |settings: &BackendSettings| settings.connect_lazy().unwrap();
    let sample = |file, by_methods| sample(Settings::Backend, file, connect, by_methods);
    let file = json!({
        "address": url, "application": "blog", "connect_timeout": "11s", "budget": "12s", "command_timeout": "13s", "transfer_timeout": "14s",
        "state_retention": "15s", "breaker_pause": "16s", "inline_limit": 17, "near_cache": 0, "outage_cache": { "ttl": "0s", "bytes": 0 },
    });
    let redis = Redis::builder("blog").connect_timeout(secs(11)).budget(secs(12)).command_timeout(secs(13));
    let redis = redis.transfer_timeout(secs(14)).state_retention(secs(15)).breaker_pause(secs(16)).inline_limit(17);
    vec![
        sample(file, redis.connect_lazy(url).unwrap().into()),
        sample(json!({ "address": url, "application": "shop" }), MemoryOrRedis::connect_lazy(url, "shop").unwrap()),
        sample(json!({ "address": "memory://", "application": "shop", "budget": "1s" }), Memory::new().into()),
    ]
}

/// Returns samples for `settle`, for idempotency keys, and for each notation. `invalidation.rs` has the samples for the section `invalidation`.
fn notations() -> Vec<Sample> {
    let layer = || SingleflightLayer::new(Memory::new(), "pages").ttl(secs(77));
    let grpc = || GrpcSingleflightLayer::new(Memory::new(), "grpc");
    let group = || Group::<u8>::new(Memory::new(), "values");
    let of_layer = |file, by_methods| sample(Settings::Layer, file, |settings| layer().settings(settings), by_methods);
    let of_limits = |file, limits| of_layer(json!({ "limits": file }), layer().limits(limits));
    let settle = || json!({ "settle": "9s" });
    let idempotency = json!({
        "require_key": true, "retention": "2h", "wait_timeout": "3s", "lease_ttl": "4s", "max_request_body": "5kB",
        "max_response_body": "6KiB", "rerun_unknown": true, "exempt": "401, 429",
    });
    let keys = idempotency_layer().require_key(true).retention(secs(7200)).wait_timeout(secs(3)).lease_ttl(secs(4));
    let keys = keys.max_request_body(5000).max_response_body(6144).rerun_unknown(true);

    vec![
        of_layer(settle(), layer().settle(secs(9))),
        sample(Settings::Grpc, settle(), |settings| grpc().settings(settings), grpc().settle(secs(9))),
        sample(Settings::Group, settle(), |settings| group().settings(settings), group().settle(secs(9))),
        sample(Settings::Idempotency, idempotency, |settings| idempotency_layer().settings(settings), keys),
        of_layer(json!({ "ttl": 0, "mode": false }), layer().ttl(Duration::ZERO).mode(Mode::Off)),
        of_layer(json!({ "ttl": "", "http_caching": false }), layer()),
        of_layer(json!({ "http_caching": true }), layer().http_caching(HttpCaching::new())),
        of_layer(
            json!({ "mode": "SHADOW", "max_executions": "20", "cache_status": "Yes", "stream_followers": 0 }),
            layer().mode(Mode::Shadow).max_executions(20).cache_status(true).stream_followers(false),
        ),
        of_layer(
            json!({ "identity": { "ignore_cookies": "_ga, _ga_*" } }),
            layer().identity(Identity::new().ignore_cookies(["_ga", "_ga_*"])),
        ),
        of_limits(json!({ "overload": "refuse" }), Limits::new().overload(Overload::Refuse { retry_after: secs(1) })),
        of_limits(
            json!({ "max_body": "64k", "max_buffered": "64MB", "max_spooled": "1.5GiB" }),
            Limits::new().max_body(64_000).max_buffered(64_000_000).max_spooled(3 << 29),
        ),
    ]
}

/// Returns samples for `verify` and `limit_bypassed`.
fn checks() -> Vec<Sample> {
    let file = json!({
        "verify": 0.25, "max_executions": 3, "limit_bypassed": true, "limits": { "max_waiters": 11 }, "invalidation": { "expiring": true },
    });
    let limits = || Limits::new().max_waiters(11);
    let layer = || SingleflightLayer::new(Memory::new(), "pages");
    let grpc = || GrpcSingleflightLayer::new(Memory::new(), "grpc");

    vec![
        sample(
            Settings::Layer,
            file.clone(),
            |settings| layer().settings(settings),
            layer()
                .verify(0.25)
                .max_executions(3)
                .limit_bypassed(true)
                .limits(limits())
                .invalidation(Invalidation::new().expiring()),
        ),
        sample(
            Settings::Grpc,
            file,
            |settings| grpc().settings(settings),
            grpc().verify(0.25).max_executions(3).limit_bypassed(true).limits(limits()).expiring(),
        ),
    ]
}

/// Returns samples for `ttl_jitter`, and for the errors and hedges of a group.
fn jitters() -> Vec<Sample> {
    let jitter = || json!({ "ttl_jitter": 0.25 });
    let layer = || SingleflightLayer::new(Memory::new(), "pages");
    let grpc = || GrpcSingleflightLayer::new(Memory::new(), "grpc");
    let group = || Group::<u8>::new(Memory::new(), "values");

    vec![
        sample(Settings::Layer, jitter(), |settings| layer().settings(settings), layer().ttl_jitter(0.25)),
        sample(Settings::Grpc, jitter(), |settings| grpc().settings(settings), grpc().ttl_jitter(0.25)),
        sample(
            Settings::Group,
            json!({ "ttl_jitter": 0.25, "stale_if_error": "9s", "hedge": true }),
            |settings| group().settings(settings),
            group().ttl_jitter(0.25).stale_if_error(secs(9)).hedge(true),
        ),
    ]
}

/// Returns responses of layers whose keys come from a file. `Debug` does not show such settings, but a response in a fixture
/// is only a hit while each of them means the same.
pub fn pages() -> Vec<(Request, Page)> {
    let get = |file: Value, path, headers| request(Layer::FromFile(file.to_string()), "GET", path, headers, "");
    let with_key = |key: Value, path, headers| get(json!({ "ttl": "1day", "key": key }), path, headers);
    let query = json!({ "headers": ["x-plan"], "ignore_query": ["utm_*"], "sort_query": true, "host": true });
    let ignoring = json!({
        "only_query": ["size"], "ignore_forwarded": ["x-forwarded-proto"], "path_patterns": ["/users/{id}/{_version}"], "ignore_host": true,
    });
    let grpc = json!({
        "ttl": "1day", "methods": ["/shop.Catalog/Fi*"], "metadata": ["x-theme"], "max_message": 70_000, "key": { "ignore_host": true },
    });
    // It is longer than the default of `max_message`.
    let message = format!("\0\0\x01\x02\0{}", "x".repeat(0x1_0200));
    let metadata = [GRPC, ("te", "trailers"), ("x-theme", "dark")];

    vec![
        (with_key(query, "/search?q=hats&utm_source=mail&color=red", &[("x-plan", "gold")]), page(&[], "by its query")),
        (with_key(ignoring, "/users/7/v3?size=64&t=1", &[("x-forwarded-proto", "https")]), page(&[], "by a pattern")),
        (with_key(json!({ "only_query": [] }), "/any?t=1", &[]), page(&[], "without its query")),
        (with_key(json!({ "ignore_query": [] }), "/all?b=%20&&a", &[]), page(&[], "with its query as it was sent")),
        (get(json!({ "ttl": "1day", "share_streams": true }), "/feed", &[("last-event-id", "7")]), page(&[], "a feed")),
        (
            request(Layer::GrpcFromFile(grpc.to_string()), "POST", "/shop.Catalog/Find", &metadata, &message),
            Page { trailers: lines(&[("grpc-status", "0")]), ..page(&[GRPC], "\0\0\0\0\x05reply") },
        ),
    ]
}
