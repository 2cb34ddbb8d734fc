//! The media types that a request accepts (RFC 9110 §12.5.1).

use http::{HeaderMap, header::ACCEPT};

use super::headers::list_elements;

/// Returns whether `Accept` rules out a `Content-Type`. In doubt it does not, because the result only causes a warning.
pub(crate) fn excludes(request: &HeaderMap, content_type: &[u8]) -> bool {
    let media_type = parts(content_type).next().unwrap_or_default();
    let Some(first_line) = request.get(ACCEPT) else { return false };
    // Most clients name the type that they receive first, which saves their hits the parsing.
    if matches!(first_line.as_bytes().strip_prefix(media_type), Some([] | [b',', ..])) {
        return false;
    }

    let ranges = request.get_all(ACCEPT).iter().flat_map(|line| list_elements(line.as_bytes()));
    let most_specific = ranges.filter_map(|range| compare(range, media_type)).max();
    most_specific.is_some_and(|(_, is_accepted)| !is_accepted)
}

/// How closely a media range names a type. The closest range decides.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Match {
    None,
    AnyType,
    AnySubtype,
    Exact,
}

/// Returns how a range matches a type and whether it accepts the type, or `None` if the range says nothing certain.
fn compare(range: &[u8], media_type: &[u8]) -> Option<(Match, bool)> {
    let mut parts = parts(range);
    let name = parts.next().filter(|name| name.contains(&b'/'))?;
    let is_prefix =
        |prefix: &[u8]| media_type.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix));
    let closeness = match name {
        b"*/*" => Match::AnyType,
        [prefix @ .., b'*'] if is_prefix(prefix) => Match::AnySubtype,
        _ if name.eq_ignore_ascii_case(media_type) => Match::Exact,
        _ => return Some((Match::None, false)),
    };

    match parts.position(is_zero_weight) {
        None => Some((closeness, true)),
        Some(0) => Some((closeness, false)),
        // The refusal applies only to a type with the same parameters, which are not compared.
        Some(_) => None,
    }
}

fn is_zero_weight(parameter: &[u8]) -> bool {
    matches!(parameter, [b'q' | b'Q', b'=', b'0', rest @ ..] if rest.iter().all(|byte| matches!(byte, b'.' | b'0')))
}

/// Returns a media type or range, followed by its parameters.
fn parts(value: &[u8]) -> impl Iterator<Item = &[u8]> {
    value.split(|&byte| byte == b';').map(<[u8]>::trim_ascii)
}
