//! The headers from which a browser, a proxy or a CDN learns how long a response is fresh.

use std::time::Duration;

use http::{
    HeaderMap, HeaderName, HeaderValue,
    header::{CACHE_CONTROL, EXPIRES},
};

/// nginx reads a number of seconds or a time from it.
const ACCEL_EXPIRES: &str = "x-accel-expires";

/// Returns whether some cache takes the lifetime of a response from this header. Targeted headers end in `-Cache-Control` by
/// convention (RFC 9213 §2.4).
pub(crate) fn declares_lifetime(name: &HeaderName) -> bool {
    let name = name.as_str();
    name.ends_with("cache-control") || matches!(name, "expires" | "surrogate-control" | "edge-control" | ACCEL_EXPIRES)
}

/// Makes a response fresh for at most `left` in any cache. `targeted` are further headers with directives.
///
/// A higher `Age` would not be enough, because nginx and some CDNs ignore it. No lifetime is lengthened, so a header without one receives
/// `max-age=0`, which also rules out a heuristic or a cache's default.
pub(crate) fn limit_lifetime(headers: &mut HeaderMap, targeted: &[HeaderName], left: Duration) {
    headers.remove(EXPIRES);
    headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("max-age=0"));

    let names = headers.keys().filter(|name| declares_lifetime(name) || targeted.contains(name));
    for name in names.cloned().collect::<Vec<_>>() {
        let lines: Vec<_> =
            headers.get_all(&name).iter().map(|line| String::from_utf8_lossy(line.as_bytes())).collect();
        let line = if name == ACCEL_EXPIRES { "0".to_owned() } else { limited(&lines.join(", "), left.as_secs()) };
        headers.insert(name, HeaderValue::try_from(line).expect("it consists of valid lines and numbers"));
    }
}

/// Limits the directives in a line, and leaves the rest as it is. Caches also find a lifetime in a line that is invalid.
fn limited(line: &str, seconds: u64) -> String {
    const SEPARATORS: [char; 4] = [',', ';', ' ', '\t'];

    let mut limited = String::new();
    let mut has_max_age = false;
    let mut is_fresh = false;
    for piece in line.split_inclusive(SEPARATORS) {
        let (directive, separator) = piece.split_at(piece.trim_end_matches(SEPARATORS).len());
        let (name, argument) = directive.split_once('=').unwrap_or((directive, ""));
        let argument = match &*name.to_ascii_lowercase() {
            "max-age" | "s-maxage" => {
                let seconds = argument.parse().unwrap_or(0).min(seconds);
                is_fresh |= seconds > 0;
                seconds.to_string()
            }
            // The next cache can ask this one, which knows what remains of the window.
            "stale-while-revalidate" => "0".to_owned(),
            // Akamai's `Edge-Control` has units.
            "cache-maxage" | "downstream-ttl" => "0s".to_owned(),
            _ => {
                limited.push_str(piece);
                continue;
            }
        };
        has_max_age |= name.eq_ignore_ascii_case("max-age");
        limited.extend([name, "=", &argument, separator]);
    }

    if !has_max_age {
        limited.push_str(if line.is_empty() { "max-age=0" } else { ", max-age=0" });
    }
    // Otherwise Varnish adds its default window of 10 s.
    if is_fresh && !limited.contains("stale-while-revalidate=") {
        limited.push_str(", stale-while-revalidate=0");
    }
    limited
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::semantics::headers::headers_of;

    /// Fails if a cache could find a longer lifetime in any header, or if another directive is lost.
    #[test]
    fn each_declared_lifetime_is_limited() {
        for (name, line, expected) in [
            ("cache-control", "public, Max-Age=600,s-maxage=2", Some("public, Max-Age=3,s-maxage=2")),
            ("cache-control", "s-maxage=600, no-cache=\"a, b\"", Some("s-maxage=3, no-cache=\"a, b\", max-age=0")),
            ("cache-control", "public; max-age=\"600\"", Some("public; max-age=0")),
            ("cache-control", "max-age=9, stale-while-revalidate=9", Some("max-age=3")),
            ("cloudflare-cdn-cache-control", "stale-if-error=60", Some("stale-if-error=60, max-age=0")),
            ("surrogate-control", "max-age=60+600, max-age=60;edge", Some("max-age=0, max-age=3;edge")),
            ("edge-control", "cache-maxage=1h", Some("cache-maxage=0s, max-age=0")),
            ("x-accel-expires", "@4102444800", Some("0")),
            ("expires", "Fri, 01 Jan 2100 00:00:00 GMT", None),
            ("own-target", "max-age=600", Some("max-age=3")),
            ("strict-transport-security", "max-age=600", Some("max-age=600")),
        ] {
            let mut headers = headers_of(&[(name, line)]);
            limit_lifetime(&mut headers, &[HeaderName::from_static("own-target")], Duration::from_millis(3900));

            let window = |line: &str| if line.contains("=3") { ", stale-while-revalidate=0" } else { "" };
            let expected = expected.map(|line| line.to_owned() + window(line));
            assert_eq!(headers.get(name).map(|line| line.to_str().unwrap()), expected.as_deref(), "{name}: {line}");
            assert!(name == "cache-control" || headers[CACHE_CONTROL] == "max-age=0", "{name}");
        }
    }
}
