use proptest::prelude::*;

use super::*;

fn key(part: &[u8]) -> Key {
    Key::builder("test").part(part).finish()
}

fn record(payload: &'static [u8]) -> Record {
    let lifetimes = Lifetimes { fresh: Duration::from_secs(2), stale: Duration::from_secs(1), ..Lifetimes::default() };
    Record { lifetimes, cost: Duration::from_micros(1500), ..Record::of(payload) }
}

fn encoded() -> Vec<u8> {
    encode(&key(b"a"), Fence(7), &record(b"body"))
}

fn field(number: u8, value: &[u8]) -> Vec<u8> {
    [&[number][..], &(value.len() as u32).to_be_bytes(), value].concat()
}

/// A record with these fields, and with the header and payload of [`encoded`].
fn with_fields(fields: &[Vec<u8>]) -> Bytes {
    let fields = fields.concat();
    let length = (fields.len() as u32).to_be_bytes();
    sealed([&encoded()[..HEADER - 4], &length, &fields, b"body"].concat())
}

fn sealed(mut bytes: Vec<u8>) -> Bytes {
    seal(&mut bytes);
    bytes.into()
}

/// Fails if a record that was damaged on its way is used. The scripts change the fence and the total lifetime.
#[test]
fn damaged_record_is_a_miss() {
    for index in (0..4).chain(20..encoded().len()) {
        for bit in 0..8 {
            let mut bytes = encoded();
            bytes[index] ^= 1 << bit;
            assert!(found(bytes).is_none(), "bit {bit} of byte {index}");
        }
    }
    for missing in 1..=encoded().len() {
        let mut bytes = encoded();
        bytes.truncate(bytes.len() - missing);
        assert!(found(bytes).is_none(), "{missing} bytes are missing at the end");
    }
    for index in 0..encoded().len() {
        let mut bytes = encoded();
        bytes.remove(index);
        assert!(found(bytes).is_none(), "byte {index} is missing");
    }
}

fn found(bytes: impl Into<Bytes>) -> Option<Found> {
    decode(bytes.into())?.of(&key(b"a"))
}

#[test]
fn decode_returns_the_encoded_record() {
    let found = found(encoded()).unwrap();
    assert_eq!(found.fence, Fence(7));
    assert_eq!(found.lifetimes, Lifetimes { keep: Duration::from_secs(3), ..record(b"").lifetimes });
    assert_eq!((found.cost, &found.payload[..]), (Duration::from_micros(1500), &b"body"[..]));
    assert_eq!(encoded().len(), encoded_len(&record(b"body")));
}

#[test]
fn decode_does_not_copy_the_payload() {
    let bytes = encoded();
    let range = bytes.as_ptr_range();
    assert!(range.contains(&found(bytes).unwrap().payload.as_ptr()));
}

/// A payload that is worth compressing.
const TEXT: &[u8] = &[b'x'; 10_000];

/// Fails if a reader that skips the field could take the compressed payload for the result.
#[test]
fn compressed_record_has_a_required_field() {
    let bytes = encode(&key(b"a"), Fence(7), &record(TEXT));
    let expected = field(UNCOMPRESSED, &10_000_u32.to_be_bytes());
    assert_eq!(&bytes[HEADER + KEY_FIELD..][..UNCOMPRESSED_FIELD], expected);
    const { assert!(UNCOMPRESSED < FIRST_OPTIONAL) };
    assert!(bytes.len() < 200, "{} bytes", bytes.len());
    assert_eq!(found(bytes).unwrap().payload, TEXT);
}

/// Fails if a payload of another length, or one that is damaged before its checksum was made, is used or causes a panic.
#[test]
fn payload_that_does_not_decompress_is_a_miss() {
    let whole = encode(&key(b"a"), Fence(7), &record(TEXT));
    let payload = HEADER + KEY_FIELD + UNCOMPRESSED_FIELD;
    for length in [0, 9_999, 10_001, u32::MAX] {
        let mut bytes = whole.clone();
        bytes[payload - 4..payload].copy_from_slice(&length.to_be_bytes());
        assert_eq!(found(sealed(bytes)), None, "{length} bytes");
    }
    for end in payload..whole.len() {
        assert_eq!(found(sealed(whole[..end].to_vec())), None, "{end} bytes");
    }
    for value in [&b""[..], b"123", b"12345"] {
        let fields = [field(KEY, key(b"a").sha256()), field(UNCOMPRESSED, value)];
        assert_eq!(found(with_fields(&fields)), None, "a length of {} bytes", value.len());
    }
}

#[test]
fn record_of_another_key_is_a_miss() {
    assert!(decode(encoded().into()).unwrap().of(&key(b"b")).is_none());
}

#[test]
fn record_of_another_flight_is_a_miss() {
    for (fence, is_found) in [(6, false), (7, true), (8, false)] {
        assert_eq!(read(encoded().into(), &key(b"a"), Fence(fence)).is_some(), is_found, "fence {fence}");
    }
}

#[test]
fn unknown_version_or_magic_is_a_miss() {
    for index in 0..4 {
        for change in 1..=255 {
            let mut bytes = encoded();
            bytes[index] ^= change;
            assert!(found(bytes).is_none(), "byte {index} changed by {change}");
        }
    }
}

/// Fails if a replica uses a payload whose meaning a field of a newer version has changed.
#[test]
fn unknown_required_field_is_a_miss() {
    let key = field(KEY, key(b"a").sha256());
    for number in [3, 4, 127] {
        for value in [&b""[..], b"value"] {
            assert_eq!(found(with_fields(&[key.clone(), field(number, value)])), None, "field {number}");
        }
    }
    assert_eq!(found(with_fields(&[field(0, b""), key])), None, "field 0");
}

/// Fails if a newer version cannot add data that this one may ignore.
#[test]
fn unknown_optional_field_is_skipped() {
    let key = field(KEY, key(b"a").sha256());
    let several = [key.clone(), field(128, b""), field(199, b"value"), field(255, &[0xff; 300])];
    for fields in [&[key, field(200, b"value")][..], &several] {
        assert_eq!(found(with_fields(fields)), found(encoded()));
    }
}

#[test]
fn doubled_or_unordered_field_is_a_miss() {
    let (mine, other) = (field(KEY, key(b"a").sha256()), field(KEY, key(b"b").sha256()));
    let optional = |number| field(number, b"value");
    assert!(found(with_fields(std::slice::from_ref(&mine))).is_some());
    for fields in [
        vec![mine.clone(), mine.clone()],
        vec![mine.clone(), other.clone()],
        vec![other, mine.clone()],
        vec![mine.clone(), optional(128), optional(128)],
        vec![mine.clone(), optional(129), optional(128)],
        vec![optional(128), mine],
    ] {
        assert_eq!(found(with_fields(&fields)), None, "{fields:?}");
    }
}

#[test]
fn truncated_field_is_a_miss() {
    let key = field(KEY, key(b"a").sha256());
    let fields = [key.clone(), field(128, b"value")].concat();
    for length in 0..fields.len() {
        let is_complete = length == key.len();
        assert_eq!(found(with_fields(&[fields[..length].to_vec()])).is_some(), is_complete, "{length} bytes of fields");
    }
}

/// Fails if a part of the hash is accepted.
#[test]
fn hash_of_another_length_is_a_miss() {
    let hash = key(b"a").sha256().to_vec();
    for value in [&hash[..0], &hash[..16], &hash[..31], &[&hash[..], b"x"].concat()] {
        assert!(decode(with_fields(&[field(KEY, value)])).is_none(), "{} bytes", value.len());
    }
}

#[test]
fn record_contains_no_part_of_its_key() {
    let bytes = encode(&key(b"/reset?token=secret"), Fence(7), &record(b"body"));
    assert!(!bytes.windows(6).any(|window| window == b"secret"));
}

#[test]
fn record_without_a_key_is_a_miss() {
    for fields in [vec![], vec![field(128, b"value")]] {
        assert!(decode(with_fields(&fields)).is_none());
    }
}

#[test]
fn length_beyond_the_end_is_a_miss() {
    // The length of all fields, and that of the key.
    for index in [HEADER - 4, HEADER + 1] {
        for length in [u32::MAX, u32::MAX / 2, 64] {
            let mut bytes = encoded();
            bytes[index..index + 4].copy_from_slice(&length.to_be_bytes());
            assert_eq!(found(sealed(bytes)), None, "{length} at {index}");
        }
    }
}

#[test]
fn fence_beyond_the_limit_is_a_miss() {
    for fence in [0, MAX_FENCE + 1, u64::MAX] {
        assert!(decode(encode(&key(b"a"), Fence(fence), &record(b"")).into()).is_none());
    }
}

#[test]
fn lifetime_beyond_the_limit_is_a_miss() {
    let longest = 2 * MAX_MILLIS;
    for index in [12, 20, 28] {
        for (ms, is_accepted) in [(longest, true), (longest + 1, false), (u64::MAX, false)] {
            let mut bytes = encoded();
            bytes[index..index + 8].copy_from_slice(&ms.to_be_bytes());
            assert_eq!(found(sealed(bytes)).is_some(), is_accepted, "{ms} ms at {index}");
        }
    }
}

#[test]
fn durations_are_rounded_up_and_limited() {
    assert_eq!(millis(Duration::ZERO), 0);
    assert_eq!(millis(Duration::from_nanos(1)), 1);
    assert_eq!(millis(Duration::from_micros(1001)), 2);
    assert_eq!(micros(Duration::from_nanos(1)), 1);
    assert_eq!(millis(Duration::MAX), MAX_MILLIS);
    assert_eq!(total_millis(&Lifetimes::default()), 0);
    let all = Lifetimes { fresh: Duration::MAX, stale: Duration::MAX, keep: Duration::MAX };
    assert_eq!(total_millis(&all), MAX_MILLIS);
}

proptest! {
    #[test]
    fn decode_never_panics(bytes: Vec<u8>, header in 0..3) {
        let bytes = match header {
            0 => bytes,
            1 => [MAGIC, &[VERSION], &bytes].concat(),
            _ => with_fields(&[bytes]).to_vec(),
        };
        let _ = found(bytes);
    }

    #[test]
    fn any_record_is_decoded_with_any_optional_fields(
        part: Vec<u8>,
        payload: Vec<u8>,
        fence in 1..=MAX_FENCE,
        times: [u32; 3],
        optional in prop::collection::btree_map(TAGS + 1.., prop::collection::vec(any::<u8>(), 0..20), 0..4),
    ) {
        let [fresh, stale, keep] = times.map(|ms| Duration::from_millis(ms.into()));
        let lifetimes = Lifetimes { fresh, stale, keep };
        let record = Record { lifetimes, cost: fresh, ..Record::of(payload) };
        let mut bytes = encode(&key(&part), Fence(fence), &record);
        let fields: Vec<u8> = optional.iter().flat_map(|(number, value)| field(*number, value)).collect();
        let end = bytes.len() - record.payload.len();
        bytes.splice(end..end, fields.iter().copied());
        let length = (end - HEADER + fields.len()) as u32;
        bytes[HEADER - 4..HEADER].copy_from_slice(&length.to_be_bytes());
        let found = decode(sealed(bytes)).unwrap().of(&key(&part)).unwrap();
        prop_assert_eq!(found.lifetimes, Lifetimes { keep: lifetimes.total(), ..lifetimes });
        prop_assert_eq!((found.fence, found.payload, found.cost), (Fence(fence), record.payload, fresh));
    }
}
