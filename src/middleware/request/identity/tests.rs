use super::*;
use crate::middleware::{
    outcome::BypassReason,
    request::classify::{Content, header_reason},
};

fn is_identified_by(identity: &Identity, name: &str, line: &str) -> bool {
    identity.is_identified_by(&name.parse().unwrap(), &line.parse().unwrap())
}

#[test]
fn headers_are_added_and_removed() {
    let identity =
        Identity::new().header("X-My-Color").header("accept").ignore_header("X-User").ignore_header("x-consumer-id");
    for (name, by_default, changed) in [
        ("x-my-color", false, true),
        ("x_my-color", false, true),
        ("accept", false, true),
        ("x-user", true, false),
        ("x_user", true, true),
        ("x-consumer-id", true, false),
        ("x-consumer-name", true, true),
        ("x-user-id", true, true),
        ("user-agent", false, false),
    ] {
        assert_eq!(is_identified_by(&Identity::new(), name, "x"), by_default, "{name}");
        assert_eq!(is_identified_by(&identity, name, "x"), changed, "{name}");
    }
}

#[test]
fn last_setting_of_a_header_wins() {
    assert!(is_identified_by(&Identity::new().ignore_header("x-user").header("x-user"), "x-user", "ada"));
    assert!(!is_identified_by(&Identity::new().header("x-user").ignore_header("x-user"), "x-user", "ada"));
}

#[test]
fn override_headers_can_be_ignored() {
    let is_override =
        |identity: &Identity, name| identity.kind_of(&HeaderName::from_static(name)) == HeaderKind::Override;
    for name in [
        "x-http-method-override",
        "x-http-method",
        "x-method-override",
        "x-original-url",
        "x-original-uri",
        "x-rewrite-url",
    ] {
        assert!(is_override(&Identity::new(), name), "{name}");
        assert!(is_override(&Identity::new().header(name), name), "{name}");
        assert!(!is_override(&Identity::new().ignore_header(name), name), "{name}");
    }
    assert!(!is_override(&Identity::new(), "x-action"));
}

#[test]
fn cookies_are_ignored_only_in_the_cookie_header() {
    let identity = Identity::new().ignore_cookies(["_ga"]).ignore_cookies(vec!["theme".to_owned()]);
    assert!(!is_identified_by(&identity, "cookie", "_ga=1; theme=dark"));
    assert!(is_identified_by(&identity, "cookie", "_ga=1; sid=1"));
    assert!(is_identified_by(&identity, "authorization", "_ga=1"));
    assert!(is_identified_by(&Identity::new(), "cookie", "_ga=1"));
    assert!(is_identified_by(&Identity::new(), "cookie", ""));
}

#[test]
fn rfc9111_leaves_authorization_to_the_response() {
    let rfc = Identity::new().rfc9111_authorization();
    assert!(!is_identified_by(&rfc, "authorization", "Bearer x"));
    assert!(is_identified_by(&rfc, "proxy-authorization", "Basic x") && is_identified_by(&rfc, "cookie", "a=b"));

    let request: HeaderMap = [(AUTHORIZATION, "Bearer x".parse().unwrap())].into_iter().collect();
    assert!(rfc.has_credentials(&request) && !rfc.has_credentials(&HeaderMap::new()));
    assert!(!Identity::new().ignore_header("authorization").has_credentials(&request));
}

#[test]
fn partitions_differ_and_do_not_contain_the_secret() {
    let identity = Identity::new().partition_by(|head| head.headers.get("authorization").cloned());
    let of = |token: &str| {
        let request = http::Request::get("/").header("authorization", token);
        identity.partition(&request.body(()).unwrap().into_parts().0).unwrap()
    };
    assert_eq!(of("ada"), of("ada"));
    assert_ne!(of("ada"), of("bob"));
    assert!(!of("ada-lovelace").windows(3).any(|bytes| bytes == b"ada"));
    assert_eq!(identity.partition(&http::Request::new(()).into_parts().0), None);
}

/// Fails if a partition switches off the guard on a header, or if requests of one user differ by the order of their headers.
#[test]
fn partition_contains_the_headers_that_identify_a_user() {
    let tenant = || Identity::new().ignore_cookies(["_ga"]).partition_by(|_| Some("acme"));
    let of = |identity: &Identity, lines: &[(&str, &str)]| {
        let request = lines.iter().fold(http::Request::get("/"), |request, (name, line)| request.header(*name, *line));
        identity.partition(&request.body(()).unwrap().into_parts().0).unwrap()
    };
    let ada = of(&tenant(), &[("authorization", "ada"), ("cookie", "_ga=1; sid=1"), ("accept", "a")]);
    assert_eq!(ada, of(&tenant(), &[("cookie", "sid=1; _ga=2"), ("authorization", "ada"), ("accept", "b")]));
    for other in [
        &[][..],
        &[("authorization", "ada")],
        &[("authorization", "bob"), ("cookie", "sid=1")],
        &[("authorization", "ada"), ("cookie", "sid=2")],
        &[("authorization", "ada"), ("cookie", "sid=1"), ("x-user", "ada")],
    ] {
        assert_ne!(ada, of(&tenant(), other), "{other:?}");
    }
    let shared = tenant().ignore_header("authorization");
    assert_eq!(of(&shared, &[("authorization", "ada")]), of(&shared, &[("authorization", "bob")]));
}

/// Fails if a request of an unknown user shares the responses of others, because its headers are ignored.
#[test]
fn ignored_header_counts_for_requests_without_a_partition() {
    let (head, ()) = http::Request::get("/").header(AUTHORIZATION, "Bearer x").body(()).unwrap().into_parts();
    let ignoring = || Identity::new().ignore_header("author*");
    let reason = |identity: &Identity, has_partition| header_reason(&head, identity, has_partition, Content::Read);
    assert_eq!(reason(&ignoring(), false), None);
    let partitioned = ignoring().partition_by(|_| None::<&str>);
    assert_eq!(reason(&partitioned, true), None);
    assert_eq!(reason(&partitioned, false), Some(BypassReason::Identity));
    assert!(!partitioned.is_known_from(&[], &head.headers));
}

#[test]
#[should_panic = "\"x user\" is not a valid header name"]
fn invalid_header_name_panics() {
    let _ = Identity::new().header("x user");
}

#[test]
#[should_panic = "\"a=b\" is not a valid cookie name"]
fn invalid_cookie_name_panics() {
    let _ = Identity::new().ignore_cookies(["_ga", "a=b"]);
}
