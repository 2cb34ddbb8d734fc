use http::Response;
use proptest::{collection::vec, option, prelude::*};

use super::*;

type OwnedLines = Vec<(String, Vec<u8>)>;

fn map_of(lines: &OwnedLines) -> HeaderMap {
    header_map(lines.iter().map(|(name, line)| (&**name, &**line)).collect()).unwrap()
}

fn stored(
    status: u16,
    fresh_ms: u64,
    headers: &OwnedLines,
    trailers: Option<&OwnedLines>,
    body: &[u8],
) -> StoredResponse {
    let status = StatusCode::from_u16(status).unwrap();
    let headers = map_of(headers);
    let freshness = Freshness {
        for_waiters: true,
        age: Duration::from_millis(fresh_ms / 2),
        lifetime: Duration::from_millis(fresh_ms),
        stale_while_revalidate: Duration::from_millis(1),
        never_stale: headers.contains_key("c"),
        has_validator: has_validator(&headers),
        ..Freshness::default()
    };
    let names: Arc<[_]> = [HeaderName::from_static("accept")].into();
    let selection = headers.contains_key("b").then(|| Selection::of(names, &HeaderMap::new()));
    let targeted_headers = headers.keys().filter(|name| *name == "a").cloned().collect();
    let (trailers, tags) = (trailers.map(map_of), Vec::new());
    let head = Head {
        status,
        freshness,
        targeted_headers,
        selection,
        headers,
        trailers,
        is_foreign: false,
        tags,
        is_provisional: false,
    };
    StoredResponse { head: Arc::new(head), body: Bytes::copy_from_slice(body) }
}

fn any_lines() -> impl Strategy<Value = OwnedLines> {
    let name = prop_oneof!["[a-c]", "[a-z][a-z0-9-]{0,12}"];
    let name = name.prop_filter("tokens are withheld", |name| !is_token(&name.parse().unwrap()));
    let byte = prop_oneof![Just(b'\t'), 32..127_u8, 128..=255_u8];
    vec((name, vec(byte, 0..16)), 0..8)
}

fn any_stored() -> impl Strategy<Value = StoredResponse> {
    let status = prop_oneof![200..206_u16, 300..304_u16, 404..407_u16, 408..1000_u16];
    (status, any::<u64>(), any_lines(), option::of(any_lines()), vec(any::<u8>(), 0..64)).prop_map(
        |(status, fresh_ms, headers, trailers, body)| stored(status, fresh_ms, &headers, trailers.as_ref(), &body),
    )
}

proptest! {
    #[test]
    fn encoded_response_decodes_to_itself(mut stored in any_stored(), is_foreign in any::<bool>()) {
        Arc::make_mut(&mut stored.head).is_foreign = is_foreign;
        let payload = ResponseCodec.encode(&stored).unwrap();
        prop_assert_eq!(ResponseCodec.decode(payload).unwrap(), stored);
    }

    #[test]
    fn truncated_or_extended_payload_does_not_decode(stored in any_stored(), more in any::<u8>()) {
        let payload = ResponseCodec.encode(&stored).unwrap();
        for length in 0..payload.len() {
            prop_assert!(ResponseCodec.decode(payload.slice(..length)).is_err(), "{}", length);
        }
        let longer: Bytes = payload.iter().copied().chain([more]).collect();
        prop_assert!(ResponseCodec.decode(longer).is_err());
    }

    #[test]
    fn arbitrary_bytes_do_not_panic(bytes in vec(any::<u8>(), 0..64), head in vec(any::<u8>(), 0..64)) {
        let _ = ResponseCodec.decode(bytes.into());
        let _ = ResponseCodec.decode(framed(&head));
    }

    #[test]
    fn one_wrong_byte_does_not_panic(stored in any_stored(), at in any::<prop::sample::Index>(), byte in any::<u8>()) {
        let mut payload = ResponseCodec.encode(&stored).unwrap().to_vec();
        let at = at.index(payload.len());
        payload[at] = byte;
        let _ = ResponseCodec.decode(payload.into());
    }
}

/// Fails if the format changes. Then it needs a new `VERSION` as well.
#[test]
fn format_is_stable_within_a_version() {
    let headers = vec![("a".into(), b"1".to_vec()), ("a".into(), b"\xff".to_vec())];
    let stored = stored(200, 300, &headers, None, b"hi");
    let payload = ResponseCodec.encode(&stored).unwrap();
    let times = [200, 1, 150, 1, 172, 2, 1, 0, 0, 0, 2];
    let head = [&times[..], b"\x03\x01a\x0csf-access-0-\x0asf-depth-0", b"\0\x02\x01a\x011\x01a\x01\xff\0"].concat();
    let expected = [&[4, 0, 0, 0, head.len() as u8], &head[..], b"hi"].concat();
    assert_eq!(payload, expected);
}

/// Fails if a replica uses a response of an older or a newer version. A response that does not decode is a cache miss.
#[test]
fn response_of_another_version_does_not_decode() {
    let payload = ResponseCodec.encode(&stored(200, 0, &vec![], None, b"")).unwrap();
    let with_version = |version| [version].into_iter().chain(payload[1..].iter().copied()).collect();
    assert!(ResponseCodec.decode(with_version(VERSION)).is_ok());
    for version in [0, VERSION - 1, VERSION + 1, u8::MAX] {
        assert!(ResponseCodec.decode(with_version(version)).is_err(), "{version}");
    }
}

#[test]
fn response_for_one_client_does_not_decode() {
    let with = |status, name: &str, line: &str| {
        let headers = vec![(name.to_owned(), line.as_bytes().to_vec())];
        ResponseCodec.decode(ResponseCodec.encode(&stored(status, 0, &headers, None, b"")).unwrap())
    };
    assert!(with(200, "etag", "a").is_ok());
    for status in [101, 206, 304, 401, 403, 407] {
        assert!(with(status, "etag", "a").is_err(), "{status}");
    }
    for (name, line) in [("set-cookie", "a=b"), ("cache-control", "private"), ("vary", "*")] {
        assert!(with(200, name, line).is_err(), "{name}");
    }
}

fn encoded_head(headers: Lines<'_>) -> Vec<u8> {
    let head = EncodedHead {
        status: 200,
        times_ms: [0; 4],
        never_stale: false,
        is_always_validated: false,
        body_length: 0,
        targeted_headers: Vec::new(),
        selection: None,
        headers,
        trailers: None,
    };
    postcard::to_vec(&head).unwrap()
}

/// Returns the payload with this head and no body.
fn framed(head: &[u8]) -> Bytes {
    [&[VERSION][..], &(head.len() as u32).to_be_bytes(), head].concat().into()
}

#[test]
fn extended_head_does_not_decode() {
    let mut head = encoded_head(vec![]);
    assert!(ResponseCodec.decode(framed(&head)).is_ok());
    head.push(0);
    assert!(ResponseCodec.decode(framed(&head)).is_err());
}

#[test]
fn huge_lengths_do_not_decode() {
    let huge = [0xff, 0xff, 0xff, 0xff, 0x7f];
    // The status, the times, the flag and the length of the body. Then each list with a huge length, after empty lists.
    let start = [200, 1, 0, 0, 0, 0, 0, 0];
    let heads: [&[u8]; 5] = [
        &[&start[..], &huge].concat(),
        &[&start[..], &[0, 1], &huge].concat(),
        &[&start[..], &[0, 0], &huge].concat(),
        &[&start[..], &[0, 0, 1], &huge].concat(),
        &[&start[..], &[0, 0, 0, 1], &huge].concat(),
    ];
    for head in heads {
        assert!(ResponseCodec.decode(framed(head)).is_err());
    }
    assert!(ResponseCodec.decode(Bytes::from_static(&[VERSION, 0xff, 0xff, 0xff, 0xff, 0])).is_err());
}

#[test]
fn more_lines_than_a_map_can_hold_do_not_decode() {
    let names: Vec<String> = (0..40_000).map(|n| format!("n{n}")).collect();
    let headers = names.iter().map(|name| (&**name, &b""[..])).collect();
    assert!(ResponseCodec.decode(framed(&encoded_head(headers))).is_err());
}

#[test]
fn decoded_body_is_a_slice_of_the_payload() {
    let payload = ResponseCodec.encode(&stored(200, 0, &vec![], None, &[7; 512])).unwrap();
    let body = ResponseCodec.decode(payload.clone()).unwrap().body;
    assert!(payload.as_ptr_range().contains(&body.as_ptr()));
}

#[test]
fn headers_about_one_request_or_connection_are_removed() {
    let (head, ()) = Response::builder()
        .header("date", "Sun, 06 Nov 1994 08:49:37 GMT")
        .header("connection", "close, X-Hop")
        .header("x-hop", "1")
        .header("link", "</a>")
        .header("proxy-authenticate", "Basic")
        .header("x-request-id", "1")
        .header("link", "</b>")
        .header("etag", "\"a\"")
        .body(())
        .unwrap()
        .into_parts();
    let stored = StoredResponse::new(&head, Freshness::default(), &[], None, Bytes::new(), Some(head.headers.clone()));
    assert_eq!(
        stored.head.trailers.as_ref(),
        Some(&stored.head.headers),
        "the same headers are removed from the trailers"
    );
    let kept: Vec<_> = stored.head.headers.iter().map(|(name, line)| (name.as_str(), line.to_str().unwrap())).collect();
    let expected = [("date", "Sun, 06 Nov 1994 08:49:37 GMT"), ("link", "</a>"), ("link", "</b>"), ("etag", "\"a\"")];
    assert_eq!(kept, expected);
}

#[test]
fn cookie_in_the_trailers_is_removed() {
    let trailers = HeaderMap::from_iter([(http::header::SET_COOKIE, HeaderValue::from_static("a=b"))]);
    let (head, ()) = Response::new(()).into_parts();
    let stored = StoredResponse::new(&head, Freshness::default(), &[], None, Bytes::new(), Some(trailers));
    assert!(stored.head.trailers.as_ref().unwrap().is_empty());
}

/// Fails if a token is served because the build that stored it did not know its name, or did not look at trailers.
#[test]
fn token_in_an_old_record_is_withheld() {
    let token = vec![("sw-context-token".into(), b"cart".to_vec())];
    let in_head = ResponseCodec.encode(&stored(200, 0, &token, None, b"")).unwrap();
    assert!(ResponseCodec.decode(in_head.clone()).is_err());
    assert!(ResponseCodec::decode_head(in_head, true).is_err());

    let in_trailers = ResponseCodec.encode(&stored(200, 0, &vec![], Some(&token), b"")).unwrap();
    assert!(ResponseCodec.decode(in_trailers).unwrap().trailers().unwrap().is_empty());
}

#[test]
fn response_with_many_headers_is_stored() {
    let (mut head, ()) = Response::new(()).into_parts();
    for number in 0..30_000 {
        head.headers.append("link", HeaderValue::from(number));
    }
    assert_eq!(
        StoredResponse::new(&head, Freshness::default(), &[], None, Bytes::new(), None).head.headers.len(),
        30_000
    );
}

/// Fails if a response that an earlier version has stored for another audience, or for an unknown one, is served or no longer decodes.
#[test]
fn only_a_response_for_all_requests_of_its_key_is_served() {
    let payload = ResponseCodec.encode(&stored(200, 1, &Vec::new(), None, b"page")).unwrap();
    let (head, body) = split(&payload).unwrap();
    let mut head: EncodedHead<'_> = postcard::from_bytes(head).unwrap();

    for (access, is_served) in [
        (&["sf-access-0-", "sf-depth-0"][..], true),
        (&["sf-access-0-", "sf-depth-1"], false),
        (&["sf-access-1f-", "sf-depth-0"], false),
        (&["sf-access-0-ab._ga_*.%41", "sf-depth-0"], false),
        (&["sf-depth-0"], false),
        (&[], false),
    ] {
        head.targeted_headers = [&["cdn-cache-control"], access].concat();
        let encoded = postcard::to_vec(&head).unwrap();
        let payload = [&[VERSION][..], &u32::try_from(encoded.len()).unwrap().to_be_bytes(), &encoded, body].concat();

        let decoded = ResponseCodec.decode(payload.into()).unwrap();
        assert_eq!(decoded.serves(&HeaderMap::new()), is_served, "{access:?}");
        assert_eq!(decoded.head.targeted_headers, ["cdn-cache-control"]);
        assert_eq!(decoded.body(), "page");
    }
}
