//! The authority of a request.

use http::{
    header::HOST,
    request::Parts,
    uri::{Authority, Scheme, Uri},
};

use super::headers::single_line;

/// Returns the authority of a request in lower case, without a default port.
///
/// The URI contains it (HTTP/2, absolute form), `Host` does (HTTP/1), or both do. Returns `None` if a handler could
/// read another authority: if there is none, if there are several or different ones, or if it contains user
/// information.
pub(crate) fn authority(head: &Parts, uri: &Uri) -> Option<String> {
    let from_uri = match uri.authority() {
        Some(authority) => Some(normalize(authority, uri.scheme())?),
        None => None,
    };
    if !head.headers.contains_key(HOST) {
        return from_uri;
    }
    let host = single_line(&head.headers, HOST)?;
    if uri.authority().is_some_and(|authority| authority.as_str() == host) {
        return from_uri;
    }
    let from_host = normalize(&Authority::try_from(host.as_bytes()).ok()?, uri.scheme())?;
    match from_uri {
        Some(from_uri) if from_uri != from_host => None,
        _ => Some(from_host),
    }
}

/// Over HTTP/1 a server does not know the scheme, and therefore no default port: every port remains.
pub(crate) fn normalize(authority: &Authority, scheme: Option<&Scheme>) -> Option<String> {
    if authority.as_str().contains('@') || authority.host().is_empty() {
        return None;
    }
    let mut normalized = authority.host().to_ascii_lowercase();
    // `Authority::port` omits an invalid port. As text, it remains.
    let port = &authority.as_str()[normalized.len()..];
    let default_port = match scheme {
        Some(scheme) if *scheme == Scheme::HTTP => ":80",
        Some(scheme) if *scheme == Scheme::HTTPS => ":443",
        _ => ":",
    };
    if !matches!(port, "" | ":") && port != default_port {
        normalized.push_str(port);
    }
    Some(normalized)
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;

    fn authority_of(uri: &str, hosts: &[&str]) -> Option<String> {
        let request = hosts.iter().fold(Request::get(uri), |request, host| request.header("host", *host));
        let (head, ()) = request.body(()).unwrap().into_parts();
        authority(&head, &head.uri)
    }

    #[test]
    fn authority_is_in_the_uri_or_in_host() {
        assert_eq!(authority_of("http://a.test/", &[]).unwrap(), "a.test");
        assert_eq!(authority_of("/", &["a.test"]).unwrap(), "a.test");
        assert_eq!(authority_of("http://a.test/", &["a.test"]).unwrap(), "a.test");
    }

    #[test]
    fn authority_is_in_lower_case() {
        assert_eq!(authority_of("http://A.Test/", &["a.tEST"]).unwrap(), "a.test");
    }

    #[test]
    fn default_port_is_removed_if_the_scheme_is_known() {
        assert_eq!(authority_of("http://a.test:80/", &["a.test"]).unwrap(), "a.test");
        assert_eq!(authority_of("https://a.test/", &["a.test:443"]).unwrap(), "a.test");
        assert_eq!(authority_of("http://[::1]:80/", &["[::1]"]).unwrap(), "[::1]");
        assert_eq!(authority_of("/", &["a.test:"]).unwrap(), "a.test");
    }

    #[test]
    fn other_ports_remain() {
        assert_eq!(authority_of("https://a.test:80/", &[]).unwrap(), "a.test:80");
        assert_eq!(authority_of("http://a.test:443/", &[]).unwrap(), "a.test:443");
        assert_eq!(authority_of("/", &["a.test:8080"]).unwrap(), "a.test:8080");
        assert_eq!(authority_of("/", &["a.test:80"]).unwrap(), "a.test:80");
        assert_eq!(authority_of("/", &["[::1]:8080"]).unwrap(), "[::1]:8080");
    }

    #[test]
    fn authority_is_none_if_it_is_missing_or_ambiguous() {
        assert_eq!(authority_of("/", &[]), None);
        assert_eq!(authority_of("/", &[""]), None);
        assert_eq!(authority_of("/", &["a.test", "a.test"]), None);
        assert_eq!(authority_of("/", &["a.test, b.test"]), None);
        assert_eq!(authority_of("http://a.test/", &["b.test"]), None);
        assert_eq!(authority_of("http://a.test/", &["a.test:8080"]), None);
        assert_eq!(authority_of("http://a.test/", &["a.test", "b.test"]), None);
        assert_eq!(authority_of("/", &["me@a.test"]), None);
        assert_eq!(authority_of("http://me@a.test/", &[]), None);
    }
}
