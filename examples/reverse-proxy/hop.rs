//! Headers that a proxy removes from a message, and adds to it.

use http::{
    HeaderMap, HeaderName, HeaderValue, Version,
    header::{CONNECTION, CONTENT_LENGTH, TRANSFER_ENCODING, VIA},
};

/// The name of this proxy in `Via`, `Cache-Status`, `Proxy-Status` and Redis.
pub const NAME: &str = "reverse-proxy";

fn is_of_connection(name: &HeaderName) -> bool {
    matches!(name.as_str(), "connection" | "keep-alive" | "proxy-connection" | "te" | "transfer-encoding" | "upgrade")
}

/// Removes the headers about one connection, and those that `Connection` lists (RFC 9110, section 7.6.1).
pub fn remove_connection_headers(headers: &mut HeaderMap) {
    if !headers.keys().any(is_of_connection) {
        return;
    }
    let listed = elements(headers, &CONNECTION).filter_map(|name| HeaderName::from_bytes(name).ok());
    let mut removed: Vec<HeaderName> = listed.filter(|name| !is_end_to_end(name.as_str())).collect();
    // Beside `Transfer-Encoding`, `Content-Length` is invalid.
    removed.extend(headers.contains_key(TRANSFER_ENCODING).then_some(CONTENT_LENGTH));
    retain(headers, |name| !is_of_connection(name) && !removed.contains(name));
}

/// Returns whether a header is for the final recipient, so that `Connection` cannot remove it.
///
/// A client could otherwise remove what a load balancer has set, such as its address.
fn is_end_to_end(name: &str) -> bool {
    let prefixes = ["accept", "access-control-", "content-", "if-", "sec-", "x-forwarded-"];
    let names = [
        "age",
        "authorization",
        "cache-control",
        "cookie",
        "date",
        "etag",
        "expires",
        "forwarded",
        "host",
        "last-modified",
        "location",
        "origin",
        "pragma",
        "range",
        "referer",
        "set-cookie",
        "user-agent",
        "vary",
        "via",
        "www-authenticate",
    ];
    // `X-Real-IP`, `True-Client-IP`, `CF-Connecting-IP`.
    names.contains(&name) || prefixes.iter().any(|prefix| name.starts_with(prefix)) || name.ends_with("-ip")
}

/// Removes headers, and keeps the order of the others. `HeaderMap::remove` would change it.
pub fn retain(headers: &mut HeaderMap, is_kept: impl Fn(&HeaderName) -> bool) {
    if !headers.keys().all(&is_kept) {
        let kept = headers.iter().filter(|(name, _)| is_kept(name));
        *headers = kept.map(|(name, value)| (name.clone(), value.clone())).collect();
    }
}

/// Returns the elements of a list in a header.
pub fn elements<'a>(headers: &'a HeaderMap, name: &HeaderName) -> impl Iterator<Item = &'a [u8]> {
    let lines = headers.get_all(name).into_iter().map(HeaderValue::as_bytes);
    lines.flat_map(|line| line.split(|&byte| byte == b',')).map(<[u8]>::trim_ascii)
}

/// Adds this proxy to `Via`, with the HTTP version in which it received the message.
pub fn add_via(headers: &mut HeaderMap, version: Version) {
    let line = match version {
        Version::HTTP_10 => "1.0 reverse-proxy",
        Version::HTTP_2 => "2 reverse-proxy",
        _ => "1.1 reverse-proxy",
    };
    headers.append(VIA, HeaderValue::from_static(line));
}
