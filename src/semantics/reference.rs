//! URI references, as in `Location` (RFC 9110 §10.2.2).

use http::Uri;
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};

/// A client encodes these, and all bytes outside ASCII, before it requests a URI.
const ENCODED_BY_CLIENTS: &AsciiSet = &CONTROLS.add(b' ');

/// Resolves a reference against the URI of its request (RFC 3986 §5.2). The result has a host only if the reference names one.
pub(crate) fn resolve(base: &Uri, reference: &[u8]) -> Option<Uri> {
    let reference = percent_encode(reference.trim_ascii(), ENCODED_BY_CLIENTS).to_string();
    let reference = reference.split_once('#').map_or(&*reference, |(before, _)| before);
    let (path, query) = reference.split_at(reference.find('?').unwrap_or(reference.len()));

    let has_scheme = path.split('/').next().is_some_and(|first| first.contains(':'));
    let resolved = if has_scheme || path.starts_with("//") {
        let (scheme, rest) =
            if has_scheme { path.split_once("://")? } else { (base.scheme_str().unwrap_or("http"), &path[2..]) };
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        format!("{scheme}://{authority}{}{query}", without_dot_segments(path))
    } else if path.starts_with('/') {
        without_dot_segments(path) + query
    } else if !path.is_empty() {
        let (folder, _) = base.path().rsplit_once('/')?;
        without_dot_segments(&format!("{folder}/{path}")) + query
    } else if query.is_empty() {
        base.path_and_query()?.to_string()
    } else {
        format!("{}{query}", base.path())
    };
    resolved.parse().ok()
}

fn without_dot_segments(path: &str) -> String {
    let mut kept = Vec::new();
    for segment in path.split('/').skip(1) {
        match segment {
            "." => {}
            ".." => _ = kept.pop(),
            _ => kept.push(segment),
        }
    }
    if path.ends_with("/.") || path.ends_with("/..") {
        kept.push("");
    }
    format!("/{}", kept.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The examples of RFC 3986 §5.4, without the origin of their base.
    #[test]
    fn reference_resolves_as_in_the_rfc() {
        let base = Uri::from_static("/b/c/d;p?q");
        for (reference, expected) in [
            ("g", "/b/c/g"),
            ("./g", "/b/c/g"),
            ("g/", "/b/c/g/"),
            ("/g", "/g"),
            ("//g", "http://g/"),
            ("?y", "/b/c/d;p?y"),
            ("g?y#s", "/b/c/g?y"),
            ("#s", "/b/c/d;p?q"),
            ("", "/b/c/d;p?q"),
            (".", "/b/c/"),
            ("..", "/b/"),
            ("../../../g", "/g"),
            ("/./g", "/g"),
            ("..g", "/b/c/..g"),
            ("g/../h", "/b/c/h"),
            ("g?y/../x", "/b/c/g?y/../x"),
            ("https://a/g:h", "https://a/g:h"),
        ] {
            assert_eq!(resolve(&base, reference.as_bytes()).unwrap().to_string(), expected, "{reference}");
        }
        assert_eq!(resolve(&base, b"g:7"), None);
    }

    /// Fails if an escape is encoded again, or written in lower case. A write would then invalidate another key than clients request.
    #[test]
    fn reference_is_encoded_as_by_a_client() {
        let resolved = resolve(&Uri::from_static("/"), b" /a b\xc3\x9f\x7f%2f%zz+%?c d ").unwrap();
        assert_eq!(resolved, "/a%20b%C3%9F%7F%2f%zz+%?c%20d");
    }
}
