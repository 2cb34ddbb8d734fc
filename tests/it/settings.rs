//! Settings from a file, and a backend from an address.

use axum::{Extension, Router};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use support::log::Log;
use tower::Layer;
use tower_singleflight::{
    ExecutionLimit, Group, GrpcSingleflightLayer, HttpCaching, Identity, Invalidation, Limits, Mode, Mutex, Overload,
    RecentWrite, SingleflightLayer,
    backend::{ErrorKind, Memory, MemoryOrRedis},
    settings::{BackendSettings, GroupSettings, GrpcSettings, LayerSettings},
};

use crate::{
    grpc::support as grpc,
    http::support::{Calls, app, call_number, get, is_hit, layer, millis, request, secs, send, text},
};

fn read<T: DeserializeOwned>(file: Value) -> T {
    serde_json::from_value(file).unwrap()
}

#[track_caller]
fn error<T: DeserializeOwned + std::fmt::Debug>(file: Value) -> String {
    serde_json::from_str::<T>(&file.to_string()).unwrap_err().to_string()
}

/// Returns a file with one field, such as `key.host`.
fn file_with(field: &str, value: Value) -> Value {
    field.rsplit('.').fold(value, |value, name| json!({ name: value }))
}

/// Fails if a field sets nothing, or another setting than its method.
#[test]
fn fields_equal_their_methods() {
    let settings = read(json!({
        "mode": "shadow", "max_executions": { "name": "postgres", "executions": 20 }, "shadow_sample": 0.5, "ttl": "1m 30s", "stale_while_revalidate": "2s", "stale_if_error": "1h",
        "cache_status": true, "stream_followers": false, "limit_bypassed": true,
        "identity": { "headers": ["x-a"], "ignore_headers": ["x-b*"], "ignore_cookies": ["_ga"], "rfc9111_authorization": true },
        "limits": {
            "wait_timeout": "250ms", "max_work": "3s", "lease_ttl": "4s", "uncacheable_ttl": "5s", "body_timeout": "6s", "max_body": 7,
            "max_buffered": 8, "max_spooled": 9, "spool_dir": "spool", "join_window": "10s", "max_waiters": 11, "max_detached": 12,
            "overload": { "refuse": { "retry_after": "13s" } },
        },
        "http_caching": {
            "max_ttl": "1s", "max_stale": "2s", "revalidation_window": "3s", "targeted_headers": ["x-c"], "heuristic_ttl": "4s",
            "cache_errors": true, "store_no_cache": true, "cache_ranges": true, "cache_post": true, "normalize_headers": true,
            "request_directives": true,
        },
    }));
    let limits = Limits::new().wait_timeout(millis(250)).max_work(secs(3)).lease_ttl(secs(4)).uncacheable_ttl(secs(5));
    let limits = limits.body_timeout(secs(6)).max_body(7).max_buffered(8).max_spooled(9).spool_dir("spool");
    let limits = limits.join_window(secs(10)).max_waiters(11).max_detached(12);
    let caching = HttpCaching::new().max_ttl(secs(1)).max_stale(secs(2)).revalidation_window(secs(3));
    let caching = caching.targeted_headers(["x-c"]).heuristic_ttl(secs(4)).cache_errors(true).store_no_cache(true);
    let by_methods = layer()
        .mode(Mode::Shadow)
        .shadow_sample(0.5)
        .max_executions(ExecutionLimit::named("postgres", 20))
        .ttl(secs(90))
        .stale_while_revalidate(secs(2))
        .stale_if_error(secs(3600))
        .cache_status(true)
        .stream_followers(false)
        .limit_bypassed(true)
        .identity(Identity::new().ignore_header("x-b*").header("x-a").ignore_cookies(["_ga"]).rfc9111_authorization())
        .limits(limits.overload(Overload::Refuse { retry_after: secs(13) }))
        .http_caching(caching.cache_ranges(true).cache_post(true).normalize_headers(true).request_directives(true));
    assert_eq!(format!("{:?}", layer().settings(&settings)), format!("{by_methods:?}"));
    assert_eq!(format!("{:?}", by_methods.clone().settings(&read(json!({})))), format!("{by_methods:?}"));

    let settings = read(json!({
        "mode": "off", "shadow_sample": 0.5, "ttl": "1s", "stale_while_revalidate": "2s", "lease_ttl": "3s", "wait_timeout": "4s",
        "max_work": "5s", "max_waiters": 6, "max_detached": 7, "max_executions": 8,
    }));
    let group = || Group::<u8>::new(Memory::new(), "users");
    let by_methods =
        group().mode(Mode::Off).shadow_sample(0.5).ttl(secs(1)).stale_while_revalidate(secs(2)).lease_ttl(secs(3));
    let by_methods =
        by_methods.wait_timeout(secs(4)).max_work(secs(5)).max_waiters(6).max_detached(7).max_executions(8);
    assert_eq!(format!("{:?}", group().settings(&settings)), format!("{by_methods:?}"));
}

/// Fails if a file drops the partition of the code, which would share pages between users.
#[tokio::test(start_paused = true)]
async fn key_and_identity_add_to_the_code() {
    let settings = read(json!({
        "ttl": "1m",
        "identity": { "ignore_cookies": ["_ga"] },
        "key": {
            "headers": ["x-plan"], "ignore_query": ["utm_*"], "sort_query": true, "ignore_forwarded": ["correlation_id"],
            "path_patterns": ["/a/{_version}"], "ignore_host": true,
        },
    }));
    let per_user = Identity::new().partition_by(|request| request.headers.get("x-who").cloned());
    let app = app(&layer().identity(per_user).settings(&settings), &Calls::default(), call_number);

    for (uri, line, is_shared) in [
        ("http://a.test/a/1?x=1&y=2", ("accept", "*/*"), false),
        ("http://b.test/a/2?y=2&utm_a=1&x=1", ("cookie", "_ga=1"), true),
        ("http://a.test/a/1?x=1&y=2", ("correlation_id", "1"), true),
        ("http://a.test/a/1?x=1&y=2", ("x-plan", "gold"), false),
        ("http://a.test/a/1?x=1&y=2", ("x-who", "ada"), false),
    ] {
        assert_eq!(is_hit(&send(&app, request("GET", uri, &[line], "")).await), is_shared, "{uri} {line:?}");
    }
}

/// The closure owns the strings, as after reading them from a file.
#[tokio::test(start_paused = true)]
async fn key_accepts_owned_strings() {
    let (pattern, names) = (String::from("/a/{_version}"), vec![String::from("utm_*"), String::from("correlation_id")]);
    let layer =
        layer().ttl(secs(60)).key(move |key| key.path_pattern(&pattern).ignore_query(&names).ignore_forwarded(&names));
    let app = app(&layer, &Calls::default(), call_number);
    send(&app, get("/a/1")).await;
    assert!(is_hit(&send(&app, request("GET", "/a/2?utm_a=1", &[("correlation_id", "1")], "")).await));
}

#[tokio::test(start_paused = true)]
async fn grpc_layer_reads_its_methods() {
    let settings = read(
        json!({ "methods": ["/hello.Greeter/Say*"], "metadata": ["x-region"], "ttl": "5s", "key": { "ignore_host": true } }),
    );
    let layer = GrpcSingleflightLayer::new(Memory::new(), "test").settings(&settings);
    let server = grpc::server(&layer, &Calls::default(), |_, _, _| grpc::ok("hello"));
    for (host, region, is_shared) in [("a", "eu", false), ("b", "eu", true), ("a", "us", false)] {
        let mut call = grpc::request(&[("x-region", region)], grpc::message("ada"));
        *call.uri_mut() = format!("http://{host}.test/hello.Greeter/SayHello").parse().unwrap();
        assert_eq!(is_hit(&grpc::send(&server, call).await), is_shared);
    }
}

/// Returns whether the second of two requests is a hit, each with its URI and headers.
async fn shares(file: Value, requests: [(&str, &[(&str, &str)]); 2]) -> bool {
    let app = app(&layer().ttl(secs(60)).settings(&read(file)), &Calls::default(), call_number);
    let [first, second] = requests.map(|(uri, headers)| request("GET", uri, headers, ""));
    send(&app, first).await;
    is_hit(&send(&app, second).await)
}

/// Fails if two searches share a page, or if the warning is missing or repeated for each request.
#[tokio::test(start_paused = true)]
async fn ambiguous_only_query_keeps_searches_apart() {
    let log = Log::install();
    let lists = [
        r#"["q", "page"]"#,
        "[q,page]",
        "[q]",
        "[ids[],q]",
        "'q,page'",
        "{q}",
        "q page",
        "q;page",
        "q|page",
        "q&page",
        "- q\n- page",
    ];
    let others = ["off", "False", "null", "None", "~", "0", "\"\"", "${NAMES}", "$NAMES", "?q=", "q+page", "%71"];
    // The last is `[q,page]` from a loader that splits variables at commas itself.
    for form in lists.iter().chain(&others).map(|form| json!(form)).chain([json!(["[q", "page]"])]) {
        let file = json!({ "key": { "only_query": form } });
        assert!(!shares(file, [("/?q=tea", &[]), ("/?q=jam", &[])]).await, "{form}");
        log.assert(&[&["WARN", "`key.only_query`"]]);
    }
    for form in lists {
        let file = json!({ "key": { "only_query": form } });
        assert!(shares(file, [("/?q=tea", &[]), ("/?q=tea&utm=1", &[])]).await, "{form}");
    }
}

/// Fails if a guess at what was meant shares a response that the literal reading keeps apart.
#[tokio::test(start_paused = true)]
async fn ambiguous_list_never_shares_more() {
    let log = Log::install();
    for (section, field, form, uri, headers) in [
        ("key", "only_query", "first name", "/?first+name=ada", &[][..]),
        ("key", "only_query", "off", "/?off=10", &[]),
        ("key", "ignore_query", "[a,b]", "/?a=1", &[]),
        ("key", "ignore_forwarded", "'x-host'", "/", &[("x-host", "a")]),
        ("identity", "ignore_cookies", "[a,b]", "/", &[("cookie", "a=1")]),
        ("identity", "ignore_headers", "cookie|x-a", "/", &[("cookie", "a=1")]),
        ("identity", "headers", "'x-a,x-b'", "/", &[("x-a", "ada")]),
    ] {
        assert!(!shares(json!({ section: { field: form } }), [("/", &[]), (uri, headers)]).await, "{field}");
        // A request that bypasses has its own warning.
        let name = format!("`{section}.{field}`");
        assert_eq!(log.take().iter().filter(|line| line.contains(&name)).count(), 1, "{name}");
    }
}

#[test]
fn only_ambiguous_lists_are_logged() {
    let log = Log::install();
    let http: fn(Value) = |file| drop(layer().settings(&read(file)));
    let grpc: fn(Value) = |file| drop(GrpcSingleflightLayer::new(Memory::new(), "test").settings(&read(file)));
    for (apply, field, ambiguous, plain) in [
        (http, "key.only_query", "[]", json!("ids[], filter[a][b], page[*, $top, dc:title, größe, n")),
        (http, "key.only_query", ",", json!(["first name", "a,b", "a;b", "[0]"])),
        (http, "key.only_query", "no", json!([])),
        (http, "key.ignore_query", "off", json!(["off"])),
        (http, "key.headers", "null", json!("x-a, x-b,")),
        (http, "key.path_patterns", "/a;/b/{_id}", json!("/a;v=1/{_id}, /b/{*_rest}")),
        (http, "key.path_patterns", "/a /b/{_id}", json!("/a")),
        (http, "http_caching.targeted_headers", "none", json!("cdn-cache-control")),
        (http, "invalidation.rules", "/a=/b|/c", json!("PUT /a/{id} = /a, /b; POST /b=")),
        (grpc, "methods", "/a.B/Get;List", json!("/a.B/Get*, /a.B/List")),
        (grpc, "share_streams", "/a.B/{Get}", json!("/a.B/*")),
        (grpc, "writes", "/a.B/Set;Add", json!("/a.B/Set, /a.B/Add")),
        (grpc, "metadata", "'x-a'", json!("x-a")),
        (grpc, "invalidation.rules", "/a.B/Set=/a.B/Get List", json!("/a.B/Set = /a.B/Get, /a.B/List; /a.B/Add=")),
    ] {
        apply(file_with(field, plain));
        log.assert(&[]);
        apply(file_with(field, json!(ambiguous)));
        let warning = ["WARN", &format!("`{field}`")];
        if ambiguous == "/a=/b|/c" {
            log.assert(&[&warning, &["WARN", "does not have axum's syntax"]]);
        } else {
            log.assert(&[&warning]);
        }
    }
}

/// Fails if a switch in place of a number, or a number in place of a switch, is refused or applied without a word about its field.
#[test]
fn confused_share_or_switch_loads_and_warns() {
    const SWITCHES: &str = "cache_status stream_followers share_streams key.sort_query key.host key.ignore_host \
        identity.rfc9111_authorization invalidation.everything invalidation.expiring http_caching http_caching.cache_errors \
        http_caching.store_no_cache http_caching.cache_ranges http_caching.cache_post http_caching.normalize_headers \
        http_caching.request_directives";

    let log = Log::install();
    let http: fn(Value) = |file| drop(layer().settings(&read(file)));
    let grpc: fn(Value) = |file| drop(GrpcSingleflightLayer::new(Memory::new(), "test").settings(&read(file)));
    let group: fn(Value) = |file| drop(Group::<u8>::new(Memory::new(), "test").settings(&read(file)));

    // The values that are confused, and those that are plain.
    let share = &[json!([true, "on", "Yes"]), json!([1, 0.01])];
    let switch = &[json!([20, "0.5", -1]), json!([true, "off", 1, 0])];
    let count = &[json!([true, "off"]), json!([0, 1])];
    let optional = &[json!([true]), json!(["off", 0])];
    for (apply, fields, [confused, plain], remedy) in [
        (http, "verify shadow_sample", share, "such as 0."),
        (grpc, "verify shadow_sample", share, "such as 0."),
        (group, "shadow_sample", share, "such as 0."),
        (http, SWITCHES, switch, "`true` or `false`"),
        (grpc, "cache_status key.ignore_host invalidation.expiring", switch, "`true` or `false`"),
        (group, "hedge", switch, "`true` or `false`"),
        (http, "limit_bypassed", switch, "`max_executions = "),
        (grpc, "limit_bypassed", switch, "`max_executions = "),
        (http, "limits.max_detached", count, "whole number"),
        (http, "verify limits.max_spooled", optional, "write"),
    ] {
        for field in fields.split(' ') {
            plain.as_array().unwrap().iter().for_each(|value| apply(file_with(field, value.clone())));
            log.assert(&[]);

            for value in confused.as_array().unwrap() {
                apply(file_with(field, value.clone()));
                log.assert(&[&["WARN", &format!("`{field}`"), remedy]]);
            }
        }
    }
}

/// Fails if a switch that cannot work is silent, or if the order of the settings causes a warning.
#[tokio::test(start_paused = true)]
async fn switch_without_effect_is_named_once() {
    let log = Log::install();
    let no_window = HttpCaching::new().revalidation_window(secs(0));
    for (code, field, value) in [
        (layer(), "limit_bypassed", true),
        (layer().http_caching(no_window), "http_caching.store_no_cache", true),
        (layer().invalidation(Invalidation::none()), "http_caching.cache_post", true),
        (layer().identity(Identity::new().rfc9111_authorization()), "identity.rfc9111_authorization", false),
        (layer().key(|key| key.part("a").host()), "key.host", false),
        (layer().key(|key| key.part("a").ignore_host()), "key.ignore_host", false),
        (layer().settings(&read(file_with("key.sort_query", json!(true)))), "key.sort_query", false),
    ] {
        let settings = read(file_with(field, json!(value)));
        let serve = async |layer: SingleflightLayer| {
            for _ in 0..2 {
                send(&app(&layer, &Calls::default(), call_number), get("/")).await;
            }
        };

        serve(code.settings(&settings)).await;
        log.assert(&[&["WARN", field.rsplit('.').next().unwrap(), "no effect"]]);
        serve(layer().settings(&settings).max_executions(1)).await;
        log.assert(&[]);
    }

    drop(GrpcSingleflightLayer::new(Memory::new(), "test").methods(["/a.B/Get"]).limit_bypassed(true).layer(()));
    log.assert(&[&["WARN", "`limit_bypassed`", "`max_executions`"]]);
}

/// Fails if a mistake is ignored, or panics later when it is applied.
#[test]
fn mistakes_are_errors_with_a_remedy() {
    let [http, grpc, group, backend] =
        [error::<LayerSettings>, error::<GrpcSettings>, error::<GroupSettings>, error::<BackendSettings>];
    let memory = |name: &str, value: Value| json!({ "address": "memory://", "application": "shop", name: value });
    for (error, expected) in [
        (http(json!({ "tll": "5s" })), "unknown field `tll`, expected one of `mode`"),
        (http(json!({ "limits": { "max_bodies": 1 } })), "unknown field `max_bodies`"),
        (http(json!({ "key": { "ignore": [] } })), "unknown field `ignore`"),
        (http(json!({ "ttl": 5 })), "time unit needed"),
        (http(json!({ "ttl": "5" })), "\"5\" is not a duration such as \"250ms\""),
        (http(json!({ "mode": "dry" })), "`on`, `off`, `shadow`"),
        (http(json!({ "shadow_sample": 10 })), "above 0 and up to 1"),
        (http(json!({ "limits": { "wait_timeout": "0s" } })), "use more than zero"),
        (http(json!({ "limits": { "max_body": 0 } })), "nonzero"),
        (http(json!({ "key": { "headers": ["a b"] } })), "is not a header name"),
        (http(json!({ "key": { "path_patterns": ["/{id"] } })), "is not a pattern"),
        (http(json!({ "identity": { "ignore_cookies": ["a=b"] } })), "is not a cookie name"),
        (http(json!({ "max_executions": 0 })), "a number above 0, or the fields"),
        (grpc(json!({ "methods": ["SayHello"] })), "is not a method such as"),
        (grpc(json!({ "share_codes": [14] })), "use 3, 5"),
        (group(json!({ "lease_ttl": "1ms" })), "at least 10ms"),
        (backend(json!({ "address": "memory://" })), "missing field `application`"),
        (backend(memory("breaker_pause", json!("0s"))), "use more than zero"),
        (backend(memory("inline_limit", json!(0))), "nonzero"),
    ] {
        assert!(error.contains(expected), "{error}");
    }
}

/// Fails if a name that is close to that of a field is accepted, or if its error does not offer the field.
#[test]
fn unknown_field_lists_the_known_ones() {
    for (error, field, known) in [
        (error::<BackendSettings> as fn(Value) -> String, "body_timeout", "`transfer_timeout`"),
        (error::<LayerSettings>, "limits.max_waiting", "`max_waiters`"),
        (error::<LayerSettings>, "invalidation.expire", "`expiring`"),
        (error::<GrpcSettings>, "invalidation.expire", "`expiring`"),
    ] {
        let error = error(file_with(field, json!(1)));
        assert!(error.starts_with("unknown field") && error.contains(known), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn memory_address_serves_layers_and_locks() {
    let settings: BackendSettings = read(json!({ "address": "memory://", "application": "shop", "budget": "1s" }));
    let backend = settings.connect().await.unwrap();
    let app = app(&SingleflightLayer::new(backend.clone(), "test").ttl(secs(60)), &Calls::default(), call_number);
    send(&app, get("/")).await;
    assert!(is_hit(&send(&app, get("/")).await));

    let _guard = Mutex::new(backend.clone(), "job").lock().await.unwrap();
    assert!(Mutex::new(backend, "job").try_lock().await.is_err());
}

#[test]
fn wrong_address_is_an_error_without_the_password() {
    let error = MemoryOrRedis::connect_lazy("memory", "shop").unwrap_err();
    assert_eq!((error.kind(), error.to_string().contains("exactly \"memory://\"")), (ErrorKind::Config, true));

    let settings: BackendSettings = read(json!({ "address": "rdis://:s3cret@127.0.0.1/", "application": "shop" }));
    assert!(!format!("{settings:?} {:?}", settings.connect_lazy().unwrap_err()).contains("s3cret"));
}

/// The guides write a duration as `0`, and extract an optional extension. The tier `minimal` fails here if a dependency is too old for that.
#[tokio::test(start_paused = true)]
async fn handler_sees_a_recent_write_unless_settle_is_zero() {
    for (settle, expected) in [("10s", "true"), ("0", "false")] {
        let handler = async |written: Option<Extension<RecentWrite>>| written.is_some().to_string();
        let layer = layer().settings(&read(json!({ "ttl": "1m", "settle": settle })));
        let app = Router::new().fallback(handler).layer(layer);

        send(&app, request("PUT", "/", &[], "")).await;
        assert_eq!(text(send(&app, get("/")).await).await, expected);
    }
}
