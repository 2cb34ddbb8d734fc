//! Writes that name a page, a method or a tag in another way than the read or the rule does.

use axum::{
    extract::Request,
    response::{AppendHeaders, IntoResponse},
};
use http::{Method, StatusCode};
use tower::ServiceExt;
use tower_singleflight::{Group, Invalidation, SingleflightLayer, backend::Memory, middleware::TagHeader};

use super::support::{self, Calls, app, get_with, is_hit, own_uri, request, secs, send};

type Lines = &'static [(&'static str, &'static str)];

const HOST: (&str, &str) = ("host", "a.test");

/// A cached page, and the headers of the response to a write.
#[derive(Clone, Copy, Default)]
struct Page {
    path: &'static str,
    headers: Lines,
    reply: Lines,
}

impl Page {
    fn at(path: &'static str) -> Self {
        Self { path, ..Self::default() }
    }

    async fn is_invalidated_by(self, layer: SingleflightLayer, write: Request) -> bool {
        self.is_gone_after(layer, async |app| drop(app.oneshot(write).await)).await
    }

    async fn is_gone_after(self, layer: SingleflightLayer, write: impl AsyncFnOnce(axum::Router)) -> bool {
        let append = |lines: Lines| AppendHeaders(lines.iter().map(|(name, line)| (*name, line.as_bytes())));
        let app = app(&layer.ttl(secs(600)), &Calls::default(), move |request, _| match *request.method() {
            Method::GET => append(self.headers).into_response(),
            _ => (StatusCode::CREATED, append(self.reply)).into_response(),
        });
        let hits = async || is_hit(&send(&app, get_with(self.path, HOST.0, HOST.1)).await);
        assert_eq!([hits().await, hits().await], [false, true]);

        write(app.clone()).await;
        !hits().await
    }
}

fn layer() -> SingleflightLayer {
    support::layer().invalidation(own_uri())
}

fn post(uri: &str) -> Request {
    request("POST", uri, &[HOST], "")
}

#[tokio::test(start_paused = true)]
async fn catch_all_ignores_a_trailing_slash() {
    for (rule, write, read, expected) in [
        ("/docs/{*path}=/docs/{*path}", "/docs/guide", "/docs/guide/", true),
        ("/docs/{*path}=/docs/{*path}", "/docs/a/b/", "/docs/a/b", true),
        ("/edit/{path}=/docs/{*path}", "/edit/guide", "/docs/guide/", true),
        ("/edit/{*path}=/docs/{path}/history", "/edit/guide/", "/docs/guide/history", true),
        ("/docs/{*path}=/docs/{*path}", "/docs/guide", "/docs/guide/more", false),
    ] {
        let layer = layer().invalidation(Invalidation::new().rule(rule.parse().unwrap()));
        assert_eq!(Page::at(read).is_invalidated_by(layer, post(write)).await, expected, "{rule} {write} {read}");
    }
}

/// Fails unless both methods count, because the layer cannot know whether the application obeys an override.
#[tokio::test(start_paused = true)]
async fn overridden_write_has_the_rules_of_both_methods() {
    for (query, line, expected) in [
        ("", ("x-http-method-override", "DELETE"), [true, true, false, true]),
        ("", ("x_method_override", "delete"), [true, true, false, true]),
        ("?a=b&%5FMethod=DELETE", ("accept", "*/*"), [true, true, false, true]),
        // No rule names this method, so `everything` applies.
        ("", ("x-http-method", "PUT"), [true; 4]),
        ("", ("x-http-method-override", "GET"), [true, false, false, false]),
    ] {
        for (read, expected) in ["/posted", "/deleted", "/other", "/items/7/member"].into_iter().zip(expected) {
            let rules = Invalidation::new().everything().collections();
            let rules = rules.route("POST /items/{id}", ["/posted"]).route("DELETE /items/{id}", ["/deleted"]);
            let write = request("POST", &format!("/items/7{query}"), &[HOST, line], "");
            let is_gone = Page::at(read).is_invalidated_by(layer().invalidation(rules), write).await;
            assert_eq!(is_gone, expected, "{query} {line:?} {read}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn location_is_resolved_before_it_is_compared() {
    let cases: [(Lines, _, _); 8] = [
        (&[("location", "https://a.test:443/items/7")], "/items/7", true),
        (&[("content-location", "http://A.test:80/items/7")], "/items/7", true),
        (&[("location", "//a.test:443/items/7")], "/items/7", true),
        (&[("location", "https://a.test/new/../items/./7#top")], "/items/7", true),
        (&[("location", "items/caf\u{e9} 7")], "/items/caf%C3%A9%207", true),
        (&[("location", "https://a.test?page=2")], "/?page=2", true),
        (&[("location", "https://a.test:8443/items/7")], "/items/7", false),
        (&[("location", "https://b.test:443/items/7")], "/items/7", false),
    ];
    for (reply, read, expected) in cases {
        let page = Page { reply, ..Page::at(read) };
        assert_eq!(page.is_invalidated_by(layer(), post("/items")).await, expected, "{reply:?}");
    }
}

/// A server must accept this form, and ignore `Host` beside it (RFC 9112 §3.2.2).
#[tokio::test(start_paused = true)]
async fn write_in_absolute_form_invalidates_the_page_in_origin_form() {
    for (uri, host, expected) in [
        ("http://a.test/report/1", "a.test", true),
        ("https://a.test:443/report/1", "proxy.test", true),
        ("http://b.test/report/1", "b.test", false),
    ] {
        let write = request("DELETE", uri, &[("host", host)], "");
        assert_eq!(Page::at("/report/1").is_invalidated_by(layer(), write).await, expected, "{uri}");
    }

    let tagged = Page { path: "/", headers: &[("cache-groups", "a")], reply: &[("cache-group-invalidation", "a")] };
    let located = Page { reply: &[("location", "https://a.test/")], ..Page::at("/") };
    for page in [tagged, located] {
        assert!(page.is_invalidated_by(layer(), post("http://a.test/edit")).await);
    }
}

#[tokio::test(start_paused = true)]
async fn semicolon_separates_groups() {
    let page = Page { path: "/", headers: &[("cache-groups", "a; b")], reply: &[("cache-group-invalidation", "c; b")] };
    assert!(page.is_invalidated_by(layer(), post("/edit")).await);
}

/// Fails if a purge misses a `Cache-Tag` in another case, or if the tags from other sources stop being exact.
#[tokio::test(start_paused = true)]
async fn purge_ignores_the_case_of_cache_tag_only() {
    let cases: [(Lines, _); 3] = [
        (&[("cache-tag", "Item-A")], true),
        (&[("cache-tag", "item-a")], true),
        (&[("surrogate-key", "item-a")], false),
    ];
    for (headers, expected) in cases {
        let page = Page { path: "/", headers, reply: &[("cache-group-invalidation", "ITEM-a")] };
        let layer = |memory: &Memory| {
            let layer = SingleflightLayer::new(memory.clone(), "test").invalidation(own_uri());
            layer.tag_header(TagHeader::cache_tag()).tag_header(TagHeader::surrogate_key())
        };
        assert_eq!(page.is_invalidated_by(layer(&Memory::new()), post("/edit")).await, expected);

        let memory = Memory::new();
        let by_handle = async |_| layer(&memory.replica()).handle().purge_tag("ITEM-a").await.unwrap();
        assert_eq!(page.is_gone_after(layer(&memory), by_handle).await, expected);

        // A process without the setting purges the exact spelling. The lower case works there too.
        for name in [headers[0].1, "item-a"] {
            let memory = Memory::new();
            let by_job = async |_| Group::<u8>::new(memory.replica(), "job").purge_tag(name).await.unwrap();
            assert!(page.is_gone_after(layer(&memory), by_job).await, "{name}");
        }
    }
}

/// Fails if a rule tells two spellings of one id apart, in either direction, or takes two ids for one.
#[tokio::test(start_paused = true)]
async fn rule_ignores_how_an_id_is_spelt() {
    const UUID: &str = "/items/0b7e5c1a-9f3d-4c2e-8a6b-1d2f3e4a5b6c";
    let cases = [
        ("/items/7", "/items/007", true),
        ("/items/+7", "/items/%2B07", true),
        ("/items/-7", "/items/-07", true),
        ("/items/0", "/items/-00", true),
        ("/items/beef", "/items/0BEEF", true),
        ("/items/%C3%A4pfel", "/items/%C3%84PFEL", true),
        (UUID, "/items/0B7E5C1A9F3D4C2E8A6B1D2F3E4A5B6C", true),
        ("/files/a/7", "/files/A/07/", true),
        ("/items/7", "/items/70", false),
        ("/items/7", "/items/-7", false),
        ("/items/red-hat", "/items/redhat", false),
        ("/Items/7", "/items/7", false),
    ];
    for (one, other, is_same) in cases {
        for (read, written) in [(one, other), (other, one)] {
            let rules = own_uri().route("/items/{id}", ["/items/{id}"]).route("/files/{*path}", ["/files/{*path}"]);
            let write = request("PUT", written, &[HOST], "");
            let is_invalidated = Page::at(read).is_invalidated_by(support::layer().invalidation(rules), write).await;
            assert_eq!(is_invalidated, is_same, "{written} for {read}");
        }
    }
}
