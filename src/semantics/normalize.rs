//! One form for request headers that mean the same (RFC 9110 §5.3, §5.6, §12.5).

use http::{
    HeaderMap, HeaderName, HeaderValue,
    header::{self, ACCEPT_ENCODING, ACCEPT_LANGUAGE},
};

/// Changes the headers of a request into their usual form, so that requests which mean the same select the same response.
///
/// The inner service receives this form. Otherwise a client could send an unusual one, and others would receive the response to it.
/// Returns the changed headers with their former lines.
pub(crate) fn normalize(
    headers: &mut HeaderMap,
    is_kept: impl Fn(&HeaderName) -> bool,
) -> Vec<(HeaderName, Vec<HeaderValue>)> {
    let has_repeated = headers.len() > headers.keys_len();
    let may_change = |(name, line): &(&HeaderName, &HeaderValue)| {
        let line = line.as_bytes();
        may_be_list(name)
            && (has_repeated || is_preference(name) || line.contains(&b',') || line.trim_ascii().len() < line.len())
    };
    let mut names: Vec<_> = headers.iter().filter(may_change).map(|(name, _)| name.clone()).collect();
    names.dedup();
    names.retain(|name| !is_kept(name));

    let mut changed = Vec::new();
    for name in names {
        // "A recipient MAY combine multiple field lines within a field section that have the same field name into one field line" (§5.3).
        let lines: Vec<_> = headers.get_all(&name).iter().map(HeaderValue::as_bytes).collect();
        let line = lines.join(&b',');
        let mut elements: Vec<_> = elements(&line).map(<[u8]>::to_vec).collect();
        if is_preference(&name) {
            elements = by_quality(&elements);
        }
        let line = elements.join(&b", "[..]);
        if lines.len() > 1 || *lines[0] != *line {
            let line = HeaderValue::from_bytes(&line).expect("parts of valid lines make a valid line");
            changed.push((name.clone(), headers.get_all(&name).iter().cloned().collect()));
            headers.insert(name, line);
        }
    }
    changed
}

/// Returns the languages with the highest quality in a request, in lower case.
pub(crate) fn preferred_languages(request: &HeaderMap) -> Vec<Vec<u8>> {
    let languages = request.get_all(ACCEPT_LANGUAGE).iter().flat_map(|line| elements(line.as_bytes()));
    let mut languages: Vec<_> = languages.map(|language| preference(&language.to_ascii_lowercase())).collect();
    let best = languages.iter().map(|(quality, _)| *quality).max().unwrap_or_default();
    languages.retain(|(quality, _)| *quality == best && best > 0);
    languages.iter().filter_map(|(_, language)| Some(language.split(|&byte| byte == b';').next()?.to_vec())).collect()
}

/// Returns whether a header can be a list.
fn may_be_list(name: &HeaderName) -> bool {
    !matches!(
        *name,
        header::AUTHORIZATION
            | header::CONTENT_LENGTH
            | header::CONTENT_TYPE
            | header::COOKIE
            | header::DATE
            | header::HOST
            | header::IF_MODIFIED_SINCE
            | header::IF_RANGE
            | header::IF_UNMODIFIED_SINCE
            | header::ORIGIN
            | header::PROXY_AUTHORIZATION
            | header::RANGE
            | header::REFERER
            | header::TRANSFER_ENCODING
            | header::USER_AGENT
    )
}

/// Returns the elements of a list. A comma within a quoted string separates none.
fn elements(line: &[u8]) -> impl Iterator<Item = &[u8]> {
    let (mut is_quoted, mut is_escaped) = (false, false);
    let elements = line.split(move |&byte| {
        let was_escaped = is_escaped;
        is_escaped = is_quoted && !was_escaped && byte == b'\\';
        is_quoted ^= byte == b'"' && !was_escaped;
        byte == b',' && !is_quoted
    });
    // "A recipient MUST parse and ignore a reasonable number of empty list elements" (§5.6.1.2).
    elements.map(<[u8]>::trim_ascii).filter(|element| !element.is_empty())
}

fn is_preference(name: &HeaderName) -> bool {
    matches!(*name, ACCEPT_ENCODING | ACCEPT_LANGUAGE)
}

/// Sorts languages or codings by their quality and then by their name, both in lower case.
fn by_quality(elements: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let mut sorted: Vec<_> = elements.iter().map(|element| preference(&element.to_ascii_lowercase())).collect();
    sorted.sort_by(|(one_quality, one), (quality, other)| quality.cmp(one_quality).then_with(|| one.cmp(other)));
    sorted.into_iter().map(|(_, element)| element).collect()
}

/// Returns the quality in thousandths, and the element in its usual form. An invalid quality remains as it is, and counts as 0.
fn preference(element: &[u8]) -> (u16, Vec<u8>) {
    let Some(end) = element.iter().position(|&byte| byte == b';') else { return (1000, element.to_vec()) };
    let (name, weight) = (element[..end].trim_ascii(), element[end + 1..].trim_ascii());
    match weight.strip_prefix(b"q=").and_then(thousandths) {
        None => (0, element.to_vec()),
        Some(1000) => (1000, name.to_vec()),
        Some(quality) => {
            let digits = format!("{quality:03}");
            let digits = digits.trim_end_matches('0');
            let quality_text = if digits.is_empty() { "0".to_owned() } else { format!("0.{digits}") };
            (quality, [name, b";q=", quality_text.as_bytes()].concat())
        }
    }
}

/// Parses a quality: "0" or "1" with up to three decimals, and 1 at most (§12.4.2).
fn thousandths(text: &[u8]) -> Option<u16> {
    let (&whole, decimals) = text.split_first()?;
    let decimals = match decimals {
        [] => &[][..],
        [b'.', decimals @ ..] if decimals.len() <= 3 && decimals.iter().all(u8::is_ascii_digit) => decimals,
        _ => return None,
    };
    let digit = |place: usize| u16::from(decimals.get(place).map_or(0, |digit| digit - b'0'));
    let decimals = digit(0) * 100 + digit(1) * 10 + digit(2);
    match whole {
        b'0' => Some(decimals),
        b'1' if decimals == 0 => Some(1000),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::semantics::headers::headers_of;

    fn normalized(lines: &[(&str, &str)]) -> HeaderMap {
        let mut headers = headers_of(lines);
        normalize(&mut headers, |_| false);
        headers
    }

    /// Fails if two requests that mean the same differ, or if two that mean something else are equal.
    #[test]
    fn headers_have_one_form_for_each_meaning() {
        let same: [(&str, &[&str], &str); 9] = [
            ("x", &["1,2", " 1 ,\t2 ", "1, ,2,"], "1, 2"),
            ("x", &["a b", " a b "], "a b"),
            ("x", &["\"1,2\" ,3"], "\"1,2\", 3"),
            ("x", &["\"1\\\",2\" ,3"], "\"1\\\",2\", 3"),
            ("user-agent", &["a,b"], "a,b"),
            ("accept-language", &["en, de", "DE,eN", "de;q=1.000, en;q=1"], "de, en"),
            ("accept-language", &["en;q=0.50, de", "de, en; q=0.5"], "de, en;q=0.5"),
            ("accept-encoding", &["br;q=0, gzip", "GZIP,br;q=0.000"], "gzip, br;q=0"),
            ("accept-language", &["de;q=x, en"], "en, de;q=x"),
        ];
        for (name, values, expected) in same {
            for value in values {
                assert_eq!(normalized(&[(name, value)]), headers_of(&[(name, expected)]), "{value}");
            }
        }
    }

    /// Fails if lines remain apart, or if two hosts become one.
    #[test]
    fn lines_of_a_list_are_joined() {
        assert_eq!(normalized(&[("x", "1"), ("x", "2")]), headers_of(&[("x", "1, 2")]));
        for name in ["cookie", "host", "content-length"] {
            let lines = [(name, "1,2"), (name, "3")];
            assert_eq!(normalized(&lines), headers_of(&lines));
        }
    }
}
