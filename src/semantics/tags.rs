//! Tags in the headers of a response.

use std::cmp::Ordering;

use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::percent_decode;

/// The groups of a response (RFC 9875 §2).
pub(crate) const CACHE_GROUPS: &str = "cache-groups";

/// The groups that a change invalidates (RFC 9875 §3).
pub(crate) const CACHE_GROUP_INVALIDATION: &str = "cache-group-invalidation";

const OPENING: &[u8] = b"[({";
const CLOSING: &[u8] = b"])}";

/// A header with groups that cannot be parsed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct InvalidGroups;

/// Returns the groups in a header. RFC 9875 §2 asks for "a List of Strings", but handlers format it by hand from their data.
pub(crate) fn groups(headers: &HeaderMap, name: &str) -> Result<Vec<String>, InvalidGroups> {
    let lines: Vec<_> = headers.get_all(name).iter().map(HeaderValue::as_bytes).collect();
    if lines.is_empty() {
        return Ok(Vec::new());
    }
    let literal = parse_groups(&lines.join(&b", "[..]));
    let is_plain = |line: &&[u8]| without_brackets(line).is_none() || (lines.len() == 1 && array_items(line).is_some());
    if lines.iter().all(is_plain) {
        return literal.ok_or(InvalidGroups);
    }

    // The brackets may be a part of the tags. With both readings, a response is only purged more often.
    let items: Vec<_> = lines.iter().map(|line| without_brackets(line).unwrap_or_else(|| line.to_vec())).collect();
    let readings = literal.into_iter().chain(parse_groups(&items.join(&b", "[..])));
    let mut groups = readings.reduce(|one, other| [one, other].concat()).ok_or(InvalidGroups)?;
    groups.sort_unstable();
    groups.dedup();
    Ok(groups)
}

/// Returns whether a line has a collection as some language prints it, other than an array of strings or numbers.
pub(crate) fn is_foreign_list(line: &[u8]) -> bool {
    without_brackets(line).is_some() && array_items(line).is_none()
}

/// Returns a line without the brackets of the collections in it, or `None` if it has none. Middleware may have appended to a collection.
pub(crate) fn without_brackets(line: &[u8]) -> Option<Vec<u8>> {
    // A bracket in a string belongs to its tag.
    if line.contains(&b'"') {
        return collection_items(line).map(<[u8]>::to_vec);
    }
    if !CLOSING.iter().any(|bracket| line.contains(bracket)) {
        return None;
    }

    let items = line.split(|byte| *byte == b',').map(|item| {
        let count = |brackets: &[u8]| item.iter().filter(|byte| brackets.contains(byte)).count();
        let bare = match count(OPENING).cmp(&count(CLOSING)) {
            Ordering::Greater => item.splitn(2, |byte| OPENING.contains(byte)).last(),
            Ordering::Less => item.rsplitn(2, |byte| CLOSING.contains(byte)).last(),
            Ordering::Equal => collection_items(item),
        };
        bare.unwrap_or(item)
    });
    Some(items.collect::<Vec<_>>().join(&b',')).filter(|bare| bare != line)
}

/// Returns the items of a printed collection, such as `[a, b]`, `{a,b}` or `List(a, b)`.
fn collection_items(line: &[u8]) -> Option<&[u8]> {
    let line = line.trim_ascii();
    // Any other word may begin a tag, as in `Product(7)`.
    let unnamed = ["List", "Set", "HashSet", "Vector", "#"].iter().find_map(|name| line.strip_prefix(name.as_bytes()));
    match unnamed.unwrap_or(line) {
        [b'[', items @ .., b']'] | [b'(', items @ .., b')'] | [b'{', items @ .., b'}'] => Some(items),
        _ => None,
    }
}

/// Returns the items of an array of strings or numbers, whose brackets cannot belong to a tag.
fn array_items(list: &[u8]) -> Option<&[u8]> {
    let ([b'[', items @ .., b']'] | [b'(', items @ .., b')']) = list.trim_ascii() else { return None };
    matches!(items.trim_ascii(), [] | [b'"' | b'\'' | b'-' | b'0'..=b'9', ..]).then_some(items)
}

/// Reads a structured list, or any other whose meaning is clear.
fn parse_groups(list: &[u8]) -> Option<Vec<String>> {
    let mut rest = array_items(list).unwrap_or(list.trim_ascii());
    let mut groups = Vec::new();
    let mut follows_string = false;
    loop {
        rest = rest.trim_ascii_start();
        if !rest.starts_with(b";") {
            follows_string = matches!(rest, [b'"', ..] | [b'%', b'"', ..]);
        }
        rest = match rest {
            [] => return Some(groups),
            [b',', rest @ ..] => rest,
            [b';', rest @ ..] => skip_parameter(rest, follows_string)?,
            [b'%', b'"', rest @ ..] => {
                let (encoded, rest) = quoted(rest, b'"')?;
                groups.push(text(&display_string(encoded)?));
                rest
            }
            [quote @ (b'"' | b'\''), rest @ ..] => {
                let (group, rest) = quoted(rest, *quote)?;
                groups.push(text(&group));
                rest
            }
            bare => {
                let (group, rest) =
                    bare.split_at(bare.iter().position(|byte| b",;".contains(byte)).unwrap_or(bare.len()));
                if group.contains(&b'"') {
                    return None;
                }
                // `a b` may be one tag or two. With both readings, a response is only purged more often.
                let group = text(group.trim_ascii());
                if group.contains([' ', '\t']) {
                    groups.extend(group.split_ascii_whitespace().map(str::to_owned));
                }
                groups.push(group);
                rest
            }
        };
    }
}

/// Returns the content of a string whose opening quote was read, and what follows it.
fn quoted(mut rest: &[u8], quote: u8) -> Option<(Vec<u8>, &[u8])> {
    let mut content = Vec::new();
    loop {
        let (byte, after) = match rest {
            [b'\\', escaped @ (b'\\' | b'"' | b'\'' | b'/'), after @ ..] => (escaped, after),
            [b'\\', b'u', ..] => {
                rest = unescape_json(rest, &mut content)?;
                continue;
            }
            [] | [b'\\', ..] => return None,
            // If text follows, the quote was part of the name and nobody escaped it.
            [byte, after @ ..] if *byte == quote => {
                return matches!(after, [] | [b',' | b';' | b' ' | b'\t', ..]).then_some((content, after));
            }
            [byte, after @ ..] => (byte, after),
        };
        content.push(*byte);
        rest = after;
    }
}

/// Decodes a run of `\uXXXX`, as which Python and PHP write all non-ASCII text in JSON. Returns what follows it.
fn unescape_json<'a>(mut rest: &'a [u8], content: &mut Vec<u8>) -> Option<&'a [u8]> {
    let mut units = Vec::new();
    while let [b'\\', b'u', escape @ ..] = rest {
        let (digits, after) = escape.split_at_checked(4)?;
        units.push(u16::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()?);
        rest = after;
    }
    content.extend(String::from_utf16(&units).ok()?.bytes());
    Some(rest)
}

/// Returns what follows a parameter, or all of `rest` if that may be a group after the wrong separator, as in `a; b` or `id=7; id=8`.
///
/// "Unrecognized parameters are to be ignored", but taking one for a group only purges more often.
fn skip_parameter(rest: &[u8], follows_string: bool) -> Option<&[u8]> {
    let end = rest.iter().position(|byte| b",;\"".contains(byte)).unwrap_or(rest.len());
    match rest.split_at(end) {
        ([.., b'='] | [.., b'=', b'%'], [b'"', value @ ..]) => Some(quoted(value, b'"')?.1),
        (parameter, after @ ([] | [b',' | b';', ..])) if follows_string && parameter.contains(&b'=') => Some(after),
        _ => Some(rest),
    }
}

/// Decodes the content of a Display String (RFC 9651 §3.3.8), or returns `None` if an escape is malformed.
fn display_string(mut encoded: Vec<u8>) -> Option<Vec<u8>> {
    for escape in encoded.split_mut(|byte| *byte == b'%').skip(1) {
        match escape {
            // Stored responses carry the tag in which `%+a` is `%0a`, and a purge must reach them.
            [sign @ b'+', low, ..] if low.is_ascii_hexdigit() => *sign = b'0',
            [high, low, ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() => {}
            _ => return None,
        }
    }
    Some(percent_decode(&encoded).collect())
}

/// Decodes UTF-8, or else Latin-1, in which Node.js and Python send headers. A tag then equals the `str` that a handle purges.
fn text(bytes: &[u8]) -> String {
    std::str::from_utf8(bytes).map_or_else(|_| bytes.iter().copied().map(char::from).collect(), str::to_owned)
}

/// The character that separates the tags in a header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Separator {
    Comma,
    WhiteSpace,
}

/// Returns the tags in all lines of a header.
pub(crate) fn tags<'a>(
    headers: &'a HeaderMap,
    name: &HeaderName,
    separator: Separator,
) -> impl Iterator<Item = &'a [u8]> {
    let separates = move |byte: &u8| match separator {
        Separator::Comma => *byte == b',',
        Separator::WhiteSpace => byte.is_ascii_whitespace(),
    };
    let lines = headers.get_all(name).into_iter().map(HeaderValue::as_bytes);
    lines.flat_map(move |line| line.split(separates)).map(<[u8]>::trim_ascii).filter(|tag| !tag.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::semantics::headers::headers_of;

    /// Fails if a group is read in another way than its service wrote it.
    #[test]
    fn groups_are_a_list_of_strings() {
        let valid: [(&[&str], &[&str]); 8] = [
            (&[], &[]),
            (&[""], &[]),
            (&[r#""scripts""#], &["scripts"]),
            (&[r#""a b", "c,d";x=1,"E""#], &["a b", "c,d", "E"]),
            (&[r#""a""#, r#""b""#], &["a", "b"]),
            (&[r#""a\"\\b""#], &[r#"a"\b"#]),
            (&["product:7, list"], &["product:7", "list"]),
            (&[r#""""#], &[""]),
        ];
        for (lines, expected) in valid {
            let lines: Vec<_> = lines.iter().map(|line| ("cache-groups", *line)).collect();
            let groups = groups(&headers_of(&lines), CACHE_GROUPS).unwrap();
            assert_eq!(groups, expected, "{lines:?}");
        }
    }

    fn read(line: &[u8]) -> Result<Vec<String>, InvalidGroups> {
        let line = (HeaderName::from_static(CACHE_GROUPS), HeaderValue::from_bytes(line).unwrap());
        groups(&HeaderMap::from_iter([line]), CACHE_GROUPS)
    }

    /// Fails if a list that is not structured loses a tag, or changes one that is valid by itself.
    #[test]
    fn groups_are_read_as_people_write_them() {
        let lists: [(&str, &[&str]); 18] = [
            ("a; b;c", &["a", "b", "c"]),
            ("id=7; id=8", &["id=7", "id=8"]),
            (r#""a"; "b";x=1;y=2"#, &["a", "b"]),
            (r#""Café crème", "items""#, &["Café crème", "items"]),
            (r#"article:über, 7, 2024-01-01, 007"#, &["article:über", "7", "2024-01-01", "007"]),
            (r#""é", "a\"\\b";x="1,2";y, c;z=1"#, &["é", r#"a"\b"#, "y", "c", "z=1"]),
            (r#"%"Caf%c3%a9""#, &["Café"]),
            (r#""a" "b""#, &["a", "b"]),
            (r#", "a",, "b","#, &["a", "b"]),
            (r#"["a","b"]"#, &["a", "b"]),
            (r#"("a" "b")"#, &["a", "b"]),
            ("['a', 'b']", &["a", "b"]),
            ("[]", &[]),
            ("[a, b, c]", &["[a", "a", "b", "c", "c]"]),
            ("Product(7)", &["Product(7)"]),
            ("[1,-2]", &["1", "-2"]),
            (r#"["caf\u00e9", "a\/b\ud83d\ude00"]"#, &["café", "a/b\u{1f600}"]),
            ("a b, l'été", &["a", "b", "a b", "l'été"]),
        ];
        for (line, expected) in lists {
            assert_eq!(read(line.as_bytes()).unwrap(), expected, "{line}");
        }
        assert_eq!(read(b"\"Caf\xe9\"").unwrap(), ["Café"]);
    }

    /// Fails if a guess takes the place of a tag that a purge would then miss.
    #[test]
    fn groups_are_invalid_if_their_ends_are_unclear() {
        for line in [r#""a"#, r#"a", "b""#, r#""the "best" one""#, r#""caf\ud83d""#, r#"%"%e""#] {
            assert_eq!(read(line.as_bytes()), Err(InvalidGroups), "{line}");
        }
    }

    /// Fails if a tag changes, so that a purge misses the stored responses that carry it.
    #[test]
    fn display_string_needs_complete_escapes() {
        assert_eq!(read(br#"%"a+%2F%2f%25zz%+a""#).unwrap(), ["a+//%zz\n"]);
        for line in [r#"%"%zz""#, r#"%"%""#, r#"%"%2""#, r#"%"%%41""#, r#"%"%-1""#] {
            assert_eq!(read(line.as_bytes()), Err(InvalidGroups), "{line}");
        }
    }

    /// Fails if tags of one header are separated like those of the other.
    #[test]
    fn tags_are_separated_by_white_space_or_commas() {
        for (separator, lines, expected) in [
            (Separator::WhiteSpace, &["a,b  c\td "][..], &["a,b", "c", "d"][..]),
            (Separator::WhiteSpace, &["a", "b c"], &["a", "b", "c"]),
            (Separator::Comma, &["a b,c , ,d"], &["a b", "c", "d"]),
            (Separator::Comma, &["", "a"], &["a"]),
        ] {
            let lines: Vec<_> = lines.iter().map(|line| ("x", *line)).collect();
            let headers = headers_of(&lines);
            let tags: Vec<_> = tags(&headers, &HeaderName::from_static("x"), separator).collect();
            assert_eq!(tags, expected.iter().map(|tag| tag.as_bytes()).collect::<Vec<_>>(), "{separator:?} {lines:?}");
        }
    }
}
