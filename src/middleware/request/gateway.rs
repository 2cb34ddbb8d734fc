//! A gateway and its service, whose layers have the same name and see the same URI.
//!
//! The service would wait for the flight of the gateway, which waits for the service. So the request of each leader has a header with
//! the fence of its flight, and a part of the key's hash.

use http::{HeaderMap, HeaderName, HeaderValue};

use crate::{backend::Fence, engine::Ancestors, key::Key};

/// The fences of the flights that wait for a request, each in its own line.
static FENCE: HeaderName = HeaderName::from_static("singleflight-fence");

/// Adds a flight to the headers of its leader.
pub(crate) fn add_flight(headers: &mut HeaderMap, key: &Key, fence: Fence) {
    let value = HeaderValue::try_from(format!("{}-{:016x}", fence.0, short_hash(key)));
    headers.append(&FENCE, value.expect("digits are visible ASCII"));
}

pub(super) fn count_fences(headers: &HeaderMap) -> usize {
    headers.iter().filter(|(name, _)| **name == FENCE).count()
}

pub(super) fn truncate_fences(headers: &mut HeaderMap, count: usize) {
    if count_fences(headers) > count {
        let kept: Vec<_> = headers.get_all(&FENCE).iter().take(count).cloned().collect();
        headers.remove(&FENCE);
        headers.extend(kept.into_iter().map(|line| (FENCE.clone(), line)));
    }
}

/// Returns the last flights for `key` and its variants that wait for a request with these headers.
pub(crate) fn ancestor_flights(headers: &HeaderMap, key: &Key) -> Ancestors {
    let mut fences = Ancestors::default();
    // Most requests have few headers, and no such one. A look-up would compute a hash.
    if !headers.keys().any(|name| *name == FENCE) {
        return fences;
    }
    let hash = format!("{:016x}", short_hash(key));
    let numbers = headers.get_all(&FENCE).iter().rev().filter_map(|line| Some(line.to_str().ok()?.rsplit(',')));
    let of_key = |flight: &str| flight.trim().split_once('-').filter(|(_, key)| *key == hash)?.0.parse().ok();
    let parsed = numbers.flatten().filter_map(of_key);
    for (place, fence) in fences.iter_mut().zip(parsed) {
        *place = Fence(fence);
    }
    fences
}

/// Returns the first half of the digest as a number, which is formatted many times faster than its bytes.
fn short_hash(key: &Key) -> u64 {
    (u128::from_be_bytes(key.primary_digest().0) >> 64) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if the header changes, so that the other replicas of a rolling deploy would not recognize it.
    #[test]
    fn header_contains_first_digits_of_digest() {
        for part in 0..=u8::MAX {
            let key = Key::builder("test").part([part]).finish();
            let mut headers = HeaderMap::new();
            add_flight(&mut headers, &key, Fence(7));
            assert_eq!(headers[&FENCE], format!("7-{:.16}", key.digest().to_string()));
        }
    }

    #[test]
    fn last_flights_of_a_key_are_found() {
        let [key, other] = ["a", "b"].map(|part| Key::builder("test").part(part).finish());
        let mut headers = HeaderMap::new();
        assert_eq!(ancestor_flights(&headers, &key), [Fence::NONE; 4]);
        headers.append(&FENCE, HeaderValue::from_static("no number, 7"));
        for fence in 1..4 {
            add_flight(&mut headers, &key, Fence(fence));
            add_flight(&mut headers, &other, Fence(fence + 100));
        }
        // A proxy may combine lines.
        let lines: Vec<_> = headers.get_all(&FENCE).iter().map(|line| line.to_str().unwrap()).collect();
        let combined = lines.join(", ");
        headers.insert(&FENCE, HeaderValue::from_str(&combined).unwrap());
        add_flight(&mut headers, &key.variant("de"), Fence(4));
        assert_eq!(ancestor_flights(&headers, &key), [4, 3, 2, 1].map(Fence));
        assert_eq!(ancestor_flights(&headers, &other.variant("da")), [103, 102, 101, 0].map(Fence));
    }
}
