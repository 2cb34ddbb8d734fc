//! URI references, as in `Location` (RFC 9110 §10.2.2).

use http::Uri;

/// Resolves a reference against the URI of its request (RFC 3986 §5.2). The result has a host only if the reference names one.
pub(crate) fn resolve(base: &Uri, reference: &[u8]) -> Option<Uri> {
    // A client encodes spaces and other letters before it requests the URI.
    let encoded = |&byte: &u8| if byte.is_ascii_graphic() { char::from(byte).into() } else { format!("%{byte:02X}") };
    let reference: String = reference.trim_ascii().iter().map(encoded).collect();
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
}
