use std::{sync::Arc, time::SystemTime};

use http::{HeaderMap, Method, Response};

use super::*;

const fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

fn fixed() -> CacheConfig {
    CacheConfig { ttl: secs(20), stale_while_revalidate: secs(3), ..CacheConfig::default() }
}

fn http() -> CacheConfig {
    CacheConfig { http: Some(HttpCaching::new()), ..CacheConfig::default() }
}

fn head(status: u16, lines: &[(&str, &str)]) -> Parts {
    let response = Response::builder().status(status);
    let response = lines.iter().fold(response, |response, (name, line)| response.header(*name, *line));
    response.body(()).unwrap().into_parts().0
}

fn decide(config: &CacheConfig, credentials: bool, status: u16, lines: &[(&str, &str)], share: Share) -> Cacheability {
    let request = RequestInfo { method: &Method::GET, headers: &HeaderMap::new(), has_credentials: credentials };
    let time = ResponseTime { received_at: SystemTime::UNIX_EPOCH, delay: Duration::ZERO };
    let config = CacheConfig { share: Some(Arc::new(move |_| share)), ..config.clone() };
    cacheability(&config, request, &head(status, lines), time)
}

fn shared(status: u16, lines: &[(&str, &str)], share: Share) -> Option<(Duration, Duration)> {
    windows(decide(&fixed(), false, status, lines, share))
}

/// Returns the fresh time and the stale time after it, or `None` if the response is not shared.
fn windows(mut cacheability: Cacheability) -> Option<(Duration, Duration)> {
    cacheability.freshness_mut().map(|freshness| (freshness.fresh_for(), freshness.stale_for()))
}

const USUAL: Option<(Duration, Duration)> = kept(20, 3);
const WAITERS: Option<(Duration, Duration)> = kept(0, 0);

const fn kept(fresh: u64, stale: u64) -> Option<(Duration, Duration)> {
    Some((secs(fresh), secs(stale)))
}

/// Fails if clients wait for the end of a log, or if an application cannot share a finite one.
#[test]
fn json_streams_are_shared_on_request_only() {
    let lines = [("Content-Type", "application/x-ndjson; charset=utf-8")];
    assert_eq!(shared(200, &lines, Share::Default), None);
    assert_eq!(shared(200, &lines, Share::WaitingOnly), WAITERS);
    assert_eq!(shared(200, &lines, Share::For(secs(7))), kept(7, 3));
    let declared = [lines[0], ("Cache-Control", "max-age=9")];
    assert!(windows(decide(&http(), false, 200, &declared, Share::Default)).is_some());
}

#[test]
fn status_decides_by_default() {
    for status in 100..1000 {
        let expected = match status {
            200 | 203 | 204 | 300 | 301 | 308 => USUAL,
            404 | 405 | 410 | 414 | 500..=599 => WAITERS,
            _ => None,
        };
        assert_eq!(shared(status, &[], Share::Default), expected, "{status}");
    }
}

#[test]
fn server_errors_and_missing_resources_are_failures() {
    for status in 100..1000 {
        let has_failed = matches!(decide(&fixed(), false, status, &[], Share::Default), Cacheability::Failed(Some(_)));
        let is_missing = matches!(status, 404 | 405 | 410 | 414);
        assert_eq!(has_failed, (500..600).contains(&status) || is_missing, "{status}");
    }
    assert_eq!(decide(&fixed(), false, 500, &[], Share::Never), Cacheability::Failed(None));
    let guarded = decide(&fixed(), false, 500, &[("set-cookie", "a=b")], Share::Default);
    assert_eq!(guarded, Cacheability::Uncacheable { evicts: false });
}

/// Fails if a client that causes a 404 with a header outside the key can store it for others.
#[test]
fn missing_resource_is_cached_only_with_http_caching() {
    let long = CacheConfig { ttl: secs(3600), ..fixed() };
    assert_eq!(windows(decide(&long, false, 404, &[], Share::Default)), WAITERS);
    let lines = [("cache-control", "max-age=60")];
    assert_eq!(windows(decide(&long, false, 404, &lines, Share::Default)), WAITERS);
    assert_eq!(windows(decide(&http(), false, 404, &lines, Share::Default)), kept(60, 0));
}

/// Fails if a setting or the application can lift a guard. `semantics::shareable` tests the guards themselves.
#[test]
fn guarded_response_is_never_shared() {
    for config in [fixed(), http()] {
        for share in [Share::Default, Share::For(secs(9)), Share::WaitingOnly, Share::Never] {
            for status in [200, 302, 404, 400, 500] {
                let response = decide(&config, false, status, &[("set-cookie", "a=b")], share);
                assert_eq!(windows(response), None, "{status} {share:?}");
            }
            let partial = decide(&config, false, 206, &[("cache-control", "max-age=9")], share);
            assert_eq!(windows(partial), None, "{share:?}");
        }
    }
}

/// Fails if other clients would receive a header that the response excludes.
#[test]
fn excluded_headers_are_remembered() {
    let lines = [("cache-control", "private=\"x-user\", no-cache=\"set-cookie\""), ("set-cookie", "a=b")];
    let Cacheability::Cacheable(freshness) = decide(&fixed(), false, 200, &lines, Share::Default) else {
        panic!("the response is not shared")
    };
    assert_eq!(freshness.excluded_headers, ["x-user", "set-cookie"]);
}

/// RFC 9111 §3.5. Fails if the rule is missing, with or without `http_caching`.
#[test]
fn response_to_credentials_is_shared_only_with_permission() {
    for config in [fixed(), http()] {
        let of = |line| windows(decide(&config, true, 200, &[("cache-control", line)], Share::Default)).is_some();
        for line in ["max-age=9", "max-age=9, proxy-revalidate"] {
            assert!(!of(line), "{config:?} {line}");
        }
        for line in ["max-age=9, public", "s-maxage=9", "max-age=9, must-revalidate"] {
            assert!(of(line), "{config:?} {line}");
        }
    }
}

#[test]
fn response_can_shorten_the_ttl() {
    let table = [
        ("max-age=5", kept(5, 3)),
        ("max-age=\"5\"", kept(5, 3)),
        ("max-age=3600", USUAL),
        ("max-age=0", WAITERS),
        ("max-age=soon", WAITERS),
        // "Either the first occurrence should be used or the response should be considered stale" (RFC 9111 §4.2.1).
        ("max-age=5, max-age=7", WAITERS),
        ("max-age=0, s-maxage=7", kept(7, 0)),
        ("Must-Revalidate", kept(20, 0)),
        ("proxy-revalidate", kept(20, 0)),
        ("max-age=+5", WAITERS),
        ("stale-while-revalidate=9", kept(20, 9)),
        ("stale-while-revalidate=0", kept(20, 0)),
    ];
    for (line, expected) in table {
        assert_eq!(shared(200, &[("cache-control", line)], Share::Default), expected, "{line}");
    }
    let aged = [("cache-control", "max-age=15"), ("age", "10")];
    assert_eq!(shared(200, &aged, Share::Default), kept(5, 3));
    assert_eq!(shared(200, &[("expires", "0")], Share::Default), WAITERS);
    assert_eq!(shared(200, &[("expires", "0"), ("cache-control", "max-age=5")], Share::Default), kept(5, 3));
    // Nine seconds after the epoch, which is the current time in these tests.
    assert_eq!(shared(200, &[("expires", "Thu, 01 Jan 1970 00:00:09 GMT")], Share::Default), kept(9, 3));
}

#[test]
fn http_caching_follows_the_response() {
    let of = |status, lines: &[_]| windows(decide(&http(), false, status, lines, Share::Default));
    let control = |line| [("cache-control", line)];
    assert_eq!(of(200, &control("max-age=60")), kept(60, 0));
    assert_eq!(of(200, &control("max-age=60, stale-while-revalidate=5")), kept(60, 5));
    assert_eq!(of(404, &control("max-age=60")), kept(60, 0));
    assert_eq!((of(302, &[]), of(302, &control("max-age=60"))), (None, kept(60, 0)));
    assert_eq!(of(200, &control("max-age=0")), None);
    assert_eq!((of(500, &control("max-age=60")), of(429, &control("max-age=60"))), (WAITERS, None));
    let capped = CacheConfig { http: Some(HttpCaching::new().max_ttl(secs(30))), ..CacheConfig::default() };
    let lines = control("max-age=60");
    assert_eq!(windows(decide(&capped, false, 200, &lines, Share::Default)), kept(30, 0));
    assert_eq!(windows(decide(&http(), false, 200, &lines, Share::For(secs(9)))), kept(9, 0));
}

/// "Caches SHOULD NOT use heuristics [..] when an explicit expiration time is present" (RFC 9111 §4.2.2). Fails without the limit, or if
/// the setting changes anything else.
#[test]
fn lifetime_is_a_tenth_of_the_time_since_the_last_change() {
    let heuristic = |max| CacheConfig { http: Some(HttpCaching::new().heuristic_ttl(secs(max))), ..http() };
    let of = |max, status, control| {
        let lines = [
            ("date", "Sun, 06 Nov 1994 08:49:37 GMT"),
            ("last-modified", "Sun, 06 Nov 1994 08:32:57 GMT"),
            ("cache-control", control),
        ];
        windows(decide(&heuristic(max), false, status, &lines, Share::Default))
    };
    assert_eq!((of(0, 200, ""), of(60, 200, ""), of(999, 200, "")), (kept(0, 0), kept(60, 0), kept(100, 0)));
    assert_eq!((of(999, 404, ""), of(999, 302, ""), of(999, 302, "public")), (kept(100, 0), None, kept(100, 0)));
    assert_eq!(
        (of(999, 200, "max-age=7"), of(999, 200, "max-age=0"), of(999, 200, "no-cache")),
        (kept(7, 0), None, None)
    );
    assert_eq!(of(999, 500, "public"), WAITERS);
}

/// "A cache MUST NOT store a response to a request unless [..] the response status code is final" (RFC 9111 §3). Fails if an error is
/// cached without the setting or without a lifetime, or if refused credentials are.
#[test]
fn errors_with_a_lifetime_are_cached_on_request() {
    let errors = CacheConfig { http: Some(HttpCaching::new().cache_errors(true)), ..http() };
    for status in [400, 429, 499, 500, 503, 599] {
        let of = |config, line| decide(config, false, status, &[("cache-control", line)], Share::Default);
        let is_cached = |cacheability| matches!(cacheability, Cacheability::Cacheable(_));
        assert!(is_cached(of(&errors, "max-age=60")), "{status}");
        for line in
            ["", "max-age=0", "public", "max-age=60, private", "max-age=60, no-store", "max-age=60, must-understand"]
        {
            assert!(!is_cached(of(&errors, line)), "{status} {line}");
        }
        assert!(!is_cached(of(&http(), "max-age=60")), "{status}");
    }
    for status in [401, 403, 407] {
        assert_eq!(windows(decide(&errors, false, status, &[("cache-control", "max-age=60")], Share::Default)), None);
    }
}

/// Fails if a response that may be for one client is shared, or if a setting of the layer cannot change that.
#[test]
fn http_caching_shares_only_responses_that_declare_it() {
    const CONTROL: &str = "cache-control";
    const ETAG: (&str, &str) = ("etag", "\"a\"");
    const MODIFIED: (&str, &str) = ("last-modified", "Thu, 01 Jan 1970 00:00:00 GMT");
    let table: [(&[(&str, &str)], bool); 12] = [
        (&[], false),
        (&[ETAG], false),
        (&[(CONTROL, "must-revalidate")], false),
        (&[(CONTROL, "stale-while-revalidate=9")], false),
        // Static files.
        (&[ETAG, MODIFIED], true),
        (&[MODIFIED], true),
        (&[(CONTROL, "public")], true),
        (&[(CONTROL, "max-age=9")], true),
        (&[(CONTROL, "s-maxage=9")], true),
        (&[("expires", "Thu, 01 Jan 1970 00:00:09 GMT")], true),
        (&[("expires", "0"), MODIFIED], false),
        (&[(CONTROL, "private"), MODIFIED], false),
    ];
    let (http, with_ttl) = (http(), CacheConfig { ttl: secs(5), ..http() });
    for status in [200, 203, 204, 300, 301, 308, 404, 405, 410, 414, 501] {
        for (lines, is_shared) in table {
            let of = |config, share| windows(decide(config, false, status, lines, share)).is_some();
            assert_eq!(of(&http, Share::Default), is_shared, "{status} {lines:?}");
            let is_expired_or_private = lines.len() == 2 && !is_shared;
            assert_eq!(of(&with_ttl, Share::Default), !is_expired_or_private, "{status} {lines:?}");
            assert_eq!(of(&http, Share::WaitingOnly), !lines.contains(&(CONTROL, "private")), "{status} {lines:?}");
        }
    }
}

/// Fails if the TTL of the layer replaces one that the response declares, or is ignored.
#[test]
fn ttl_is_the_default_of_http_caching() {
    let config = CacheConfig { http: Some(HttpCaching::new()), ..fixed() };
    let of = |status, line| windows(decide(&config, false, status, &[("cache-control", line)], Share::Default));
    assert_eq!(of(200, "public"), USUAL);
    assert_eq!(of(200, "public, must-revalidate"), kept(20, 0));
    assert_eq!(of(200, "max-age=60"), kept(60, 3));
    assert_eq!(of(200, "max-age=60, must-revalidate"), kept(60, 0));
    assert_eq!(of(200, "max-age=60, stale-while-revalidate=0"), kept(60, 0));
    assert_eq!(of(404, "public"), WAITERS);
    assert_eq!(of(404, "max-age=60"), kept(60, 0));
}

/// Fails if the stale window of a layer is ignored without a TTL, or if a response alone makes such a layer cache it.
#[test]
fn stale_window_counts_without_a_ttl() {
    let none = CacheConfig::default();
    let stale = CacheConfig { stale_while_revalidate: secs(3), ..none.clone() };
    for (config, line, expected) in [
        (&none, "public", WAITERS),
        (&none, "public, stale-while-revalidate=9, stale-if-error=9", WAITERS),
        (&stale, "public", kept(0, 3)),
        (&stale, "public, stale-while-revalidate=9", kept(0, 3)),
        (&stale, "public, stale-while-revalidate=2", kept(0, 2)),
        (&stale, "public, must-revalidate", WAITERS),
    ] {
        for config in [config.clone(), CacheConfig { http: Some(HttpCaching::new()), ..config.clone() }] {
            let shared = windows(decide(&config, false, 200, &[("cache-control", line)], Share::Default));
            assert_eq!(shared, expected, "{line} {config:?}");
        }
    }
    assert_eq!(windows(decide(&stale, false, 200, &[("cache-control", "max-age=0")], Share::Default)), WAITERS);
}

#[test]
fn client_error_is_shared_only_if_the_application_decides_so() {
    for status in [400, 406, 408, 413, 429, 431] {
        let decide = |share| decide(&fixed(), false, status, &[], share);
        assert_eq!(decide(Share::Default), Cacheability::Uncacheable { evicts: false }, "{status}");
        assert!(matches!(decide(Share::WaitingOnly), Cacheability::Failed(Some(_))), "{status}");
        assert!(matches!(decide(Share::For(secs(9))), Cacheability::Failed(Some(_))), "{status}");
    }
    // A refused client must not remove the response for others.
    for (status, evicts) in [(302, true), (401, false), (403, false)] {
        let expected = Cacheability::Uncacheable { evicts };
        assert_eq!(decide(&fixed(), false, status, &[], Share::Default), expected, "{status}");
    }
}

#[test]
fn application_can_share_any_response_without_a_guard() {
    let share = Share::For(secs(9));
    assert_eq!(shared(200, &[], share), kept(9, 3));
    assert_eq!(shared(200, &[("cache-control", "max-age=1")], share), kept(9, 3));
    assert_eq!(shared(302, &[], share), kept(9, 3));
    assert_eq!(shared(404, &[], share), kept(9, 0));
    assert_eq!(shared(400, &[], share), WAITERS);
    assert_eq!(shared(500, &[], share), WAITERS);
    assert_eq!(shared(200, &[], Share::WaitingOnly), WAITERS);
    assert_eq!(shared(302, &[], Share::WaitingOnly), WAITERS);
    assert_eq!(shared(200, &[], Share::Never), None);
    assert_eq!(shared(500, &[], Share::Never), None);
}

#[test]
fn several_or_invalid_lengths_are_an_error() {
    assert_eq!(declared_length(&head(200, &[])), Ok(None));
    assert_eq!(declared_length(&head(200, &[("content-length", "12")])), Ok(Some(12)));
    assert_eq!(declared_length(&head(200, &[("content-length", "-1")])), Err(InvalidLength));
    assert_eq!(declared_length(&head(200, &[("content-length", "1"), ("content-length", "1")])), Err(InvalidLength));
}
