#![expect(
    clippy::redundant_closure_for_method_calls,
    reason = "a method has the lifetime of one key, and a setting takes any key"
)]

use http::{Request, Version};

use super::*;

fn head(uri: &str, lines: &[(&str, &str)]) -> Parts {
    let request = lines.iter().fold(Request::get(uri), |request, (name, line)| request.header(*name, *line));
    request.version(Version::HTTP_2).body(()).unwrap().into_parts().0
}

fn refined(refine: impl Fn(RequestKey<'_>) -> RequestKey<'_>, uri: &str, lines: &[(&str, &str)]) -> Option<Key> {
    let head = head(uri, lines);
    refine(RequestKey::new(&head, Scan::of(&head.headers))?).finish("test", None)
}

fn key(uri: &str, lines: &[(&str, &str)]) -> Key {
    refined(|key| key, uri, lines).unwrap()
}

#[test]
fn similar_targets_have_different_keys() {
    let different = [
        ("http://a.test/a%2Fb", "http://a.test/a/b"),
        ("http://a.test/A", "http://a.test/a"),
        ("http://a.test/a", "http://a.test/a/"),
        ("http://a.test//a", "http://a.test/a"),
        ("http://a.test/?x=1&y=2", "http://a.test/?y=2&x=1"),
        ("http://a.test/?a=%1E", "http://a.test/?a=%1e"),
        ("http://a.test/", "http://a.test/?"),
        ("http://a.test/", "http://b.test/"),
        ("http://ab/c", "http://a/b/c"),
        ("http://a.test/ab?c", "http://a.test/a?bc"),
    ];
    for (one, other) in different {
        assert_ne!(key(one, &[]), key(other, &[]), "{one} {other}");
    }
}

#[test]
fn same_target_has_one_key_whatever_the_protocol() {
    let expected = key("/x", &[("host", "a.test")]);
    assert!(!expected.is_variant(), "the usual key is the cheapest one");
    for uri in ["http://a.test/x", "https://a.test/x"] {
        assert_eq!(key(uri, &[]), expected, "{uri}");
        assert_eq!(key(uri, &[("host", "a.test")]), expected, "{uri}");
    }
}

/// Fails if a client can fill the memory with keys.
#[test]
fn key_of_a_long_request_is_short() {
    let long = "a".repeat(60_000);
    let path = format!("http://a.test/{long}");
    let requests = [
        key(&path, &[]),
        key(&format!("{path}b"), &[]),
        key(&format!("http://a.test/?{long}"), &[]),
        key("/", &[("host", &long)]),
        key("/", &[("host", "a.test"), ("x-forwarded-host", &long)]),
        refined(|key| key.path_pattern("/{id}"), &path, &[]).unwrap(),
    ];
    for (at, one) in requests.iter().enumerate() {
        assert!(one.canonical().len() < 200 && !requests[at + 1..].contains(one), "{at}");
    }
}

/// Fails if a handler can put the scheme of one client into a link for another one, such as `javascript://a.test/x`.
#[test]
fn unusual_scheme_counts() {
    let usual = key("https://a.test/x", &[]);
    for scheme in ["javascript", "ftp"] {
        let sent = key(&format!("{scheme}://a.test/x"), &[]);
        assert!(sent != usual && sent.primary() == &usual, "{scheme}");
    }
}

/// Fails if a handler can put the host of one client into a response for another one, or if a change misses a spelling.
#[test]
fn host_counts_as_it_was_sent() {
    let usual = key("/x", &[("host", "a.test")]);
    let hosts = ["A.test", "a.test:80", "a.test:8080", "a.test:", "a.test:08080"];
    let keys = hosts.map(|host| key("/x", &[("host", host)]));
    for (at, (host, sent)) in hosts.iter().zip(&keys).enumerate() {
        assert!(*sent != usual && !keys[at + 1..].contains(sent), "{host}");
        assert_eq!(sent.primary(), &usual, "{host}");
        assert_eq!(*sent, key(&format!("http://{host}/x"), &[]), "{host} over HTTP/2");
    }
    assert_ne!(key("http://a.test/x", &[("host", "A.test")]), usual);
    let public = ["192.0.2.1", "192.0.2.1:80", "192.0.2.2", "[2001:db8::1]"].map(|host| key("/", &[("host", host)]));
    for (at, one) in public.iter().enumerate() {
        assert!(!public[at + 1..].contains(one), "{at}");
    }
}

#[test]
fn layers_differ_by_name() {
    let head = head("/x", &[]);
    let of = |layer| RequestKey::new(&head, Scan::of(&head.headers)).unwrap().finish(layer, None);
    assert_ne!(of("catalog"), of("search"));
}

#[test]
fn forwarding_headers_make_variants() {
    let plain = key("/", &[]);
    let names = [
        "Forwarded",
        "Forwarded-Host",
        "Forwarded-Proto",
        "X-Forwarded",
        "X-HTTP-DestinationURL",
        "X_Forwarded_Host",
        "Accept_Language",
        "X-Forwarded-Host",
        "X-Forwarded-Port",
        "X-Forwarded-Prefix",
        "X-Forwarded-Proto",
        "X-Forwarded-Scheme",
        "X-Forwarded-Server",
        "X-Forwarded-Ssl",
        "X-Forwarded-Uri",
        "Front-End-Https",
        "X-Envoy-Original-Path",
        "X-Host",
        "X-HTTP-Host-Override",
        "X-Original-Host",
        "X-Scheme",
        "X-Url-Scheme",
    ];
    for name in names {
        for line in ["evil.test", "host=a.test"] {
            let forwarded = key("/", &[(name, line)]);
            assert!(forwarded != plain && forwarded.primary() == &plain, "{name}: {line}");
            assert_eq!(refined(|key| key.ignore_forwarded([name]), "/", &[(name, line)]).unwrap(), plain);
        }
    }
    let both = [("x-forwarded-host", "a"), ("x-forwarded-proto", "https")];
    assert_eq!(key("/", &both), key("/", &[both[1], both[0]]), "in any order");
    assert_eq!(key("/", &[("x-forwarded-for", "1.2.3.4")]), plain);
    // Headers about a user are not among them: the application may ignore them.
    assert_eq!(key("/", &[("x-forwarded-user", "ada"), ("x-original-url", "/")]), plain);
    let twice = [("x-forwarded-host", "a"), ("x-forwarded-host", "b")];
    assert_ne!(key("/", &twice), key("/", &[("x-forwarded-host", "a, b")]));
    assert_ne!(key("/", &[("x-forwarded-host", "a")]), key("/", &[("x-forwarded-port", "a")]));
}

/// Fails if each client has another key behind a proxy that sends `Forwarded`.
#[test]
fn only_the_target_counts_in_forwarded() {
    let of = |line| key("/", &[("forwarded", line)]);
    assert_eq!(of("for=192.0.2.1"), key("/", &[]));
    assert_eq!(of("for=192.0.2.1, for=192.0.2.2"), key("/", &[]));
    assert_eq!(of("for=192.0.2.1;host=a.test"), of("for=\"[2001:db8::1]\";host=a.test"));
    assert_ne!(of("for=192.0.2.1;host=a.test"), of("for=192.0.2.1;host=b.test"));
    assert_ne!(of("for=192.0.2.1;proto=http"), of("for=192.0.2.1;proto=https"));
    let lines = |lines: [&'static str; 2]| key("/", &lines.map(|line| ("forwarded", line)));
    assert_ne!(lines(["host=a.test", "for=192.0.2.1"]), lines(["for=192.0.2.1", "host=a.test"]));
}

#[test]
fn header_counts_only_if_added() {
    let plain = key("/", &[]);
    assert_eq!(key("/", &[("accept-language", "de")]), plain);
    let by_language = |lines: &[_]| refined(|key| key.header("Accept-Language"), "/", lines).unwrap();
    let keys = [
        plain,
        by_language(&[]),
        by_language(&[("accept-language", "")]),
        by_language(&[("accept-language", "de")]),
        by_language(&[("accept-language", "de"), ("accept-language", "en")]),
        by_language(&[("accept-language", "deen")]),
    ];
    for (at, one) in keys.iter().enumerate() {
        assert!(!keys[at + 1..].contains(one), "{at}");
        assert_eq!(one.primary(), &keys[0], "invalidating the URI invalidates it");
    }
}

#[test]
#[should_panic = "`RequestKey::header`"]
fn invalid_header_name_panics() {
    refined(|key| key.header("accept language"), "/", &[]);
}

#[test]
fn host_counts_by_choice() {
    let of = |refine: fn(RequestKey<'_>) -> RequestKey<'_>, host| refined(refine, "/", &[("host", host)]).unwrap();
    assert_eq!(of(|key| key.ignore_host(), "a.test"), of(|key| key.ignore_host(), "b.test"));
    assert_eq!(of(|key| key.ignore_host(), "a.test:1"), of(|key| key.ignore_host(), "A.test:2"));
    assert_eq!(of(|key| key, "localhost:1"), of(|key| key, "10.0.0.7:2"));
    assert_ne!(of(|key| key.host(), "localhost:1"), of(|key| key.host(), "localhost:2"));
}

#[test]
fn query_parameters_are_selected_by_decoded_name() {
    let of = |refine: fn(RequestKey<'_>) -> RequestKey<'_>, query: &str| refined(refine, &format!("/{query}"), &[]);
    let tracked = |query| of(|key| key.ignore_query(["utm_*", "ref"]), query).unwrap();
    assert_eq!(tracked("?page=2&utm_source=x&utm_=y&ref"), tracked("?page=2"));
    assert_eq!(tracked("?%75tm_source=x"), tracked(""));
    assert_ne!(tracked("?utm=x"), tracked(""));
    assert_ne!(tracked("?refer=x"), tracked(""));
    assert_ne!(tracked("?a=1&b=2"), tracked("?b=2&a=1"));

    let paged = |query| of(|key| key.only_query(["page"]), query).unwrap();
    assert_eq!(paged("?page=2&utm=x"), paged("?utm=y&page=2"));
    assert_eq!(paged("?%zzpage=2&pages=1"), paged(""));
    let different = ["", "?page", "?page=", "?page=2", "?page=3", "?page=2&page=3", "?page=3&page=2"].map(paged);
    for (at, one) in different.iter().enumerate() {
        assert!(!different[at + 1..].contains(one), "{at}");
    }

    let sorted = |query| of(|key| key.sort_query(), query).unwrap();
    assert_eq!(sorted("?b=2&a=1&b=1"), sorted("?a=1&b=2&b=1"));
    assert_ne!(sorted("?b=1&b=2"), sorted("?b=2&b=1"));
    let both = |query| of(|key| key.ignore_query(["utm_*"]).sort_query(), query).unwrap();
    assert_eq!(both("?utm_source=x&b=2&a=1"), both("?a=1&b=2"));
}

#[test]
fn path_parameters_with_underscore_are_ignored() {
    let of = |path: &str| refined(|key| key.path_pattern("/users/{id}/avatar/{_version}"), path, &[]).unwrap();
    assert_eq!(of("/users/7/avatar/1"), of("/users/7/avatar/2"));
    assert_ne!(of("/users/7/avatar/1"), of("/users/8/avatar/1"));
    assert_ne!(of("/users/7/avatar/1"), of("/users/7/avatar/1?x"));
    // Without a match the path counts.
    assert_eq!(of("/users/7"), key("/users/7", &[]));
    assert_ne!(of("/users/{id}/avatar/{_version}"), key("/users/{id}/avatar/{_version}", &[]));
}

#[test]
fn parts_do_not_run_together() {
    let of = |parts: &[&str]| refined(|key| parts.iter().fold(key, |key, part| key.part(part)), "/", &[]).unwrap();
    assert_ne!(of(&["ab", "c"]), of(&["a", "bc"]));
    assert_ne!(of(&["a"]), of(&["a", ""]));
    assert_ne!(of(&[""]), of(&[]));
}

#[test]
fn excluded_request_has_no_key() {
    assert_eq!(refined(|key| key.bypass(), "/", &[]), None);
}

/// Fails if a URI that a middleware has rewritten shares a key with another one; or if a prefix that a router has removed
/// makes a variant, which costs more.
#[cfg(feature = "axum")]
#[tokio::test]
async fn rewritten_uri_makes_a_variant_unless_only_routers_changed_it() {
    use std::convert::Infallible;

    use axum::{Router, body::Body, extract::OriginalUri, response::Response};
    use tower::{ServiceExt, service_fn};

    /// The key of `path`, which a middleware has changed to `rewritten` before a router that is nested at `mount`.
    async fn key(path: &str, rewritten: &str, mount: Option<&str>) -> Key {
        let inner = service_fn(async |request: axum::extract::Request| {
            let mut response = Response::new(Body::empty());
            let (head, _) = request.into_parts();
            let key = RequestKey::new(&head, Scan::of(&head.headers)).unwrap();
            response.extensions_mut().insert(key.finish("test", None).unwrap());
            Ok::<_, Infallible>(response)
        });
        let app = match mount {
            Some(mount) => Router::new().nest_service(mount, inner),
            None => Router::new().fallback_service(inner),
        };
        let mut request = Request::get(rewritten).body(Body::empty()).unwrap();
        request.extensions_mut().insert(OriginalUri(path.parse().unwrap()));
        app.oneshot(request).await.unwrap().extensions_mut().remove().unwrap()
    }

    let plain = key("/a/1", "/a/1", None).await;
    assert!(!plain.is_variant());
    assert_eq!(plain, key("/a/1", "/a/1", Some("/a")).await);
    assert_ne!(key("/a/1", "/one/1", None).await, key("/a/1", "/two/1", None).await);
    assert_ne!(key("/a/1", "/one/8", Some("/one")).await, key("/a/1", "/one/9", Some("/one")).await);
    let (one, two) = (key("/a/1", "/one/a/1", Some("/one")).await, key("/a/1", "/two/a/1", Some("/two")).await);
    assert_ne!(one, two, "the router has removed the rewritten part");
    assert_eq!(one.primary(), &plain);
    assert_ne!(key("/a?x", "/b?x", None).await, key("/a?x", "/b", None).await, "the middleware has removed the query");
}
