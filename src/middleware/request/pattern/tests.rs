use proptest::{
    collection::vec,
    sample::select,
    test_runner::{Config, RngSeed, TestRunner},
};

use super::*;
use crate::middleware::request::route_pattern::RoutePattern;

/// Fails if keys or rules accept another pattern than axum's router, match another path, or capture other values.
#[test]
fn patterns_agree_with_matchit() {
    const SEGMENTS: [&str; 14] =
        ["a", "ab", "é", "", "{N}", "{N}", "{N}", "a{N}", "{*N}", "a{*N}", "{{a}}", "{N}a", "{}", "a}"];
    const VALUES: [&str; 7] = ["a", "ab", "é", "", "{a}", "7", "a.b"];
    let patterns = vec(select(&SEGMENTS[..]), 1..4);
    let paths = vec(vec(select(&VALUES[..]), 1..5), 40);

    let matches = std::cell::Cell::new(0);
    let config = Config { cases: 1000, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() };
    let result = TestRunner::new(config).run(&(patterns, paths), |(segments, paths)| {
        let named = segments.iter().zip(["x", "y", "z"]).map(|(segment, name)| segment.replace('N', name));
        let pattern = format!("/{}", named.collect::<Vec<_>>().join("/"));
        let mut router = matchit::Router::new();
        assert_eq!(is_valid(&pattern), router.insert(&pattern, ()).is_ok(), "{pattern}");
        let Some(parsed) = RoutePattern::of_route(&pattern) else { return Ok(()) };

        for path in paths.iter().map(|segments| format!("/{}", segments.join("/"))) {
            let expected = router.at(&path).ok().map(|found| found.params.iter().collect::<Vec<_>>());
            // matchit accepts an empty value before a slash. Stored keys depend on refusing it.
            let expected = expected.filter(|parameters| parameters.iter().all(|(_, value)| !value.is_empty()));
            matches.set(matches.get() + usize::from(expected.is_some()));

            assert_eq!(captures(&pattern, &path), expected, "{pattern} {path}");
            let as_bytes =
                expected.map(|found| found.into_iter().map(|(name, value)| (name, value.as_bytes())).collect());
            assert_eq!(parsed.captures(path.as_bytes()), as_bytes, "{pattern} {path}");
        }
        Ok(())
    });
    result.unwrap();
    assert!(matches.get() > 1000, "only {} paths have matched", matches.get());
}

/// Fails if a parameter may be empty or cross a slash, a catch-all may stand before the end, or an escaped brace opens one.
#[test]
fn paths_match_segment_by_segment() {
    type Captured = Option<&'static [(&'static str, &'static str)]>;
    let table: [(&str, &str, Captured); 40] = [
        ("/", "/", Some(&[])),
        ("/users", "/users", Some(&[])),
        ("/users", "/users/", None),
        ("/users", "/user", None),
        ("/users/", "/users", None),
        ("/Users", "/users", None),
        ("/users/{id}", "/users/7", Some(&[("id", "7")])),
        ("/users/{id}", "/users/%2e%2F ", Some(&[("id", "%2e%2F ")])),
        ("/users/{id}", "/users/a%2Fb", Some(&[("id", "a%2Fb")])),
        ("/users/{id}", "/users/{id}", Some(&[("id", "{id}")])),
        ("/users/{id}", "/users/", None),
        ("/users/{id}", "/users", None),
        ("/users/{id}", "/users/7/", None),
        ("/users/{id}", "/users/7/x", None),
        ("/users/{id}/", "/users/7/", Some(&[("id", "7")])),
        ("/{a}/x/{b}", "/1/x/2", Some(&[("a", "1"), ("b", "2")])),
        ("/{a}/{a}", "/1/2", Some(&[("a", "1"), ("a", "2")])),
        ("/{a}/x", "//x", None),
        ("/v{n}/x", "/v2/x", Some(&[("n", "2")])),
        ("/v{n}/x", "/v/x", None),
        ("/files/{*rest}", "/files/a/b", Some(&[("rest", "a/b")])),
        ("/files/{*rest}", "/files//", Some(&[("rest", "/")])),
        ("/files/{*rest}", "/files/", None),
        ("/files/{*rest}/x", "/files/a/x", None),
        ("/{{id}}", "/{id}", Some(&[])),
        ("/{{id}}", "/7", None),
        ("/{{{id}", "/{7", Some(&[("id", "7")])),
        ("/}}{id}", "/}7", Some(&[("id", "7")])),
        ("/{id}.png", "/7.png", None),
        ("/{id}{x}", "/7", None),
        ("/{id}{*rest}", "/7/x", None),
        ("/{}", "/7", None),
        ("/{*}", "/7", None),
        ("/{a{b}", "/7", None),
        ("/{a/b}", "/7", None),
        ("/{a*}", "/7", None),
        ("/{id", "/{id", None),
        ("/id}", "/id}", None),
        ("/{na}}me}", "/7", None),
        ("", "/", None),
    ];
    for (pattern, path, expected) in table {
        assert_eq!(captures(pattern, path).as_deref(), expected, "{pattern} {path}");
    }
}

#[test]
fn invalid_patterns_are_recognized() {
    for pattern in ["/", "/users/{id}", "/{a}/x/{b}", "/v{n}/x", "/files/{*rest}", "/{{id}}", "/{{{id}", "/}}{id}"] {
        assert!(is_valid(pattern), "{pattern}");
    }
    for pattern in ["", "users", "/{id", "/id}", "/{}", "/{*}", "/{id}.png", "/{id}{x}", "/{*rest}/x", "/{a/b}"] {
        assert!(!is_valid(pattern), "{pattern}");
    }
}
