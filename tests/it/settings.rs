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
        ("http://a.test/a/1?x=1&y=2", ("referer", "/"), false),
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

#[track_caller]
fn assert_refused(error: fn(Value) -> String, field: &str, value: &Value, remedy: &str) {
    let error = error(file_with(field, value.clone()));
    assert!(error.starts_with(&format!("invalid `{field}`: ")) && error.contains(remedy), "{value}: {error}");
}

/// Fails if a list loads that would drop `q` from the key, so that two searches would share a response.
#[test]
fn ambiguous_only_query_is_refused() {
    let separators =
        json!([r#"["q", "page"]"#, "[ids[],q]", "{q}", "q page", "q;page", "q|page", "q&page", "- q\n- page"]);
    let others = json!(["${NAMES}", "$NAMES", "?q=", "q+page", "%71", "q # the search"]);
    // The lists come from a loader that splits variables at commas itself, or from YAML with curly quotes.
    let leftovers = json!([
        "[q,page]",
        "'q,page'",
        "\"\"",
        "“q”",
        ["[q", "page]"],
        ["“q”"],
        ["[\"q\"]"],
        ["page", "q'"],
        ["page", " q"],
        ["q\u{200b}"]
    ]);
    let no_names = json!(["off", "False", "null", "None", "~", "0", ",", false, [""]]);

    for (forms, remedy) in [
        (separators, ""),
        (others, "separate the items with `,`"),
        (leftovers, "remove it"),
        (no_names, "or leave the field out"),
    ] {
        for form in forms.as_array().unwrap() {
            assert_refused(error::<LayerSettings>, "key.only_query", form, remedy);
        }
    }
}

/// Fails if an item of a real list is split or dropped, or if a string keeps the spaces around its items.
#[tokio::test(start_paused = true)]
async fn only_query_keeps_the_names_that_it_lists() {
    for (form, uri) in [
        (json!(["first name"]), "/?first+name=ada"),
        (json!(["off"]), "/?off=10"),
        (json!(["a,b"]), "/?a,b=1"),
        (json!("q, ids[]"), "/?ids%5B%5D=1"),
        (json!(" page,\u{a0}q ,\r\n"), "/?q=tea"),
    ] {
        let file = file_with("key.only_query", form);
        assert!(!shares(file.clone(), [("/", &[]), (uri, &[])]).await, "{file}");
        assert!(shares(file.clone(), [(uri, &[]), (&format!("{uri}&utm=1"), &[])]).await, "{file}");
    }
}

/// Applies a valid file, and returns the error of an invalid one.
type Loader = (fn(Value), fn(Value) -> String);

const HTTP: Loader = (|file| drop(layer().settings(&read(file))), error::<LayerSettings>);
const GRPC: Loader =
    (|file| drop(GrpcSingleflightLayer::new(Memory::new(), "test").settings(&read(file))), error::<GrpcSettings>);
const GROUP: Loader =
    (|file| drop(Group::<u8>::new(Memory::new(), "test").settings(&read(file))), error::<GroupSettings>);

#[test]
fn only_ambiguous_lists_are_refused() {
    let log = Log::install();
    for ((apply, error), field, ambiguous, plain) in [
        (HTTP, "key.only_query", "[]", json!("ids[], filter[a][b], page[*, $top, dc:title, größe, n")),
        (HTTP, "key.only_query", ",", json!(["first name", "a,b", "a;b", "[0]"])),
        (HTTP, "key.only_query", "no", json!([])),
        (HTTP, "key.ignore_query", "off", json!(["off"])),
        (HTTP, "key.headers", "null", json!("x-a, x-b,")),
        (HTTP, "key.ignore_forwarded", "'x-host'", json!("x-host")),
        (HTTP, "key.path_patterns", "/a;/b/{_id}", json!("/a;v=1/{_id}, /b/{*_rest}")),
        (HTTP, "key.path_patterns", "/a /b/{_id}", json!("/a")),
        (HTTP, "identity.headers", "'x-a,x-b'", json!("x-a,x-b")),
        (HTTP, "identity.ignore_headers", "cookie|x-a", json!("x-a")),
        (HTTP, "identity.ignore_cookies", "[a,b]", json!("a,b")),
        (HTTP, "http_caching.targeted_headers", "none", json!("cdn-cache-control")),
        (HTTP, "invalidation.rules", "/a=/b|/c", json!("PUT /a/{id} = /a, /b; POST /b=")),
        (HTTP, "invalidation.rules", "/a=/b\u{200b}", json!([" /a = /b "])),
        (GRPC, "methods", "/a.B/Get;List", json!("/a.B/Get*, /a.B/List")),
        (GRPC, "share_streams", "/a.B/{Get}", json!("/a.B/*")),
        (GRPC, "writes", "/a.B/Set;Add", json!("/a.B/Set, /a.B/Add")),
        (GRPC, "metadata", "'x-a'", json!("x-a")),
        (GRPC, "share_codes", "3.4", json!([3.0, "5"])),
        (GRPC, "invalidation.rules", "/a.B/Set=/a.B/Get List", json!("/a.B/Set = /a.B/Get, /a.B/List; /a.B/Add=")),
    ] {
        apply(file_with(field, plain));
        log.assert(&[]);
        assert_refused(error, field, &json!(ambiguous), "");
    }
}

/// Fails if a switch loads in place of a number, or a number in place of a switch.
#[test]
fn confused_share_or_switch_is_refused() {
    const SWITCHES: &str = "cache_status stream_followers share_streams key.sort_query key.host key.ignore_host \
        identity.rfc9111_authorization invalidation.everything invalidation.expiring http_caching http_caching.cache_errors \
        http_caching.store_no_cache http_caching.cache_ranges http_caching.cache_post http_caching.normalize_headers \
        http_caching.request_directives";

    // The values that are confused, and those that are plain.
    let share = &[json!([true, "on", "Yes"]), json!([1, 0.01])];
    let switch = &[json!([20, "0.5", -1, "nan"]), json!([true, "off", 1, 0, 1.0])];
    let count = &[json!([true, "off", 7.6, "10.000"]), json!([0, 1, 20.0, "20.0", "1e3"])];
    let optional = &[json!([true]), json!(["off", 0])];

    let log = Log::install();
    for ((apply, error), fields, [confused, plain], remedy) in [
        (HTTP, "verify shadow_sample", share, "such as 0."),
        (GRPC, "verify shadow_sample", share, "such as 0."),
        (GROUP, "shadow_sample", share, "such as 0."),
        (HTTP, SWITCHES, switch, "`true`"),
        (GRPC, "cache_status key.ignore_host invalidation.expiring", switch, "`true`"),
        (GROUP, "hedge", switch, "`true`"),
        (HTTP, "limit_bypassed", switch, "`max_executions = "),
        (GRPC, "limit_bypassed", switch, "`max_executions = "),
        (HTTP, "limits.max_detached", count, "number"),
        (HTTP, "verify ttl_jitter limits.max_spooled", optional, "such as"),
    ] {
        for field in fields.split(' ') {
            plain.as_array().unwrap().iter().for_each(|value| apply(file_with(field, value.clone())));
            log.assert(&[]);

            confused.as_array().unwrap().iter().for_each(|value| assert_refused(error, field, value, remedy));
        }
    }
}

/// Fails if the items of a list are assigned to the fields in their order, or if the content of a variant is ignored.
#[test]
fn value_of_the_wrong_shape_is_refused() {
    for (field, value, remedy) in [
        ("key", json!(["x-plan"]), "name the fields, which are `headers`"),
        ("ttl", json!(["5s"]), "a duration such as"),
        ("ttl", json!({ "secs": 5 }), "a duration such as"),
        ("mode.off", json!(false), "only the name"),
        ("mode.shadow", json!({ "sample": 0.1 }), "only the name"),
        ("limits.overload.bypass", json!(false), "only the name"),
    ] {
        assert_refused(error::<LayerSettings>, field, &value, remedy);
    }

    let error = error::<LayerSettings>(file_with("key.headers", json!([1])));
    assert!(error.contains("expected a string in `key.headers`"), "{error}");
    let error = serde_json::from_str::<LayerSettings>(r#"{ "ttl": null, "ttl": "1s" }"#).unwrap_err();
    assert!(error.to_string().contains("duplicate field `ttl`"), "{error}");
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
        (http(json!({ "tll": "5s" })), "unknown field `tll`, expected one of `public`"),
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
        (backend(memory("outage_cache", json!({ "ttl": "1s" }))), "missing field `outage_cache.bytes`"),
        (http(json!({ "\u{feff}ttl": "5s" })), "unknown field `\\u{feff}ttl`"),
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

/// The guides write a duration as `0`, and extract an optional extension. `tests/minimal` fails here if a dependency is too old for that.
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
