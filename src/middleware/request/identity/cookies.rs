//! The cookies of a request. Those of CDNs and load balancers count as `ignored` for every layer.

use crate::middleware::request::platforms::is_edge_cookie;

/// The cookies of common analytics scripts. Some of them append `_` or `.` and an id.
const ANALYTICS: [&str; 9] = ["_ga", "_gat", "_gid", "_gcl", "_fbp", "_fbc", "_pk", "_clck", "_clsk"];

fn is_analytics(name: &str) -> bool {
    let mut suffixes = ANALYTICS.iter().filter_map(|known| name.strip_prefix(known));
    suffixes.any(|suffix| suffix.is_empty() || suffix.starts_with(['_', '.']))
}

/// Returns the cookies of a line without those of analytics scripts and platforms, which can change with each page that a user views.
pub(crate) fn without_analytics(line: &[u8]) -> impl Iterator<Item = &[u8]> {
    pairs(line).filter(|pair| !name_for_log(pair).is_some_and(is_analytics) && !has_ignored_name(&[], pair))
}

/// Returns whether a `Cookie` line contains `ignored` cookies and nothing else.
///
/// Servers read malformed lines (RFC 6265 §4.2.1) in different ways. Some end a cookie at a comma or a blank, some accept
/// quotes around several. A malformed or empty line therefore counts as a cookie that is not ignored.
pub(super) fn are_all_ignored(ignored: &[Box<str>], line: &[u8]) -> bool {
    pairs(line).all(|pair| is_ignored(ignored, pair))
}

/// Returns the cookies of a line that are not `ignored`, or the whole line if it is malformed.
pub(super) fn without<'l>(ignored: &[Box<str>], line: &'l [u8]) -> Vec<&'l [u8]> {
    if pairs(line).all(|pair| name(pair).is_some_and(|name| name.iter().all(is_octet))) {
        pairs(line).filter(|pair| !is_ignored(ignored, pair)).collect()
    } else {
        vec![line]
    }
}

/// Returns whether a line has an `ignored` cookie whose value servers read in different ways.
pub(super) fn has_ambiguous(ignored: &[Box<str>], line: &[u8]) -> bool {
    pairs(line).any(|pair| is_ambiguous(ignored, pair))
}

/// Returns a line without those cookies, or `None` if nothing is left. A browser never sends `;` within a cookie.
pub(super) fn without_ambiguous(ignored: &[Box<str>], line: &[u8]) -> Option<Vec<u8>> {
    let rest: Vec<_> = pairs(line).filter(|pair| !is_ambiguous(ignored, pair)).collect();
    (!rest.is_empty()).then(|| rest.join(&b"; "[..]))
}

fn is_ambiguous(ignored: &[Box<str>], pair: &[u8]) -> bool {
    name(pair).is_none() && has_ignored_name(ignored, pair)
}

/// Returns the names of the cookies that are not `ignored`, and `None` for text without a valid name, which may be a value.
pub(super) fn unignored<'l>(ignored: &[Box<str>], line: &'l [u8]) -> impl Iterator<Item = Option<&'l str>> {
    pairs(line).filter(|pair| !has_ignored_name(ignored, pair)).map(name_for_log)
}

/// Returns the name of a cookie, unless that text may be a value: a long one with nothing but `=` after it looks like Base64.
pub(crate) fn name_for_log(pair: &[u8]) -> Option<&str> {
    let (name, value) = split(pair)?;
    let may_be_value = name.len() >= 16 && value.iter().all(|byte| *byte == b'=');
    str::from_utf8(name).ok().filter(|name| is_name(name) && !may_be_value)
}

fn has_ignored_name(ignored: &[Box<str>], pair: &[u8]) -> bool {
    split(pair).is_some_and(|(name, _)| is_ignored_name(ignored, name))
}

fn split(pair: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = pair.iter().position(|&byte| byte == b'=')?;
    Some((&pair[..end], &pair[end + 1..]))
}

fn pairs(line: &[u8]) -> impl Iterator<Item = &[u8]> {
    line.split(|&byte| byte == b';').map(|pair| pair.strip_prefix(b" ").unwrap_or(pair))
}

fn is_ignored(ignored: &[Box<str>], pair: &[u8]) -> bool {
    name(pair).is_some_and(|name| is_ignored_name(ignored, name))
}

fn is_ignored_name(ignored: &[Box<str>], name: &[u8]) -> bool {
    is_edge_cookie(name) || ignored.iter().any(|ignored| is_named(name, ignored))
}

/// Returns the name of a cookie, or `None` without a valid value.
fn name(pair: &[u8]) -> Option<&[u8]> {
    let (name, value) = split(pair)?;
    let value = value.strip_prefix(b"\"").and_then(|value| value.strip_suffix(b"\"")).unwrap_or(value);
    value.iter().all(is_octet).then_some(name)
}

/// Returns whether a cookie has this name. `*` at the end stands for any suffix.
fn is_named(name: &[u8], pattern: &str) -> bool {
    match pattern.as_bytes() {
        [prefix @ .., b'*'] => name.starts_with(prefix) && name.iter().all(is_octet),
        whole => name == whole,
    }
}

/// Returns whether `name` is a valid cookie name.
pub(crate) fn is_name(name: &str) -> bool {
    !name.is_empty() && name.as_bytes().iter().all(|byte| is_octet(byte) && *byte != b'=')
}

/// Returns whether all servers read this byte as part of a cookie.
fn is_octet(byte: &u8) -> bool {
    byte.is_ascii_graphic() && !matches!(byte, b'"' | b',' | b';' | b'\\')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ignores(line: &[u8]) -> bool {
        are_all_ignored(&["_ga".into(), "_ga_*".into(), "theme".into()], line)
    }

    #[test]
    fn ignored_cookies_are_recognized() {
        for line in [
            "_ga=1",
            "_ga_X7=1; _ga_=",
            "theme=",
            "_ga=1; theme=dark",
            "theme=a=b;_ga=\"x\"",
            "_ga=1; _ga=2",
            "_ga=GA1.2.3/%20|x",
        ] {
            assert!(ignores(line.as_bytes()), "{line}");
        }
    }

    /// Fails if a look-alike, or a cookie behind or within one that is ignored, is taken for it.
    #[test]
    fn other_cookie_identifies_a_user() {
        let lines = [
            "sid=1",
            "_ga=1; sid=1",
            "sid=1; _ga=1",
            "_GA=1",
            "_ga2=1",
            "_ga_ sid=1",
            "_ga_\"x=1",
            "x_ga_1=1",
            "_g=1",
            "theme =dark",
            "\t_ga=1",
            "_ga=1;  theme=dark",
            // Others see two cookies.
            "_ga=1, sid=1",
            "_ga=1 sid=1",
            "_ga=\"1\\\"; sid=1; theme=\"",
            "_ga=\"",
            "_ga=a\"b",
            "$Version=1; _ga=1",
        ];
        for line in lines {
            assert!(!ignores(line.as_bytes()), "{line}");
        }
    }

    #[test]
    fn malformed_line_identifies_a_user() {
        for line in ["", " ", ";", "_ga", "=", "=1", "_ga=1;", "_ga=1; ", "; _ga=1", "_ga=1;;theme=x", "theme; _ga=1"] {
            assert!(!ignores(line.as_bytes()), "{line}");
        }
        assert!(!ignores(b"_ga=\xff") && !ignores(b"\xff=1") && !ignores("_ga=ü".as_bytes()));
    }

    /// Fails if a cookie is removed from a line that others read in another way.
    #[test]
    fn ignored_cookies_are_removed_from_a_valid_line() {
        let without = |line: &'static str| without(&["_ga".into()], line.as_bytes());
        assert_eq!(without("_ga=1; sid=1; _ga=2;a=b"), [&b"sid=1"[..], b"a=b"]);
        for line in ["", "sid=\"1; _ga=2; x=\"", "sid=1; _ga=2, x=3", "sid=1; _ga=2;"] {
            assert_eq!(without(line), [line.as_bytes()]);
        }
    }

    #[test]
    fn cookie_names_are_checked() {
        assert!(["_ga", "a", "wp[1]", "__Host-x"].into_iter().all(is_name));
        assert!(!["", "a=b", "a;b", "a b", "a,b", "\"a\"", "ä"].into_iter().any(is_name));
    }
}
