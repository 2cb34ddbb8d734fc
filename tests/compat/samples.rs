//! One sample of each kind of key, record and response, which one replica writes and another one must open whole.
//!
//! The fixtures contain these samples, so a sample cannot change once it is recorded. A new one is for the next [`Fixture`].

use std::{fmt::Write, sync::LazyLock};

use sha2::{Digest, Sha256};

use crate::{
    audiences,
    commands::{Command, Key, Layer, Lines, Page, Request, Served, Value},
    fixture::Fixture,
    groups, idempotency, invalidation, nesting, permits,
    process::Replica,
    settings, shadow,
};

pub const GRPC: (&str, &str) = ("content-type", "application/grpc");
const JSON: (&str, &str) = ("content-type", "application/json");

pub fn lines(lines: &[(&str, &str)]) -> Lines {
    lines.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect()
}

pub fn request(layer: Layer, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> Request {
    let uri = format!("http://shop.example{path}");
    Request { layer, method: method.to_owned(), uri, headers: lines(headers), body: body.to_owned() }
}

pub fn get(path: &str, headers: &[(&str, &str)]) -> Request {
    request(Layer::Plain, "GET", path, headers, "")
}

pub fn page(headers: &[(&str, &str)], body: &str) -> Page {
    Page { status: 200, headers: lines(headers), body: body.to_owned(), trailers: Lines::new() }
}

pub fn value(text: &str, tags: &[&str]) -> Value {
    Value { text: text.to_owned(), tags: tags.iter().map(|&tag| tag.to_owned()).collect() }
}

/// Returns text that compression does not shorten, and that is the same in every run.
pub fn noise(length: usize) -> String {
    // Hashing is slow without optimization.
    static NOISE: LazyLock<String> = LazyLock::new(|| {
        let bytes = (0_u32..).flat_map(|block| Sha256::digest(block.to_be_bytes()));
        bytes.map(char::from).filter(char::is_ascii_alphanumeric).take(200_000).collect()
    });
    NOISE[..length].to_owned()
}

/// Returns text that compression shortens.
fn rows(count: usize) -> String {
    (0..count).fold(String::new(), |mut text, row| {
        writeln!(text, "row {} of the catalog", row % 10).unwrap();
        text
    })
}

/// Requests with the responses that are cached for them.
fn pages() -> Vec<(Request, Page)> {
    let headers = [
        ("content-type", "text/html; charset=utf-8"),
        ("etag", "\"v1\""),
        ("last-modified", "Sat, 21 Nov 2026 12:00:00 GMT"),
        ("link", "</a.css>; rel=preload"),
        ("link", "</b.css>; rel=preload"),
        ("x-city", "Århus"),
    ];
    let forwarded = [("x-forwarded-proto", "https"), ("x-forwarded-host", "www.shop.example")];
    let trace = [("traceparent", "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01")];
    let vary = [("vary", "accept-language")];
    let keyed = |user| {
        let headers = [("x-theme", "dark"), ("authorization", user)];
        request(Layer::Keyed, "GET", "/search?q=hats&utm_source=mail&color=red", &headers, "")
    };
    let declared =
        [("cache-control", "max-age=86400, stale-while-revalidate=60, stale-if-error=600"), ("etag", "\"a\"")];
    let targeted = [("cache-control", "no-store"), ("cdn-cache-control", "max-age=86400")];
    let normalized = [("cache-control", "max-age=86400"), ("vary", "accept-encoding")];
    let part = [("cache-control", "max-age=86400"), ("etag", "\"film\""), ("content-range", "bytes 2-5/10")];
    let rfc = |path, headers| request(Layer::HttpCaching, "GET", path, headers, "");
    let post = |layer, body| request(layer, "POST", "/query", &[JSON], body);
    let call = request(
        Layer::Grpc,
        "POST",
        "/shop.Catalog/Find",
        &[GRPC, ("te", "trailers"), ("x-theme", "dark")],
        "\0\0\0\0\x03ask",
    );

    vec![
        (get("/small?a=1&b=%20", &[]), page(&headers, "<p>small</p>")),
        (Request { uri: "http://127.0.0.1:3000/local".into(), ..get("", &[]) }, page(&[], "addressed by IP")),
        (get("/forwarded", &forwarded), page(&[], "behind a proxy")),
        (get("/traced", &trace), page(&[], "with the id of a trace")),
        (get("/empty", &[]), Page { status: 204, ..page(&[], "") }),
        (get("/moved", &[]), Page { status: 301, ..page(&[("location", "/small")], "") }),
        (get("/trailers", &[]), Page { trailers: lines(&[("x-checksum", "7")]), ..page(&[], "with trailers") }),
        (get("/compressed", &[]), page(&[], &rows(10_000))),
        (get("/incompressible", &[]), page(&[], &noise(10_000))),
        (get("/tagged", &[]), page(&[("cache-groups", "\"kept\", \"also kept\"")], "with tags")),
        (get("/languages", &[("accept-language", "da")]), page(&vary, "dansk")),
        (get("/languages", &[("accept-language", "de")]), page(&vary, "Deutsch")),
        (keyed("Bearer ada"), page(&[], "for Ada")),
        (keyed("Bearer bob"), page(&[], "for Bob")),
        (request(Layer::Ignoring, "GET", "/users/7/avatar/v3?size=64&t=1", &forwarded[..1], ""), page(&[], "avatar")),
        (request(Layer::Nested, "GET", "/nested/page", &[], ""), page(&[], "below a prefix")),
        (post(Layer::FirstWord, "hats and more"), page(&[], "by a function")),
        (rfc("/declared", &[]), page(&declared, "with its own lifetimes")),
        (rfc("/targeted", &[]), page(&targeted, "for caches only")),
        (rfc("/normalized", &[("accept-encoding", "gzip,br")]), page(&normalized, "for two codings")),
        (rfc("/film", &[("range", "bytes=2-5")]), Page { status: 206, ..page(&part, "2345") }),
        (post(Layer::Digest, "any body"), page(&[], "by the whole body")),
        (post(Layer::Json, r#"{"q": {"b": 1.50, "a": "hats"}, "id": 1}"#), page(&[], "by a pointer")),
        (
            post(Layer::Graphql, r#"{"query": "{ hats }", "variables": {"n": 1}}"#),
            page(&[JSON], r#"{"data":{"hats":1}}"#),
        ),
        (
            call,
            Page { trailers: lines(&[("grpc-status", "0"), ("x-cost", "3")]), ..page(&[GRPC], "\0\0\0\0\x05reply") },
        ),
    ]
}

/// Returns the cached responses that a fixture has.
fn pages_of(fixture: Fixture) -> Vec<(Request, Page)> {
    let mut pages = pages();
    if fixture >= Fixture::Idempotency {
        let feed = |headers| request(Layer::SharingStreams, "GET", "/feed", headers, "");
        pages.push((feed(&[("accept", "text/event-stream")]), page(&[], "for a client that accepts events")));
        pages.push((feed(&[("last-event-id", "7")]), page(&[], "after an event")));
        pages.extend(settings::pages());
    }
    if fixture >= Fixture::Depths {
        let upstream = |uri: &str| Request { uri: uri.into(), ..request(Layer::Outgoing, "GET", "", &[], "") };
        let call =
            request(Layer::GrpcOutgoing, "POST", "/shop.Catalog/Find", &[GRPC, ("te", "trailers")], "\0\0\0\0\x03ask");
        pages.extend([
            (upstream("http://127.0.0.1:3000/rates"), page(&[], "of one upstream")),
            (upstream("http://127.0.0.1:3001/rates"), page(&[], "of another upstream")),
            (call, invalidation::grpc_reply("by a message key")),
            (get("/fragment", &[("hx-request", "true"), ("hx-target", "cart")]), page(&[], "for htmx")),
        ]);
    }
    if fixture >= Fixture::Audiences {
        pages.extend([
            (get("/fragment", &[("accept", "text/vnd.turbo-stream.html, text/html")]), page(&[], "for Turbo")),
            (get("/fragment", &[("accept", "text/x-component")]), page(&[], "for React")),
            (request(Layer::Jittered, "GET", "/jittered", &[], ""), page(&[], "with a shortened TTL")),
        ]);
    }
    pages
}

/// Returns the keys that a fixture has, with the values that their work returns.
fn values_of(fixture: Fixture) -> Vec<(Key, Value)> {
    let mut values = vec![
        (Key::Number(7), value("by number", &[])),
        (Key::Negative(-7), value("by a signed number", &[])),
        (Key::Version2(7), value("of version 2", &[])),
        (Key::Text("Århus".into()), value("by text", &["kept"])),
        (Key::Pair("tenant".into(), 7), value("by tuple", &[])),
        (Key::Number(8), value(&rows(1000), &[])),
    ];
    if fixture >= Fixture::Audiences {
        values.extend([
            (Key::Optional(None), value("by none", &[])),
            (Key::Optional(Some((7, true))), value("by true", &[])),
            (Key::Optional(Some((7, false))), value("by false", &[])),
            (Key::Jittered(9), value("with a shortened TTL", &[])),
        ]);
    }
    values
}

/// Requests for responses that were 1000 s old when they were stored, with their `Cache-Control`.
fn aged() -> [(Request, &'static str); 3] {
    let get = |path| request(Layer::HttpCaching, "GET", path, &[], "");
    [
        (get("/fresh"), "max-age=86400"),
        (get("/stale"), "max-age=100, stale-while-revalidate=86400"),
        (get("/expiring"), "max-age=1002, stale-if-error=86400"),
    ]
}

const PUT: Key = Key::Number(100);
const JOB: Key = Key::Number(101);
const BEFORE_PURGE_ALL: Key = Key::Number(102);
const BEFORE_PURGE_TAG: Key = Key::Number(103);
const AFTER_PURGE_TAG: Key = Key::Number(104);

/// Stores all samples. Some of them are then purged or invalidated in a way that leaves their records in Redis.
pub async fn write(replica: &Replica) {
    replica.run(&BEFORE_PURGE_ALL, &value("old", &["kept"])).await;
    replica.execute(Command::PurgeAll).await;
    // These come first, because they invalidate all replies of a layer that later samples use.
    invalidation::write_wide(replica).await;

    for (request, page) in pages_of(Fixture::Release) {
        let served = replica.request(&request, &page).await;
        assert_eq!(served.outcome, "led", "{request:?}");
    }
    for (request, cache_control) in aged() {
        replica.request(&request, &page(&[("cache-control", cache_control), ("age", "1000")], "aged")).await;
    }
    for (key, value) in values_of(Fixture::Release) {
        assert_eq!(replica.run(&key, &value).await.outcome, "led", "{key:?}");
    }
    replica.execute(Command::Put { key: PUT, value: value("put", &[]) }).await;
    let _: Value = replica.ask(Command::RunStrict { key: JOB, value: value("done", &[]) }).await;

    replica.run(&BEFORE_PURGE_TAG, &value("old", &["purged"])).await;
    replica.request(&get("/purged", &[]), &page(&[("cache-groups", "\"purged\"")], "old")).await;
    replica.execute(Command::PurgeTag("purged".into())).await;
    replica.run(&AFTER_PURGE_TAG, &value("after the purge", &["purged"])).await;

    for language in ["da", "de"] {
        let request = get("/invalidated", &[("accept-language", language)]);
        replica.request(&request, &page(&[("vary", "accept-language")], "old")).await;
    }
    replica.execute(Command::InvalidateUri(get("/invalidated", &[]).uri)).await;

    idempotency::write(replica).await;
    shadow::write(replica).await;
    permits::use_each_limit(replica, 200).await;
    idempotency::write_uploads(replica).await;
    invalidation::write(replica).await;
    nesting::write_depths(replica).await;
    invalidation::write_provisional(replica).await;
    audiences::write(replica).await;
    groups::write(replica).await;
    invalidation::write_by_group(replica).await;
    shadow::write_json(replica).await;
    write_by_default_key(replica).await;
}

fn by_default_key(method: &str, path: &str, shop: &str) -> Request {
    request(Layer::DefaultKey, method, path, &[("x-shop", shop)], "")
}

/// Stores two pages whose keys have the request's headers, and invalidates one of them.
async fn write_by_default_key(replica: &Replica) {
    for path in ["/kept", "/written"] {
        assert_eq!(replica.request(&by_default_key("GET", path, "a"), &page(&[], "old")).await.outcome, "led");
    }
    replica.request(&by_default_key("PUT", "/written", "b"), &page(&[], "")).await;
}

/// Fails if such a page returns after its invalidation, or answers a request with other headers.
async fn assert_default_key_misses(replica: &Replica) {
    for (path, shop) in [("/written", "a"), ("/kept", "b")] {
        assert_eq!(replica.request(&by_default_key("GET", path, shop), &page(&[], "new")).await.content.body, "new");
    }
}

/// Fails unless all that [`write`] has stored for every build is a complete hit, and all else is a miss: what it has removed, and the
/// pages of its own build.
pub async fn assert_open(replica: &Replica, fixture: Fixture) {
    assert_pages_open(replica, fixture).await;
    assert_open_apart_from_pages(replica, fixture).await;

    if fixture >= Fixture::Idempotency {
        shadow::assert_open(replica).await;
    }
    if fixture >= Fixture::Rules {
        invalidation::assert_open(replica).await;
    }
    if fixture >= Fixture::Depths {
        nesting::assert_depths_miss(replica).await;
    }
    if fixture >= Fixture::Audiences {
        invalidation::assert_provisional_misses(replica).await;
        audiences::write(replica).await;
        audiences::assert_stay_apart(replica).await;
        shadow::assert_json_is_not_compared(replica).await;
    }
}

/// The same beside a replica that has just written the samples. Their pages may be hits or misses.
pub async fn assert_open_beside_the_writer(replica: &Replica) {
    for (request, page) in pages_of(Fixture::Release) {
        assert_whole(replica.request(&request, &page).await.content, &page);
    }
    assert_open_apart_from_pages(replica, Fixture::Release).await;

    invalidation::assert_nothing_is_outdated(replica).await;
    nesting::assert_depths_stay_apart(replica).await;
    audiences::assert_stay_apart(replica).await;
}

/// Checks the samples that need no page to be a hit: values, jobs, idempotency keys, and the pages that were removed.
async fn assert_open_apart_from_pages(replica: &Replica, fixture: Fixture) {
    let new_page = page(&[("vary", "accept-language")], "new");
    let new_value = value("new", &[]);

    let others = [(PUT, value("put", &[])), (AFTER_PURGE_TAG, value("after the purge", &["purged"]))];
    for (key, content) in values_of(fixture).into_iter().chain(others) {
        assert_eq!(replica.run(&key, &new_value).await, Served { outcome: "hit".into(), content }, "{key:?}");
    }
    let job: Value = replica.ask(Command::RunStrict { key: JOB, value: new_value.clone() }).await;
    assert_eq!(job.text, "done", "a job that has run must not run again");

    for key in [BEFORE_PURGE_ALL, BEFORE_PURGE_TAG] {
        assert_eq!(replica.run(&key, &new_value).await.content, new_value, "{key:?} was purged");
    }
    let languages = ["da", "de"].map(|language| get("/invalidated", &[("accept-language", language)]));
    for request in [get("/purged", &[])].into_iter().chain(languages) {
        assert_eq!(replica.request(&request, &new_page).await.content.body, "new", "{request:?} was removed");
    }

    if fixture >= Fixture::Idempotency {
        idempotency::assert_open(replica, fixture).await;
        permits::use_each_limit(replica, 300).await;
    }
    if fixture >= Fixture::Rules {
        idempotency::assert_uploads_open(replica).await;
    }
    if fixture >= Fixture::Audiences {
        groups::assert_open(replica).await;
        invalidation::assert_group_writes_open(replica).await;
    }
    if fixture >= Fixture::Flights {
        invalidation::assert_wide_open(replica).await;
    }
    if fixture >= Fixture::Release {
        assert_default_key_misses(replica).await;
    }
}

/// Fails if a page of another build is served, even in place of an error, or if it keeps a new response from being cached. An upstream's
/// response is for all builds, unless it does not record its access.
async fn assert_pages_open(replica: &Replica, fixture: Fixture) {
    for (request, page) in pages_of(fixture) {
        let is_hit = fixture.has_marked_pages() && matches!(request.layer, Layer::Outgoing | Layer::GrpcOutgoing);
        let executions = replica.executions().await + u64::from(!is_hit);
        for outcome in [if is_hit { "hit" } else { "led" }, "hit"] {
            let served = replica.request(&request, &page).await;
            assert_eq!((&*served.outcome, replica.executions().await), (outcome, executions), "{request:?}");
            assert_whole(served.content, &page);
        }
    }
    for (request, _) in aged() {
        let served = replica.request(&request, &Page { status: 503, ..page(&[], "an error") }).await;
        assert_eq!(served.content.body, "an error", "{request:?}");
    }
}

/// Fails unless `served` equals `page`, apart from headers that the layer or the router adds.
#[track_caller]
pub fn assert_whole(mut served: Page, page: &Page) {
    served.headers.retain(|(name, _)| page.headers.iter().any(|(expected, _)| name == expected));
    assert_eq!((served.status, &served.headers, &served.trailers), (page.status, &page.headers, &page.trailers));
    assert!(served.body == page.body, "expected {:.100}, got {:.100}", page.body, served.body);
}
