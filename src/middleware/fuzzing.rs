//! Properties that hold for any input. The targets in `fuzz/` search for inputs that reach new code, and the tests use
//! random ones. Each function panics if its property does not hold.

use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use http::{
    HeaderMap, HeaderName, HeaderValue, Request, StatusCode,
    header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, IF_RANGE, RANGE},
    request::Parts,
};

#[cfg(feature = "graphql")]
use super::request::body_key::{graphql, json};
use super::{
    request::{classify::Scan, key::RequestKey},
    response::stored::{ResponseCodec, StoredResponse},
    stream::{
        StreamHead,
        packet::{self, Assembly, Header, Piece},
    },
};
use crate::{
    backend::transport::Address,
    codec::Codec,
    key::{Key, KeyBuilder},
    semantics::{
        cache_control::{RequestDirectives, ResponseDirectives, Scope},
        date,
        grpc::{
            message::{MessagePrefix, is_single_message},
            response::{ResponseClass, ShareableCodes},
        },
        range::{RangeResponse, select_range},
    },
};

/// A stored response that can be decoded can be encoded, and the result decodes to the same response.
pub fn record(bytes: &[u8]) {
    let encode = |stored: &StoredResponse| ResponseCodec.encode(stored).expect("a decoded response can be encoded");
    // The input as it is, and as the head of a record with valid lengths.
    let (version, head) = bytes.split_at(bytes.len().min(1));
    let with_length = [version, &(head.len() as u32).to_be_bytes(), head].concat();
    for payload in [bytes.to_vec(), with_length] {
        let Ok(stored) = ResponseCodec.decode(payload.into()) else { continue };
        let decoded = ResponseCodec.decode(encode(&stored)).expect("an encoded response can be decoded");
        assert_eq!(decoded, stored);
        assert_eq!(encode(&decoded), encode(&stored));
    }
}

/// Another line never lifts a restriction, and no line hides a `no-store` at its end.
pub fn cache_control(bytes: &[u8]) {
    let lines = bytes.split(|&byte| byte == b'\n').filter_map(|line| HeaderValue::from_bytes(line).ok());
    // Every new line repeats all checks, so that more lines only take more time.
    let lines: Vec<_> = lines.take(6).collect();
    let target = HeaderName::from_static("cdn-cache-control");
    let _ = ResponseDirectives::of(&lines.iter().map(|line| (target.clone(), line.clone())).collect(), &[target]);

    let mut headers = HeaderMap::new();
    let mut response = ResponseDirectives::default();
    let mut request = RequestDirectives::default();
    for line in &lines {
        headers.append(CACHE_CONTROL, line.clone());
        let (old_response, old_request) = (response, request);
        (response, request) = (ResponseDirectives::of(&headers, &[]), RequestDirectives::of(&headers));

        assert!(response.no_store >= old_response.no_store);
        assert!(covers(&response.no_cache, &old_response.no_cache));
        assert!(covers(&response.private, &old_response.private));
        assert!(response.must_revalidate >= old_response.must_revalidate);
        assert!(response.proxy_revalidate >= old_response.proxy_revalidate);
        assert!(is_no_longer(response.max_age, old_response.max_age));
        assert!(is_no_longer(response.s_maxage, old_response.s_maxage));
        assert!(is_no_longer(response.stale_while_revalidate, old_response.stale_while_revalidate));
        assert!(is_no_longer(response.stale_if_error, old_response.stale_if_error));

        assert!(request.no_store >= old_request.no_store);
        assert!(request.no_cache >= old_request.no_cache);
        assert!(request.min_fresh >= old_request.min_fresh);
        assert!(is_no_longer(request.max_age, old_request.max_age));
        assert!(is_no_longer(request.max_stale, old_request.max_stale));

        let mut with_no_store = headers.clone();
        let line = [line.as_bytes(), b",no-store"].concat();
        with_no_store.append(CACHE_CONTROL, HeaderValue::from_bytes(&line).expect("the line was valid before"));
        assert!(ResponseDirectives::of(&with_no_store, &[]).no_store);
        assert!(RequestDirectives::of(&with_no_store).no_store);
    }
}

fn covers(new: &Scope, old: &Scope) -> bool {
    match (new, old) {
        (Scope::WholeResponse, _) | (_, Scope::Nothing) => true,
        (Scope::Headers(new), Scope::Headers(old)) => old.iter().all(|name| new.contains(name)),
        _ => false,
    }
}

fn is_no_longer(new: Option<Duration>, old: Option<Duration>) -> bool {
    old.is_none_or(|old| new.is_some_and(|new| new <= old))
}

/// A parsed date can be formatted, and the result parses to the same date. A date in the preferred format stays
/// unchanged.
pub fn date(bytes: &[u8]) {
    let Some((seconds, text)) = bytes.split_first_chunk() else { return };
    let Some(now) = UNIX_EPOCH.checked_add(Duration::from_secs(u64::from_be_bytes(*seconds))) else { return };
    let Some(time) = date::parse(text, now) else { return };
    let has_two_digit_year = text.get(text.len() - 16) == Some(&b'-');
    if has_two_digit_year {
        let century = Duration::from_secs(100 * 31_556_952);
        assert!(time <= now + century / 2 + Duration::from_secs(1), "more than fifty years ahead");
        assert!(time + century >= now + century / 2 - Duration::from_secs(366 * 86_400), "not the latest century");
    }
    let Some(formatted) = date::format(time) else { return };
    assert_eq!(date::parse(formatted.as_bytes(), now), Some(time));
    let has_leap_second = text.windows(4).any(|part| part == b":60 ");
    assert!(text.len() != 29 || has_leap_second || formatted == text);
}

/// A part is not empty, lies within the body and matches its `Content-Range`.
pub fn range(bytes: &[u8]) {
    let Some((length, lines)) = bytes.split_first_chunk() else { return };
    let length = u64::from_be_bytes(*length);
    let mut lines = lines.split(|&byte| byte == b'\n').filter_map(|line| HeaderValue::from_bytes(line).ok());
    let (range, condition, tag) = (lines.next(), lines.next(), lines.next());

    let mut request = Request::new(()).into_parts().0;
    request.headers.extend(range.map(|line| (RANGE, line)));
    let unconditional = select_range(&request, &HeaderMap::new(), length, UNIX_EPOCH);
    match &unconditional {
        RangeResponse::Partial(part, content_range) => {
            assert!(part.start < part.end && part.end <= length);
            assert_eq!(content_range, &format!("bytes {}-{}/{length}", part.start, part.end - 1));
        }
        RangeResponse::NotSatisfiable(content_range) => assert_eq!(content_range, &format!("bytes */{length}")),
        RangeResponse::Full | RangeResponse::Multipart => {}
    }
    // With `If-Range`, the range counts unchanged or not at all.
    request.headers.extend(condition.map(|line| (IF_RANGE, line)));
    let stored = tag.into_iter().map(|line| (ETAG, line)).collect();
    let conditional = select_range(&request, &stored, length, UNIX_EPOCH);
    assert!(conditional == unconditional || conditional == RangeResponse::Full);
}

/// Two lists of parts produce the same key exactly if they are equal.
pub fn key(bytes: &[u8]) {
    let Some((&[a, b], text)) = bytes.split_first_chunk() else { return };
    let (parts_a, parts_b) = (split(text, a), split(text, b));

    let (key_a, key_b) = (key_of(&parts_a), key_of(&parts_b));
    assert_eq!(key_a == key_b, parts_a == parts_b);
    assert_eq!(parts_of(key_a.canonical()), Some(parts_a.clone()));

    let (request_a, request_b) = (request(&parts_a, a), request(&parts_b, b));
    let content = |(head, part): &(Parts, Vec<u8>)| (head.uri.clone(), head.headers.clone(), part.clone());
    assert_eq!(request_key(&request_a) == request_key(&request_b), content(&request_a) == content(&request_b));
}

/// Splits a text into eight parts at most. Each bit of `cuts` ends a part after another eighth.
fn split(text: &[u8], cuts: u8) -> Vec<Vec<u8>> {
    let mut parts = vec![Vec::new()];
    for (at, chunk) in text.chunks(text.len().div_ceil(8).max(1)).enumerate() {
        parts.last_mut().expect("the list begins with one part").extend_from_slice(chunk);
        if cuts >> at & 1 == 1 {
            parts.push(Vec::new());
        }
    }
    parts
}

fn key_of(parts: &[Vec<u8>]) -> Key {
    parts.iter().fold(Key::builder("domain"), KeyBuilder::part).finish()
}

/// Reads the parts after the domain of a key.
fn parts_of(mut canonical: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut parts = Vec::new();
    while let Some((length, rest)) = canonical.split_first_chunk() {
        let (part, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        parts.push(part.to_vec());
        canonical = rest;
    }
    (canonical.is_empty() && parts.remove(0) == b"domain").then_some(parts)
}

/// Makes a request that contains the parts in its path, its query, two headers and an extra part of the key.
fn request(parts: &[Vec<u8>], cuts: u8) -> (Parts, Vec<u8>) {
    let (mut path, mut query, mut extra) = (String::from("/"), String::new(), Vec::new());
    let mut headers = HeaderMap::new();
    for (at, part) in parts.iter().enumerate() {
        let text = || part.iter().map(|byte| char::from(b'a' + byte % 3)).collect::<String>();
        match (at + usize::from(cuts)) % 5 {
            0 => path.push_str(&text()),
            1 => query.push_str(&text()),
            2 => extra.extend_from_slice(part),
            header => {
                let name = HeaderName::from_static(if header == 3 { "x-a" } else { "x-b" });
                headers.extend(HeaderValue::from_bytes(part).ok().map(|line| (name, line)));
            }
        }
    }
    let uri = if query.is_empty() { format!("http://a.test{path}") } else { format!("http://a.test{path}?{query}") };
    let mut head = Request::get(uri).body(()).expect("letters make a valid URI").into_parts().0;
    head.headers = headers;
    (head, extra)
}

fn request_key((head, part): &(Parts, Vec<u8>)) -> Option<Key> {
    RequestKey::new(head, Scan::of(&head.headers))?.header("x-a").header("x-b").part(part).finish("test", None)
}

/// The canonical form of a JSON document is its own canonical form, and has the same value. A GraphQL request has the
/// key of its canonical form.
#[cfg(feature = "graphql")]
pub fn content(bytes: &[u8]) {
    let Ok(text) = str::from_utf8(bytes) else { return };
    let queries = graphql::Queries::default();
    let document = serde_json::json!({ "query": text }).to_string();
    assert!(
        graphql::canonical_query(&document, &queries).ok().is_none_or(|key| json::canonical(&document) == Some(key))
    );
    let key = graphql::canonical_query(text, &queries).ok().map(|key| key.trim_start_matches('\u{feff}').to_owned());
    assert!(key.is_none() || key == json::canonical(text.trim_start_matches('\u{feff}')));

    let Some(canonical) = json::canonical(text) else { return };
    assert_eq!(json::canonical(&canonical).as_ref(), Some(&canonical));
    let value = |text| serde_json::from_str::<serde_json::Value>(text).ok();
    assert_eq!(value(&canonical), value(text));
}

/// The length of a message does not depend on the chunks of the body. Only a response with exactly one message is
/// shareable.
pub fn grpc(bytes: &[u8]) {
    let Some((&cuts, body)) = bytes.split_first() else { return };
    let chunks = split(body, cuts);
    let length = MessagePrefix::of([body]).message_length();
    assert_eq!(MessagePrefix::of(chunks.iter().map(Vec::as_slice)).message_length(), length);

    let headers = HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static("application/grpc"))]);
    let trailers = |status: &[u8]| -> HeaderMap {
        let line = HeaderValue::from_bytes(status).ok();
        line.into_iter().map(|line| (HeaderName::from_static("grpc-status"), line)).collect()
    };
    let class = |status| ShareableCodes::default().classify(StatusCode::OK, &headers, body, Some(&trailers(status)));
    assert_ne!(class(chunks.last().map_or(b"", Vec::as_slice)), ResponseClass::Negative);
    assert_eq!(class(b"0") == ResponseClass::Shareable, is_single_message(body));
}

/// The reader of a stream accepts no damaged packet. From good ones in any order, it makes a prefix of the body, and ends only after all
/// of it.
pub fn stream(bytes: &[u8]) {
    let at = Address { replica: [7; 12], port: 1 };
    let body = Bytes::from_iter(0..=u8::MAX);
    let _ = StreamHead::decode(&Bytes::copy_from_slice(bytes), true);
    // Any header and any trailers, as from another version.
    if let Ok((header, payload)) = postcard::take_from_bytes(bytes) {
        Assembly::default().accept(header, Bytes::copy_from_slice(payload));
    }

    let mut assembly = Assembly::default();
    let mut received = Vec::new();
    for &[kind, start, length, damage] in bytes.as_chunks().0 {
        let payload = body.slice(usize::from(start)..body.len().min(usize::from(start) + usize::from(length)));
        let packet = match kind % 4 {
            0 => packet::encode(at, Header::End { length: body.len() as u64 }, &[]),
            _ => packet::encode(at, Header::Data { from: at, position: start.into() }, &[payload]),
        };
        assert_eq!(packet::decode(Address { port: 2, ..at }, &packet), None);
        let mut damaged = packet.to_vec();
        damaged[usize::from(damage) % packet.len()] ^= kind.max(1);
        assert_eq!(packet::decode(at, &damaged.into()), None);

        let (header, payload) = packet::decode(at, &packet).expect("a packet decodes");
        match assembly.accept(header, payload) {
            Some(Piece::Data(data)) => received.extend_from_slice(&data),
            Some(end) => return assert_eq!((end, &received[..]), (Piece::End(None), &body[..])),
            None => {}
        }
        assert!(body.starts_with(&received) && assembly.received == received.len() as u64);
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    proptest! {
        #[test]
        fn properties_hold_for_any_bytes(bytes in vec(any::<u8>(), 0..64)) {
            [record, cache_control, date, range, key, grpc, stream].iter().for_each(|check| check(&bytes));
        }

        #[test]
        fn stream_is_assembled_from_overlapping_packets(packets in vec((0..4_u8, 0..5_u8, any::<u8>()), 0..30)) {
            let packets = packets.into_iter().flat_map(|(kind, start, length)| [kind, start * 50, length, length]);
            stream(&packets.collect::<Vec<_>>());
        }

        #[test]
        fn properties_hold_for_similar_headers(
            lines in vec("[-a-z0-9\",\\\\= ]{0,6}(private|no-cache|no-store|max-age|bytes)?(=\"?[a-z0-9,-]{0,5}\"?)?", 0..4),
        ) {
            let bytes = [&[0; 7], &b"\x0a"[..], lines.join("\n").as_bytes()].concat();
            range(&bytes);
            cache_control(&bytes[8..]);
        }

        #[test]
        #[cfg(feature = "graphql")]
        fn properties_hold_for_similar_json(text in "[\\[{]{0,3}(\"[a-b]\"[:, ]){0,3}[-0-9.e]{0,4}( |query|[{}a]){0,4}[\\]}]{0,3}") {
            content(text.as_bytes());
        }

        #[test]
        fn properties_hold_for_similar_dates(now in 0..10_000_000_000_u64, day in 1..32, year in 0..100, weekday in 0..7_usize) {
            let weekday = ["Mon", "Tues", "Wednes", "Thurs", "Fri", "Satur", "Sun"][weekday];
            let text = format!("{weekday}day, {day:02}-Nov-{year:02} 08:49:37 GMT");
            date(&[&now.to_be_bytes(), text.as_bytes()].concat());
        }
    }
}
