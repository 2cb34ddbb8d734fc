//! Settings as people write them give the same result in every loader.

use std::{
    convert::Infallible,
    fmt::Debug,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use serde::{Deserialize, de::DeserializeOwned};
use tower::{Layer, ServiceExt, service_fn};
use tower_singleflight::{
    ExecutionLimit, Group, GrpcSingleflightLayer, HttpCaching, IdempotencyLayer, Identity, Limits, Mode, Overload,
    SingleflightLayer,
    backend::Memory,
    settings::{BackendSettings, GroupSettings, GrpcSettings, IdempotencySettings, LayerSettings},
};

/// Fields, each as its dotted path and its text without quotes.
type Fields<'a> = &'a [(&'a str, &'a str)];

/// Writes the fields for each loader, and returns what it reads.
fn load<T: DeserializeOwned>(fields: Fields<'_>) -> Vec<(&'static str, Result<T, String>)> {
    fn message(error: impl ToString) -> String {
        error.to_string()
    }
    let literal = |text: &str| match serde_json::from_str::<serde_json::Value>(text) {
        Ok(_) => text.to_owned(),
        Err(_) => serde_json::to_string(text).unwrap(),
    };

    let toml: String = fields.iter().map(|(path, text)| format!("{path} = {}\n", literal(text))).collect();
    let mut json = serde_json::json!({});
    let mut figment = figment::Figment::new();
    for (path, text) in fields {
        *path.split('.').fold(&mut json, |table, name| &mut table[name]) = literal(text).parse().unwrap();
        // This is what its provider `Env` does with a variable.
        figment = figment.merge((*path, text.parse::<figment::value::Value>().unwrap()));
    }
    let yaml = serde_norway::to_string(&json).unwrap();

    let variables = || fields.iter().map(|(path, text)| (path.to_uppercase().replace('.', "__"), (*text).to_owned()));
    let config = |parses| {
        let source = config::Environment::default().separator("__").try_parsing(parses);
        config::Config::builder().add_source(source.source(Some(variables().collect()))).build()?.try_deserialize()
    };

    let mut results = vec![
        ("toml", toml::from_str(&toml).map_err(message)),
        ("json", serde_json::from_str(&json.to_string()).map_err(message)),
        ("yaml", serde_norway::from_str(&yaml).map_err(message)),
        ("figment", figment.extract().map_err(message)),
        ("config", config(false).map_err(message)),
        ("config with try_parsing", config(true).map_err(message)),
    ];
    if fields.iter().all(|(path, _)| !path.contains('.')) {
        results.push(("envy", envy::from_iter(variables()).map_err(message)));
    }
    results
}

#[track_caller]
fn assert_reads<S: DeserializeOwned, T: Debug>(fields: Fields<'_>, apply: impl Fn(&S) -> T, expected: T) {
    for (loader, settings) in load(fields) {
        let applied = settings.map(|settings| format!("{:?}", apply(&settings)));
        assert_eq!(applied, Ok(format!("{expected:?}")), "{loader}: {fields:?}");
    }
}

#[track_caller]
fn assert_layer(fields: Fields<'_>, expected: SingleflightLayer) {
    assert_reads(fields, |settings| layer().settings(settings), expected);
}

fn layer() -> SingleflightLayer {
    SingleflightLayer::new(Memory::new(), "pages").ttl(secs(77))
}

fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn refusing(seconds: u64) -> SingleflightLayer {
    layer().limits(Limits::new().overload(Overload::Refuse { retry_after: secs(seconds) }))
}

#[test]
fn numbers_are_read_from_text() {
    assert_layer(&[("max_executions", "20"), ("ttl", "0")], layer().max_executions(20).ttl(secs(0)));
    let named = [("max_executions.name", "postgres"), ("max_executions.executions", "20")];
    assert_layer(&named, layer().max_executions(ExecutionLimit::named("postgres", 20)));

    let group = || Group::<u8>::new(Memory::new(), "values");
    let fields = [("max_waiters", "10_000"), ("max_detached", "0"), ("shadow_sample", "0.5")];
    let expected = group().max_waiters(10_000).max_detached(0).shadow_sample(0.5);
    assert_reads(&fields, |settings: &GroupSettings| group().settings(settings), expected);
}

#[test]
fn sizes_have_units() {
    let sizes =
        [("7", 7), ("64MB", 64_000_000), ("64MiB", 64 << 20), ("1.5 gib", 3 << 29), ("2Ki", 2048), ("1e3", 1000)];
    for (text, bytes) in sizes {
        let fields = [("limits.max_body", text), ("limits.max_buffered", text), ("limits.max_spooled", text)];
        assert_layer(&fields, layer().limits(Limits::new().max_body(bytes).max_buffered(bytes).max_spooled(bytes)));
    }

    let caches =
        [("near_cache", "1MB"), ("inline_limit", "1kB"), ("outage_cache.ttl", "0"), ("outage_cache.bytes", "1MiB")];
    for (loader, settings) in
        load::<BackendSettings>(&[&caches[..], &[("address", "memory://"), ("application", "shop")]].concat())
    {
        assert_eq!(settings.err(), None, "{loader}");
    }
}

#[test]
fn words_are_read_in_any_case() {
    for (text, mode) in [("OFF", Mode::Off), ("false", Mode::Off), ("Shadow", Mode::Shadow), ("true", Mode::On)] {
        assert_layer(&[("mode", text)], layer().mode(mode));
    }
    for text in ["true", "TRUE", "on", "yes", "1"] {
        assert_layer(&[("cache_status", text)], layer().cache_status(true));
    }
}

#[test]
fn overload_refuses_without_its_section() {
    assert_layer(&[("limits.overload", "refuse")], refusing(1));
    assert_layer(&[("limits.overload.refuse.retry_after", "5s")], refusing(5));
}

#[test]
fn http_caching_is_a_switch() {
    let caching = || layer().http_caching(HttpCaching::new());
    assert_layer(&[("http_caching", "true")], caching());
    assert_reads(&[("http_caching", "false")], |settings| caching().settings(settings), layer());
}

#[test]
fn lists_are_split_at_commas() {
    let identity = Identity::new().header("x-a").header("x-b").ignore_cookies(["_ga"]);
    assert_layer(&[("identity.headers", "x-a, x-b,"), ("identity.ignore_cookies", "_ga")], layer().identity(identity));

    let grpc = || GrpcSingleflightLayer::new(Memory::new(), "grpc");
    for (text, codes) in [("3, 5", &[3, 5][..]), ("5", &[5]), ("0", &[0])] {
        let expected = grpc().share_codes(codes.iter().copied());
        assert_reads(&[("share_codes", text)], |settings: &GrpcSettings| grpc().settings(settings), expected);
    }
}

#[test]
fn empty_variables_change_nothing() {
    let names = "mode ttl shadow_sample max_executions cache_status key identity limits http_caching limits.max_body limits.overload \
                 identity.headers";
    for name in names.split(' ') {
        assert_layer(&[(name, "")], layer());
    }
}

/// Fails if an empty variable erases the id from the code, if a commit of digits stops a deploy, or if two ids become one number.
#[test]
fn build_id_is_a_text() {
    for (text, expected) in [("5f0c1d2", "5f0c1d2"), ("", "any")] {
        let apply = |settings: &LayerSettings| layer().build_id("any").settings(settings);
        assert_reads(&[("build_id", text)], apply, layer().build_id(expected));
    }
    for text in ["1234567", "12e4567"] {
        for (loader, settings) in load::<LayerSettings>(&[("build_id", text)]) {
            match settings {
                Ok(read) => {
                    assert_eq!(format!("{:?}", layer().settings(&read)), format!("{:?}", layer().build_id(text)));
                }
                Err(error) => {
                    let needs_quotes = matches!(loader, "toml" | "json") || text.contains('e');
                    assert!(needs_quotes && error.contains("`build_id`"), "{loader}: {error}");
                }
            }
        }
    }
}

#[test]
fn mistakes_name_their_cause() {
    for (name, text, cause) in [
        ("ttl", "5", "time unit needed"),
        ("mode", "dry", "`on`, `off`, `shadow`"),
        ("mode", "0", "`on`, `off`, `shadow`"),
        ("max_executions", "true", "a number above 0"),
        ("limits.max_body", "64 megs", "\"64MiB\""),
        ("limits.max_body", "-1", "\"64MiB\""),
        ("limits.max_body", "0MB", "nonzero"),
        ("limits.overload", "drop", "`bypass`, `refuse`"),
        ("key.only_query", "false", "name its items"),
        ("key.headers", "x-a,b c", "\"b c\" is not a header name"),
        ("http_caching.is_off", "true", "unknown field"),
    ] {
        for (loader, settings) in load::<LayerSettings>(&[(name, text)]) {
            let error = settings.unwrap_err();
            assert!(error.contains(cause), "{loader}: {error}");
        }
    }
}

#[track_caller]
fn assert_refused<S: DeserializeOwned + Debug>(fields: Fields<'_>, remedy: &str) {
    for (loader, settings) in load::<S>(fields) {
        let error = settings.expect_err(loader);
        assert!(error.contains(&format!("invalid `{}`: ", fields[0].0)) && error.contains(remedy), "{loader}: {error}");
    }
}

/// Fails if a loader converts a value, as `config` does when it is asked for a number or a boolean, or if an error lacks its field.
#[test]
fn ambiguous_values_are_refused_with_their_field() {
    for (name, text, remedy) in [
        ("ttl", "5M", "\"5m\" for minutes, or \"5months\""),
        ("ttl", "1 30s", "give each number a unit"),
        ("limits.lease_ttl", "5M", "\"5months\""),
        ("limits.overload.refuse.retry_after", "5M", "\"5months\""),
        ("limits.spool_dir", "", "\".\" for the working directory"),
        ("limits.max_waiters", "true", "a whole number"),
        ("limits.max_detached", "off", "a whole number"),
        ("limits.max_body", "7.6", "a size such as"),
        ("limits.max_body", "7.6B", "a size such as"),
        ("verify", "true", "such as 0.01"),
        ("limit_bypassed", "20", "`max_executions = 20`"),
        ("key.only_query", "q page", "separate the items with `,`"),
        ("key.only_query", "q;page", "separate the items with `,`"),
    ] {
        assert_refused::<LayerSettings>(&[(name, text)], remedy);
    }
    assert_refused::<LayerSettings>(&[("max_executions.name", ""), ("max_executions.executions", "2")], "\"postgres\"");
    assert_refused::<BackendSettings>(&[("application", ""), ("address", "memory://")], "\"shop\"");
}

/// Fails if what an editor, a shell or a locale leaves in a value changes its meaning.
#[test]
fn typed_values_are_clean_or_refused() {
    for (name, typed, clean) in [
        ("ttl", " 1m\u{a0}30s \r", "90s"),
        ("ttl", "1 000 ms", "1s"),
        ("mode", "SHADOW\r", "shadow"),
        ("limits.max_body", "64\u{a0}MB ", "64000000"),
        ("identity.headers", "X-A,\u{a0}X-B, \r", "x-a,x-b"),
    ] {
        let (_, clean) = load(&[(name, clean)]).remove(0);
        assert_layer(&[(name, typed)], layer().settings(&clean.unwrap()));
    }

    for (name, typed, cause) in [
        ("ttl", "1,5s", "is not a duration"),
        ("ttl", "5S", "unknown time unit"),
        ("ttl", "“5s”", "is not a duration"),
        ("ttl", "\u{feff}5s", "\\u{feff}"),
        ("verify", "0,01", "such as 0.01"),
        ("cache_status", "'on'", "is not a boolean"),
        ("limits.max_waiters", "1,000", "a whole number"),
        ("limits.max_body", "1,5GiB", "a size such as"),
        ("limits.spool_dir", "'/var/spool'", "has a quote"),
        ("key.only_query", "“q,page”", "has a quote"),
        ("key.only_query", "q\u{200b}", "invisible character"),
        ("key.only_query", "q\u{1a}", "invisible character"),
    ] {
        assert_refused::<LayerSettings>(&[(name, typed)], cause);
    }

    // Docker's `--env-file` keeps quotes, and a file from Windows can leave a carriage return.
    for (application, cause) in [("\"shop\"", "has a quote"), ("shop\r", "invisible character")] {
        let variables = [("ADDRESS", "memory://"), ("APPLICATION", application)];
        let error = envy::from_iter::<_, BackendSettings>(variables.map(|(name, text)| (name.into(), text.into())));
        assert!(error.unwrap_err().to_string().contains(cause), "{application:?}");
    }
}

/// Fails if a flattened type takes the fields of the application for its own, or does not name the field of an error.
#[test]
fn flattened_settings_are_read_beside_other_fields() {
    #[derive(Debug, Deserialize)]
    struct Flattened {
        region: String,
        #[serde(flatten)]
        layer: LayerSettings,
    }

    let apply = |file: &Flattened| (file.region.clone(), layer().settings(&file.layer));
    let fields = [("region", "eu"), ("ttl", "5s"), ("mode", "off"), ("max_executions", "20"), ("settle", "")];
    assert_reads(&fields, apply, ("eu".to_owned(), layer().ttl(secs(5)).mode(Mode::Off).max_executions(20)));
    assert_refused::<Flattened>(&[("limits.max_waiters", "7.6"), ("region", "eu")], "a whole number");

    let file: Flattened = serde_norway::from_str("region: eu\nttl:\nhttp_caching:").unwrap();
    assert_eq!(format!("{:?}", apply(&file).1), format!("{:?}", layer()));
}

/// Fails if a spelling that only one loader has is lost.
#[test]
fn spellings_of_one_loader_keep_their_meaning() {
    let yaml = |file| serde_norway::from_str::<LayerSettings>(file).unwrap();
    let config = |name, value: config::Value| {
        config::Config::builder().set_override(name, value).unwrap().build().unwrap().try_deserialize().unwrap()
    };
    for (settings, expected) in [
        (yaml("ttl: 5months"), layer().ttl(secs(5 * 2_630_016))),
        (yaml("http_caching:\nlimits:\nmode:\nidentity:\n  headers:\n"), layer()),
        (yaml("limits:\n  overload: !refuse\n    retry_after: 5s"), refusing(5)),
        (yaml("mode: !shadow"), layer().mode(Mode::Shadow)),
        (
            yaml("identity: { ignore_cookies: [1.10, true] }"),
            layer().identity(Identity::new().ignore_cookies(["1.10", "true"])),
        ),
        (toml::from_str("mode = { off = {} }\nlimits.overload.bypass = {}").unwrap(), layer().mode(Mode::Off)),
        (figment::Figment::from(("mode", ())).extract().unwrap(), layer()),
        (config("limits.max_spooled", "off".into()), layer().limits(Limits::new().max_spooled(0))),
        (config("limits.max_body", 8.0.into()), layer().limits(Limits::new().max_body(8))),
    ] {
        assert_eq!(format!("{:?}", layer().settings(&settings)), format!("{expected:?}"));
    }

    let grpc = || GrpcSingleflightLayer::new(Memory::new(), "grpc").share_codes([5]);
    let settings = envy::from_iter([("SHARE_CODES".to_owned(), String::new())]).unwrap();
    assert_eq!(format!("{:?}", grpc().settings(&settings)), format!("{:?}", grpc().share_codes([])));
}

#[tokio::test(start_paused = true)]
async fn idempotency_layer_applies_its_settings() {
    let fields = [
        ("require_key", "yes"),
        ("retention", "1h"),
        ("wait_timeout", "0"),
        ("lease_ttl", "2s"),
        ("max_request_body", "4B"),
        ("max_response_body", "1MiB"),
        ("rerun_unknown", "off"),
        ("exempt", "401, 429"),
    ];
    for (loader, settings) in load::<IdempotencySettings>(&fields) {
        let layer = IdempotencyLayer::new(Memory::new(), "payments", |_| Some("ada")).settings(&settings.unwrap());
        assert!(format!("{layer:?}").contains("retention: 3600s"), "{loader}: {layer:?}");

        let calls = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&calls);
        let service = layer.layer(service_fn(move |_| {
            let status = if counter.fetch_add(1, Ordering::Relaxed) == 0 { 429 } else { 500 };
            async move { Ok::<_, Infallible>(http::Response::builder().status(status).body(String::new()).unwrap()) }
        }));

        let key = "idempotency-key";
        for (header, body, status) in
            [("x-other", "", 400), (key, "large", 413), (key, "", 429), (key, "", 500), (key, "", 500)]
        {
            let request = http::Request::post("/").header(header, "a").body(body.to_owned()).unwrap();
            assert_eq!(service.clone().oneshot(request).await.unwrap().status(), status, "{loader}");
        }
        assert_eq!(calls.load(Ordering::Relaxed), 2, "{loader}");
    }

    for (loader, settings) in load::<IdempotencySettings>(&[("exempt", "200")]) {
        assert!(settings.unwrap_err().contains("use 400 to 599"), "{loader}");
    }
}

/// `load` leaves out RON, which has a syntax of its own for options and variants.
#[test]
fn ron_reads_what_json_reads() {
    for (ron, json) in [
        (r#"(mode: Some(shadow), ttl: Some("5s"))"#, r#"{"mode": "shadow", "ttl": "5s"}"#),
        ("(ttl: None, limits: (overload: Some(bypass)))", r#"{"limits": {"overload": "bypass"}}"#),
        (
            r#"(limits: (max_body: Some(7), overload: Some(refuse(retry_after: "1s"))))"#,
            r#"{"limits": {"max_body": 7, "overload": {"refuse": {"retry_after": "1s"}}}}"#,
        ),
        (
            r#"(key: Some((headers: ["x-a"], sort_query: true, only_query: Some(["a"]))), http_caching: Some(()))"#,
            r#"{"key": {"headers": ["x-a"], "sort_query": true, "only_query": ["a"]}, "http_caching": {}}"#,
        ),
        (r#"#![enable(implicit_some)] (mode: off, ttl: "5s")"#, r#"{"mode": "off", "ttl": "5s"}"#),
    ] {
        let settings: LayerSettings = ron::from_str(ron).unwrap();
        assert_eq!(format!("{settings:?}"), format!("{:?}", serde_json::from_str::<LayerSettings>(json).unwrap()));
    }
}
