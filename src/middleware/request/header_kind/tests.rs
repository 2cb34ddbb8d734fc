use super::*;

fn kind(name: &str) -> HeaderKind {
    HeaderKind::of(&name.parse().unwrap())
}

/// Fails if a word is missing in the documentation, or is never found because it has the wrong place.
#[test]
fn each_word_is_documented_and_found() {
    let documents = include_str!("../identity.rs");
    for word in WORDS.into_iter().flatten() {
        assert!(documents.contains(&format!("`{word}`")), "{word}");
        let (start, end) = word.split_at(2);
        for name in [format!("x-my-{word}"), format!("{start}-{end}-id"), format!("a_{start}_{end}")] {
            assert_eq!(kind(&name), HeaderKind::Identity, "{name}");
        }
    }
    assert_eq!(kind("x-toke"), HeaderKind::Other);
    assert_eq!(kind("x-toke-e"), HeaderKind::Other);
}

/// Fails if the ends of two words make a short one: every request with such a header would bypass.
#[test]
fn short_word_does_not_begin_within_another_one() {
    for name in ["ot-tracer-traceid", "x-android-client", "x-control-enabled", "x-sensor-gps", "x-status-error"] {
        assert_eq!(kind(name), HeaderKind::Other, "{name}");
    }
}

proptest::proptest! {
    /// Fails if the table of second letters hides a word, which would share the responses of different users.
    #[test]
    fn search_finds_what_a_comparison_with_each_word_finds(name in "(-|-|[a-z0-9{|`]|k|k-|ey|t-o|ken|us|er|o-|rg){1,8}") {
        let is_at = |start: usize, word: &str| {
            let may_have_hyphen = word.len() > 4 || start == 0 || name[..start].ends_with('-');
            let rest = if may_have_hyphen { name[start..].replace('-', "") } else { name[start..].to_owned() };
            !name[start..].starts_with('-') && rest.starts_with(word)
        };
        let has_word = WORDS.into_iter().flatten().any(|word| (0..name.len()).any(|start| is_at(start, word)));
        proptest::prop_assert_eq!(identifies_user(&name), has_word);
    }
}

#[test]
fn headers_of_proxies_forward_the_target() {
    for name in [
        "cf-visitor",
        "cloudfront-forwarded-proto",
        "disguised-host",
        "fastly-ssl",
        "fly-forwarded-port",
        "fly-forwarded-ssl",
        "forwarded",
        "front-end-https",
        "hx-request",
        "hx-target",
        "turbo-frame",
        "x-requested-with",
        "was-default-hostname",
        "wl-proxy-ssl",
        "x-appservice-proto",
        "x-envoy-original-method",
        "x-envoy-original-path",
        "x-forwarded-host",
        "x-forwarded-port",
        "x-forwarded-prefix",
        "x-forwarded-proto",
        "x-forwarded-server",
        "x-host",
        "x-http-host-override",
        "x-ingress-path",
        "x-original-host",
        "x-original-method",
        "x-proxied-https",
        "x-replaced-path",
        "x-scheme",
        "x-script-name",
        "x-url-scheme",
        "x-waws-unencoded-url",
    ] {
        assert_eq!(kind(name), HeaderKind::Forwarding, "{name}");
    }
    for name in ["x-forwarded-for", "x-original-for", "x-original-forwarded-for", "x-forwarded-client-ip", "x-real-ip"]
    {
        assert_eq!(kind(name), HeaderKind::Other, "{name}");
    }
}

/// Fails if a header with underscores counts less than the one for which a server may take it.
#[test]
fn underscore_counts_as_hyphen() {
    assert_eq!(kind("x_forwarded_user"), HeaderKind::Identity);
    assert_eq!(kind("x_http_method_override"), HeaderKind::Override);
    assert_eq!(kind("x-http_method-override"), HeaderKind::Override);
    assert_eq!(kind("x-client.dn"), HeaderKind::Identity);
    for name in ["x_forwarded_host", "x.forwarded.host", "accept_encoding", "user_agent", "x_forwarded_for"] {
        assert_eq!(kind(name), HeaderKind::Forwarding, "{name}");
    }
}

#[test]
fn addresses_are_removed_from_forwarded() {
    for (line, expected) in [
        ("for=192.0.2.1", ""),
        ("For=\"[2001:db8::1]:4711\";by=_proxy", ""),
        ("for=unknown, for=192.0.2.1", ","),
        ("for=192.0.2.1;host=a.test; proto=https", "host=a.test;proto=https"),
        ("host=a.test;for=192.0.2.1, for=10.0.0.1", "host=a.test,"),
        ("for=10.0.0.1, host=a.test", ",host=a.test"),
        // Not all handlers know quotes.
        ("for=\"x;host=evil.test;y\"", "for=\"x;host=evil.test;y\""),
        ("for=\"x,host=evil.test\"", "for=\"x,host=evil.test\""),
        ("for=a=b", "for=a=b"),
        ("for", "for"),
        ("fort=1", "fort=1"),
    ] {
        assert_eq!(String::from_utf8(without_addresses(line.as_bytes())).unwrap(), expected, "{line}");
    }
}
