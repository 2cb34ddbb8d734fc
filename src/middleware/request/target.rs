//! The target of a request: the host, and the URI before axum's routers removed prefixes.
//!
//! Without the feature `axum`, prefixes that were removed are not known.

use std::{borrow::Cow, net::IpAddr};

use http::{Extensions, HeaderValue, Uri, Version, header::HOST, request::Parts};

use super::pattern::captures;
use crate::semantics::{
    authority::{authority, normalize},
    headers::single_line,
};

/// Returns the part of the key that stands for the host, or `None` if a handler may read another host than this layer.
///
/// A server has one name, or several for virtual hosts. The port does not count. Its replicas are also addressed as
/// `localhost` and by private IP addresses, which all count as one host. So does a request without any host.
///
/// A client contacts many servers. Its requests have an absolute URI over HTTP/1, of which the scheme, the host and the port
/// count. (Over HTTP/2 every server sees an absolute URI.)
pub(super) fn host<'a>(head: &'a Parts, uri: &Uri) -> Option<Cow<'a, str>> {
    if uri.authority().is_none() && !head.headers.contains_key(HOST) {
        return Some("".into());
    }
    if let Some(host) = plain_host(head.version, uri, single_line(&head.headers, HOST)) {
        return Some(host);
    }
    let mut host = authority(head, uri)?;
    if is_from_client(head.version, uri) {
        return Some(origin(uri, &host).into());
    }
    let port = host.find(']').map_or_else(|| host.find(':'), |bracket| Some(bracket + 1));
    host.truncate(port.unwrap_or(host.len()));
    if is_internal(&host) {
        host.clear();
    }
    Some(host.into())
}

/// Like [`host`], for a usual request over HTTP/1, whose `Host` needs no normalization. Most requests are, so this saves time.
pub(super) fn plain_host<'a>(version: Version, uri: &Uri, line: Option<&'a HeaderValue>) -> Option<Cow<'a, str>> {
    let line = line?.as_bytes();
    let is_plain = |byte: &u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'-');
    let end = line.iter().position(|byte| !is_plain(byte)).unwrap_or(line.len());
    let (host, port) = line.split_at(end);
    if !matches!(port, [] | [b':', ..]) || !port.iter().skip(1).all(u8::is_ascii_digit) {
        return None;
    }
    let last = host.last()?;
    let host = str::from_utf8(host).ok()?;
    if let Some(authority) = uri.authority() {
        // Another port may be the default one, which does not count.
        let is_usual = is_from_client(version, uri) && authority.as_str().as_bytes() == line;
        let is_usual = is_usual && (port.is_empty() || port.len() > ":443".len());
        return is_usual.then(|| origin(uri, authority.as_str()).into());
    }
    // No IP address ends with a letter, if it has no brackets.
    let is_name = host != "localhost" && last.is_ascii_alphabetic();
    Some(if !is_name && is_internal(host) { "" } else { host }.into())
}

/// Like [`host`], for a request that is known to be outgoing, so that its HTTP version does not matter.
pub(super) fn upstream(head: &Parts) -> Option<String> {
    let uri = &head.uri;
    match uri.authority() {
        Some(authority) => Some(origin(uri, &normalize(authority, uri.scheme())?)),
        // A client of a single connection names its server in `Host`, or not at all.
        None if head.headers.contains_key(HOST) => authority(head, uri),
        None => Some(String::new()),
    }
}

/// Returns whether `Host` names another server than the URI does.
pub(super) fn overrides_host(head: &Parts) -> bool {
    sent_authorities(head, &head.uri).nth(1).is_some() && authority(head, &head.uri).is_none()
}

/// Moves the authority of the URI into `Host`, as a client of a single connection sends it.
pub(crate) fn to_origin_form(head: &mut Parts) {
    if let Some(host) = head.uri.authority().and_then(|authority| authority.as_str().parse().ok()) {
        head.headers.insert(HOST, host);
        head.uri = head.uri.path_and_query().cloned().map(Uri::from).unwrap_or_default();
    }
}

/// Returns the scheme of `uri`, followed by `authority`.
fn origin(uri: &Uri, authority: &str) -> String {
    let scheme = uri.scheme_str().unwrap_or("http");
    String::with_capacity(scheme.len() + 3 + authority.len()) + scheme + "://" + authority
}

/// Returns whether only machines that are close to a server address it in this way.
fn is_internal(host: &str) -> bool {
    host.trim_matches(['[', ']']).parse().map_or(host == "localhost", is_private)
}

/// This decides primary keys, so a further range would keep the invalidations of two releases from reaching each other.
fn is_private(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => address.is_loopback() || address.is_private() || address.is_link_local(),
        IpAddr::V6(address) => address.is_loopback() || address.is_unique_local() || address.is_unicast_link_local(),
    }
}

/// Returns the host and port as the client sent them, in the URI and in `Host`. Equal ones are returned once.
pub(super) fn sent_authorities<'a>(head: &'a Parts, uri: &'a Uri) -> impl Iterator<Item = &'a [u8]> {
    let from_uri = uri.authority().map(|authority| authority.as_str().as_bytes());
    let from_host = head.headers.get_all(HOST).into_iter().map(HeaderValue::as_bytes);
    from_uri.into_iter().chain(from_host.filter(move |host| Some(*host) != from_uri))
}

/// Returns whether a client sends this request, in contrast to a server that receives it.
pub(crate) fn is_from_client(version: Version, uri: &Uri) -> bool {
    uri.authority().is_some() && version < Version::HTTP_2
}

/// Returns the URI as the client sent it. Routers remove prefixes from the one in the head.
pub(crate) fn original(head: &Parts) -> &Uri {
    sent_uri(&head.uri, &head.extensions)
}

/// Returns whether a line is merely a copy of the path and query that the client sent.
pub(super) fn repeats_target(target: &Uri, line: &HeaderValue) -> bool {
    target.path_and_query().is_some_and(|target| line == target.as_str())
}

/// Returns the host to which a request was sent.
#[cfg(feature = "admin")]
pub(crate) fn host_of(uri: &Uri, headers: &http::HeaderMap) -> Option<http::uri::Authority> {
    let from_header = || http::uri::Authority::try_from(headers.get(HOST)?.as_bytes()).ok();
    uri.authority().cloned().or_else(from_header)
}

/// Returns the path as the client sent it.
#[cfg(feature = "idempotency")]
pub(crate) fn original_path<B>(request: &http::Request<B>) -> &str {
    sent_uri(request.uri(), request.extensions()).path()
}

#[cfg(feature = "axum")]
fn sent_uri<'a>(seen: &'a Uri, extensions: &'a Extensions) -> &'a Uri {
    extensions.get::<axum::extract::OriginalUri>().map_or(seen, |original| &original.0)
}

#[cfg(not(feature = "axum"))]
fn sent_uri<'a>(seen: &'a Uri, _: &'a Extensions) -> &'a Uri {
    seen
}

/// Returns the pattern of the prefix that routers have removed.
#[cfg(feature = "axum")]
pub(crate) fn mount(head: &Parts) -> Option<&str> {
    head.extensions.get::<axum::extract::NestedPath>().map(axum::extract::NestedPath::as_str)
}

#[cfg(not(feature = "axum"))]
pub(crate) fn mount(_: &Parts) -> Option<&str> {
    None
}

/// Returns the path for a router nested at `mount` sees, or `None` if the router does not match `path`.
pub(crate) fn path_below<'p>(mount: &str, path: &'p str) -> Option<&'p str> {
    let mount = mount.trim_end_matches('/');
    let end = path.match_indices('/').nth(mount.matches('/').count()).map_or(path.len(), |(end, _)| end);
    let (prefix, rest) = path.split_at(end);
    captures(mount, prefix)?;
    Some(if rest.is_empty() { "/" } else { rest })
}

/// Returns whether routers nested at `mount` turn `uri` into `seen`.
pub(super) fn strips(mount: &str, uri: &Uri, seen: &Uri) -> bool {
    let same = uri.scheme() == seen.scheme() && uri.authority() == seen.authority() && uri.query() == seen.query();
    same && path_below(mount, uri.path()) == Some(seen.path())
}

/// Replaces the URI of a request, as if the client had sent the new one.
pub(crate) fn set_uri(head: &mut Parts, uri: Uri) {
    head.uri = uri;
    #[cfg(feature = "axum")]
    {
        head.extensions.remove::<axum::extract::OriginalUri>();
        head.extensions.remove::<axum::extract::NestedPath>();
    }
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;

    fn of(version: Version, uri: &str, hosts: &[&str]) -> Option<String> {
        let request = hosts.iter().fold(Request::get(uri).version(version), |to, host| to.header("host", *host));
        let (head, ()) = request.body(()).unwrap().into_parts();
        host(&head, &head.uri).map(Cow::into_owned)
    }

    #[test]
    fn server_is_one_whatever_its_port_and_private_address() {
        let hosts = [
            "localhost",
            "localhost:3001",
            "127.0.0.1:3002",
            "10.0.0.7",
            "[::1]:3003",
            "[fd00::7]",
            "[::ffff:10.0.0.7]",
            "LocalHost",
        ];
        for host in hosts {
            assert_eq!(of(Version::HTTP_11, "/x", &[host]).as_deref(), Some(""), "{host}");
            assert_eq!(of(Version::HTTP_2, &format!("http://{host}/x"), &[]).as_deref(), Some(""), "{host}");
        }
        assert_eq!(of(Version::HTTP_11, "/x", &[]).as_deref(), Some(""));
    }

    #[test]
    fn virtual_hosts_differ() {
        for (host, expected) in [
            ("a.test", "a.test"),
            ("B.test:8080", "b.test"),
            ("1.2.3", "1.2.3"),
            ("192.0.2.1:80", "192.0.2.1"),
            ("[2001:DB8::1]:80", "[2001:db8::1]"),
        ] {
            assert_eq!(of(Version::HTTP_11, "/x", &[host]).as_deref(), Some(expected), "{host}");
            assert_eq!(of(Version::HTTP_2, &format!("https://{host}/x"), &[]).as_deref(), Some(expected), "{host}");
        }
    }

    /// Fails if a client that contacts two servers gets the response of one for the other.
    #[test]
    fn servers_of_a_client_differ_by_scheme_host_and_port() {
        let uris = ["http://localhost:1/", "http://localhost:2/", "https://localhost:1/", "http://127.0.0.1:1/"];
        let hosts = uris.map(|uri| of(Version::HTTP_11, uri, &[]).unwrap());
        for (at, host) in hosts.iter().enumerate() {
            assert!(!hosts[at + 1..].contains(host), "{host}");
        }
        assert_eq!(of(Version::HTTP_11, "http://a.test:80/", &[]), of(Version::HTTP_11, "http://A.test/", &["a.test"]));
    }

    #[test]
    fn ambiguous_host_has_no_key() {
        assert_eq!(of(Version::HTTP_11, "/", &["a.test", "a.test"]), None);
        assert_eq!(of(Version::HTTP_11, "/", &["me@a.test"]), None);
        assert_eq!(of(Version::HTTP_2, "http://a.test/", &["b.test"]), None);
    }

    /// Fails if prefixes are compared by bytes instead of segments, or if parameters are compared by value.
    #[test]
    fn nested_router_sees_the_path_without_its_prefix() {
        for (mount, path, seen) in [
            ("/api", "/api/items/7", Some("/items/7")),
            ("/api", "/api/", Some("/")),
            ("/api", "/api", Some("/")),
            ("/api/", "/api/items", Some("/items")),
            ("/api/{tenant}", "/api/acme/items", Some("/items")),
            ("/api/{tenant}", "/api/acme", Some("/")),
            ("/api/{tenant}", "/api", None),
            ("/api/{tenant}", "/api//items", None),
            ("/api", "/apis/items", None),
            ("/api", "/ap", None),
            ("/api", "", None),
        ] {
            assert_eq!(path_below(mount, path), seen, "{mount} {path}");
        }
    }
}
