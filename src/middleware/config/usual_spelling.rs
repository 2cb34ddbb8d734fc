//! The usual spelling of an id, under which a rule also knows the other ones.
//!
//! A handler parses `07`, `+7` and `7` as one number, and a UUID in any letter case and with or without hyphens. Treating two ids as one
//! only purges too much. Replicas compare the tags of these spellings, so they must never change.

/// The lengths of the groups of a UUID.
const UUID_GROUPS: [usize; 5] = [8, 4, 4, 4, 12];

/// Returns the parameters with each segment of their values in its usual spelling, or `None` if they all have it.
pub(super) fn respelled<'a>(parameters: &[(&'a str, &[u8])]) -> Option<Vec<(&'a str, Vec<u8>)>> {
    // Each hit asks, and most ids are numbers or words.
    let is_plain = |value: &[u8]| {
        value.len() < 32
            && !value.starts_with(b"0")
            && value.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'z'))
    };
    if parameters.iter().all(|(_, value)| is_plain(value)) {
        return None;
    }

    let of_value = |value: &[u8]| value.split(|byte| *byte == b'/').map(of_segment).collect::<Vec<_>>().join(&b'/');
    let usual: Vec<_> = parameters.iter().map(|&(name, value)| (name, of_value(value))).collect();
    usual.iter().zip(parameters).any(|((_, usual), (_, value))| usual != value).then_some(usual)
}

fn of_segment(segment: &[u8]) -> Vec<u8> {
    let lower =
        str::from_utf8(segment).map_or_else(|_| segment.to_ascii_lowercase(), |text| text.to_lowercase().into());
    let digits: Vec<_> = lower.iter().copied().filter(|byte| *byte != b'-').collect();
    if digits.len() == 32 && digits.iter().all(u8::is_ascii_hexdigit) {
        let mut rest = &digits[..];
        return UUID_GROUPS.map(|length| rest.split_off(..length).unwrap_or_default()).join(&b'-');
    }

    let (sign, mut number): (&[u8], _) = match &lower[..] {
        [b'-', number @ ..] => (b"-", number),
        [b'+', number @ ..] | number => (b"", number),
    };
    if number.is_empty() || !number.iter().all(u8::is_ascii_hexdigit) {
        return lower;
    }
    while let [b'0', rest @ ..] = number
        && !rest.is_empty()
    {
        number = rest;
    }
    [if number == b"0" { b"" } else { sign }, number].concat()
}
