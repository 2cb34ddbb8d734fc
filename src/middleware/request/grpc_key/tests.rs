use http::Request;

use super::*;

fn keys(layer: &str) -> Keys {
    Keys { layer: layer.into(), ..Keys::default() }
}

fn calls() -> CallKeys {
    CallKeys { metadata: vec!["x-tenant".parse().unwrap()], max_message: 99, ..CallKeys::default() }
}

const URI: &str = "http://a.test/hello.Greeter/Say";

fn head(uri: &str, lines: &[(&str, &str)]) -> Parts {
    let request = Request::post(uri).header("content-type", "application/grpc");
    let request = lines.iter().fold(request, |request, (name, line)| request.header(*name, *line));
    request.version(http::Version::HTTP_2).body(()).unwrap().into_parts().0
}

fn key(uri: &str, lines: &[(&str, &str)], message: &[u8]) -> Key {
    calls().of(&keys("test"), (&Identity::new(), false), ShareableCodes::default(), &head(uri, lines), message).unwrap()
}

/// Fails if a part is missing in the key, or two parts run together.
#[test]
fn different_calls_have_different_keys() {
    let keys = [
        key(URI, &[], b"a"),
        key(URI, &[], b"b"),
        key(URI, &[], b""),
        key("http://b.test/hello.Greeter/Say", &[], b"a"),
        key("http://a.test/hello.Greeter/Said", &[], b"a"),
        key("http://a.test/hello.Greeter/Say?x", &[], b"a"),
        key(URI, &[("content-type", "application/grpc+json")], b"a"),
        key(URI, &[("grpc-encoding", "gzip")], b"a"),
        key(URI, &[("grpc-encoding", "")], b"a"),
        key(URI, &[("grpc-accept-encoding", "gzip")], b"a"),
        key(URI, &[("grpc-accept-encoding", "gzip,zstd")], b"a"),
        key(URI, &[("x-tenant", "gzip")], b"a"),
        key(URI, &[("x-tenant", "1"), ("x-tenant", "2")], b"a"),
        key(URI, &[("x-tenant", "2"), ("x-tenant", "1")], b"a"),
        key(URI, &[("x-tenant", "1,2")], b"a"),
    ];
    for (place, key) in keys.iter().enumerate() {
        assert!(!keys[..place].contains(key), "{place}");
    }
}

#[test]
fn headers_of_a_single_call_do_not_count() {
    let plain = key(URI, &[], b"a");
    for (name, line) in [("grpc-timeout", "5S"), ("traceparent", "00-1"), ("te", "trailers")] {
        assert_eq!(key(URI, &[(name, line)], b"a"), plain, "{name}");
    }
    let accepting = |lines: &[&str]| {
        let lines: Vec<_> = lines.iter().map(|line| ("grpc-accept-encoding", *line)).collect();
        key(URI, &lines, b"a")
    };
    assert_eq!(accepting(&["gzip, zstd"]), accepting(&["zstd,gzip"]));
    assert_eq!(accepting(&["gzip, zstd"]), accepting(&["zstd", "gzip,gzip, identity,"]));
    for nothing in [&[""][..], &["identity"], &["identity,"], &["", "identity"]] {
        assert_eq!(accepting(nothing), plain, "{nothing:?}");
    }
}

/// Fails if a replica receives responses with status codes that it does not share.
#[test]
fn replicas_with_different_shared_codes_have_different_keys() {
    let mut more = ShareableCodes::default();
    assert!(more.add(5));
    let of = |codes| calls().of(&keys("test"), (&Identity::new(), false), codes, &head(URI, &[]), b"a");
    assert_ne!(of(more), of(ShareableCodes::default()));
}

#[test]
fn servers_of_one_layer_have_one_key() {
    let of = |layer, uri| {
        calls().of(&keys(layer), (&Identity::new(), false), ShareableCodes::default(), &head(uri, &[]), b"a").unwrap()
    };
    let key = of("greeter", "http://10.0.0.7:5000/hello.Greeter/Say");
    assert_eq!(key, of("greeter", "http://localhost:5001/hello.Greeter/Say"));
    assert_eq!(key, of("greeter", "/hello.Greeter/Say"));
    assert_ne!(key, of("other", "/hello.Greeter/Say"));
}

#[test]
fn method_patterns() {
    let matches = |pattern: &str, path: &str| MethodPattern::new(pattern).unwrap().matches(path);
    assert!(matches("/a.B/Get", "/a.B/Get") && matches("/a.B/Get*", "/a.B/GetAll") && matches("/a.B/*", "/a.B/Get"));
    assert!(matches("/a.B/Get*", "/a.B/Get"));
    assert!(
        !matches("/a.B/Get", "/a.B/GetAll") && !matches("/a.B/Get*", "/a.B/get") && !matches("/a.B/*", "/a.Bc/Get")
    );
    for pattern in ["", "*", "/*", "/a.B*", "/a.B", "/a.B/", "a.B/Get", "/a.B/*Get", "/a.B/G*t*", "//Get", "/a/b/c"] {
        assert!(MethodPattern::new(pattern).is_none(), "{pattern}");
    }
}

/// Fails if a call of another method is coalesced, or one in another format.
#[test]
fn only_listed_methods_are_coalesced() {
    let calls = CallKeys { methods: vec![MethodPattern::new("/hello.Greeter/Say*").unwrap()], ..calls() };
    let reason = |method: &str, uri: &str, content_type: &str, line: (&str, &str)| {
        let request = Request::builder().method(method).uri(uri).header("content-type", content_type);
        let (head, ()) = request.header(line.0, line.1).body(()).unwrap().into_parts();
        calls.bypass_reason(&keys("test"), &head, &Identity::new(), false)
    };
    let (grpc, none) = ("application/grpc", ("te", "trailers"));
    for content_type in [grpc, "application/grpc+proto", "application/grpc;charset=utf-8"] {
        assert_eq!(reason("POST", URI, content_type, none), None);
    }
    for content_type in
        ["application/grpc-web", "application/grpc-web+proto", "application/grpcx", "application/json", ""]
    {
        assert_eq!(reason("POST", URI, content_type, none), Some(BypassReason::Content), "{content_type}");
    }
    assert_eq!(reason("GET", URI, grpc, none), Some(BypassReason::Method));
    for path in ["/hello.Greeter/Chat", "/grpc.health.v1.Health/Watch", "/hello.Greeter/"] {
        assert_eq!(reason("POST", path, grpc, none), Some(BypassReason::Method), "{path}");
    }
    for (line, expected) in [
        (("authorization", "Bearer x"), BypassReason::Identity),
        (("cookie", "a=b"), BypassReason::Identity),
        (("cache-control", "no-store"), BypassReason::NoStore),
        (("expect", "100-continue"), BypassReason::Expect),
        (("content-type", grpc), BypassReason::Content),
    ] {
        assert_eq!(reason("POST", URI, grpc, line), Some(expected), "{line:?}");
    }
    assert_eq!(reason("POST", URI, grpc, ("content-length", "7")), None);
}
