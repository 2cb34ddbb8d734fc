//! The headers from which a browser, a proxy or a CDN learns how long a response is fresh.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use http::{
    HeaderMap, HeaderName, HeaderValue,
    header::{AGE, CACHE_CONTROL, DATE, EXPIRES},
};

use super::{
    date,
    headers::{list_elements, parse_digits},
};

/// nginx reads a number of seconds or a time from it.
const ACCEL_EXPIRES: &str = "x-accel-expires";

/// Returns whether some cache takes the lifetime of a response from this header. Targeted headers end in `-Cache-Control` by
/// convention (RFC 9213 §2.4).
pub(crate) fn declares_lifetime(name: &HeaderName) -> bool {
    let name = name.as_str();
    name.ends_with("cache-control") || matches!(name, "expires" | "surrogate-control" | "edge-control" | ACCEL_EXPIRES)
}

/// Lowers each lifetime that a response declares to `left`. `targeted` are further headers with directives.
///
/// A higher `Age` would not be enough, because nginx and some CDNs ignore it. Whether a cache may store the response must not change, so
/// nothing is added, and at least a second remains: nginx does not store `max-age=0`, and goes on serving its older entry.
pub(crate) fn limit_lifetime(headers: &mut HeaderMap, targeted: &[HeaderName], left: Duration, now: SystemTime) {
    // The origin's clock may be ahead, and an `Expires` before the `Date` would mean "already expired".
    let now = date_in(headers, DATE, now).map_or(now, |date| date.max(now));
    let age = headers.get(AGE).and_then(|age| parse_digits(age.as_bytes())).unwrap_or(0);
    let mut limit = Limit { seconds: left.as_secs().max(1), now, age, was_fresh: false };

    for (name, line) in headers.iter_mut().filter(|(name, _)| declares_lifetime(name) || targeted.contains(name)) {
        if let Some(limited) = limit.line(name, &String::from_utf8_lossy(line.as_bytes())) {
            *line = limited;
        }
    }

    // Varnish subtracts the age from the lifetime, and stores nothing if no time remains. Other caches take the age from `Date`.
    if limit.was_fresh && age >= limit.seconds {
        headers.insert(AGE, (limit.seconds - 1).into());
        replace_date(headers, DATE, now);
    }
}

/// Keeps shared caches from storing a response. A browser's own cache keeps the lifetime that the response declares.
pub(crate) fn make_private(headers: &mut HeaderMap, targeted: &[HeaderName]) {
    // A CDN that finds one of these does not read `Cache-Control`.
    let is_for_cdn = |name: &&HeaderName| {
        !matches!(**name, CACHE_CONTROL | EXPIRES) && (declares_lifetime(name) || targeted.contains(name))
    };
    for name in headers.keys().filter(is_for_cdn).cloned().collect::<Vec<_>>() {
        headers.remove(name);
    }

    let is_replaced = |directive: &&[u8]| {
        let directive = directive.to_ascii_lowercase();
        directive == b"public" || directive == b"private" || directive.starts_with(b"s-maxage")
    };
    let declared = headers.get_all(CACHE_CONTROL).iter().flat_map(|line| list_elements(line.as_bytes()));
    let directives: Vec<_> = [&b"private"[..]].into_iter().chain(declared.filter(|it| !is_replaced(it))).collect();
    let line = HeaderValue::from_bytes(&directives.join(&b", "[..])).expect("parts of a header are a valid header");
    headers.insert(CACHE_CONTROL, line);
}

/// Moves an `Expires` that has passed during the `age` of a response into the next second.
///
/// nginx does not store an expired response. If each of its background updates received a stale one, it would keep its older entry for
/// good. `Date` moves too, so the response remains stale for every cache that counts its `Age`.
#[cold]
pub(crate) fn keep_storable(headers: &mut HeaderMap, age: Duration, now: SystemTime) {
    let Some(expires) = date_in(headers, EXPIRES, now) else { return };
    let produced = date_in(headers, DATE, now).or(now.checked_sub(age));
    if produced.is_some_and(|produced| produced < expires) && expires <= now {
        replace_date(headers, EXPIRES, now + Duration::from_secs(1));
        replace_date(headers, DATE, now);
    }
}

fn date_in(headers: &HeaderMap, name: HeaderName, now: SystemTime) -> Option<SystemTime> {
    date::parse(headers.get(name)?.as_bytes(), now)
}

fn replace_date(headers: &mut HeaderMap, name: HeaderName, time: SystemTime) {
    if let (Some(line), Some(date)) = (headers.get_mut(name), date::format(time)) {
        *line = date;
    }
}

/// The limit for the lifetimes of one response.
struct Limit {
    seconds: u64,
    now: SystemTime,
    age: u64,
    /// One of the lifetimes so far had not ended before it was lowered.
    was_fresh: bool,
}

impl Limit {
    /// Returns the new value of a header, or `None` if it has no lifetime to lower.
    fn line(&mut self, name: &HeaderName, line: &str) -> Option<HeaderValue> {
        if name == EXPIRES {
            let end = date::parse(line.as_bytes(), self.now)?.duration_since(UNIX_EPOCH).ok()?;
            date::format(UNIX_EPOCH + Duration::from_secs(self.end(end.as_secs())?))
        } else if name != ACCEL_EXPIRES {
            HeaderValue::from_bytes(self.directives(line).as_bytes()).ok()
        } else if let Some(end) = line.strip_prefix('@') {
            format!("@{}", self.end(parse_digits(end.as_bytes())?)?).try_into().ok()
        } else {
            Some(parse_digits(line.as_bytes())?.min(self.seconds).into())
        }
    }

    /// Lowers the Unix time at which a response expires, or returns `None` if it is within the limit.
    fn end(&mut self, declared: u64) -> Option<u64> {
        let next_second = self.now.duration_since(UNIX_EPOCH).ok()?.as_secs() + 1;
        let end = next_second.checked_add(self.seconds).filter(|end| *end < declared)?;
        self.was_fresh = true;
        Some(end)
    }

    /// Limits the directives in a line, and leaves the rest as it is. Caches also find a lifetime in a line that is invalid.
    fn directives(&mut self, line: &str) -> String {
        let mut name = "";
        // Each piece begins with the argument of one directive, and ends with the name of the next.
        let pieces = line.split('=').map(|piece| {
            let limited = match &*name.to_ascii_lowercase() {
                // The last two belong to Akamai's `Edge-Control`.
                "max-age" | "s-maxage" | "cache-maxage" | "downstream-ttl" => {
                    lower(piece, self.seconds).inspect(|(declared, _)| self.was_fresh |= *declared > self.age)
                }
                // The next cache can ask this one, which knows what remains of the window.
                "stale-while-revalidate" => lower(piece, 1),
                _ => None,
            };
            name = piece.trim_end().rsplit([',', ';', ' ', '\t']).next().unwrap_or_default();
            limited.map_or_else(|| piece.to_owned(), |(_, limited)| limited)
        });
        pieces.collect::<Vec<_>>().join("=")
    }
}

/// Returns the number at the start of an argument, and the text with at most `seconds` in its place.
fn lower(text: &str, seconds: u64) -> Option<(u64, String)> {
    let number = text.trim_start_matches([' ', '\t', '"']);
    let opening = text.strip_suffix(number)?;
    let rest = number.trim_start_matches(|letter: char| letter.is_ascii_digit());
    let declared = parse_digits(number.strip_suffix(rest)?.as_bytes())?;

    let rest = match rest.split_at_checked(1) {
        // `Edge-Control` has units, and `Surrogate-Control` a stale window after a plus sign.
        Some(("m" | "h" | "d", rest)) => format!("s{rest}"),
        Some(("+", window)) if window.starts_with(|letter| matches!(letter, '1'..='9')) => {
            format!("+1{}", window.trim_start_matches(|letter: char| letter.is_ascii_digit()))
        }
        _ => rest.to_owned(),
    };
    Some((declared, format!("{opening}{}{rest}", declared.min(seconds))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::semantics::headers::headers_of;

    const FAR: &str = "Fri, 01 Jan 2100 00:00:00 GMT";
    const EARLIER: &str = "Sun, 06 Nov 1994 08:49:07 GMT";
    const NOW: &str = "Sun, 06 Nov 1994 08:49:37 GMT";

    fn limited(lines: &[(&'static str, &'static str)], millis: u64) -> HeaderMap {
        let mut headers = headers_of(lines);
        let now = UNIX_EPOCH + Duration::from_millis(784_111_777_900);
        limit_lifetime(&mut headers, &[HeaderName::from_static("own-target")], Duration::from_millis(millis), now);
        headers
    }

    /// Fails if a cache could find a longer lifetime in any line, or if a header or directive is added or lost.
    #[test]
    fn each_declared_lifetime_is_limited() {
        for (name, line, expected) in [
            ("cache-control", "public, Max-Age=600,s-maxage=2", "public, Max-Age=3,s-maxage=2"),
            ("cache-control", "s-maxage=600, no-cache=\"a, b\"", "s-maxage=3, no-cache=\"a, b\""),
            ("cache-control", "public; max-age=\"600\" s-maxage = 9", "public; max-age=\"3\" s-maxage = 3"),
            ("cache-control", "max-age=600, note=\"caf\u{e9}\"", "max-age=3, note=\"caf\u{e9}\""),
            ("cache-control", "max-age=99999999999999999999999", "max-age=3"),
            ("cache-control", "max-age=9, stale-while-revalidate=9", "max-age=3, stale-while-revalidate=1"),
            ("cloudflare-cdn-cache-control", "max-age=9, stale-if-error=60", "max-age=3, stale-if-error=60"),
            ("surrogate-control", "max-age=60+600, max-age=60;edge", "max-age=3+1, max-age=3;edge"),
            ("edge-control", "cache-maxage=1h, downstream-ttl=30m", "cache-maxage=1s, downstream-ttl=3s"),
            ("x-accel-expires", "600", "3"),
            ("x-accel-expires", "@4102444800", "@784111781"),
            ("expires", FAR, "Sun, 06 Nov 1994 08:49:41 GMT"),
            ("own-target", "max-age=600", "max-age=3"),
        ] {
            assert_eq!(limited(&[(name, line); 2], 3900), headers_of(&[(name, expected); 2]));
        }
    }

    /// Fails if a response that has no lifetime left to lower changes, which could let a cache store it.
    #[test]
    fn other_responses_keep_their_headers() {
        for line in [
            ("etag", "\"a\""),
            ("last-modified", EARLIER),
            ("cache-control", "public"),
            ("cache-control", "max-age=0, stale-while-revalidate=0"),
            ("cache-control", "max-age=-1, s-maxage, x-max-age=9"),
            ("x-accel-expires", "0"),
            ("x-accel-expires", "off"),
            ("expires", "0"),
            ("expires", EARLIER),
            ("strict-transport-security", "max-age=600"),
        ] {
            let lines = [line, ("age", "30"), ("date", EARLIER)];
            assert_eq!(limited(&lines, 0), headers_of(&lines));
        }
    }

    /// Fails if a fresh response arrives stale in a cache that counts its age, or a stale one fresh.
    #[test]
    fn fresh_response_keeps_a_second() {
        for (name, [line, date], expected) in [
            ("cache-control", ["max-age=600", EARLIER], ["max-age=1", "0", NOW]),
            ("cache-control", ["max-age=30", EARLIER], ["max-age=1", "30", EARLIER]),
            ("expires", [FAR, EARLIER], ["Sun, 06 Nov 1994 08:49:39 GMT", "0", NOW]),
            ("expires", ["Sat, 02 Jan 2100 00:00:00 GMT", FAR], ["Fri, 01 Jan 2100 00:00:02 GMT", "0", FAR]),
        ] {
            let headers = limited(&[(name, line), ("age", "30"), ("date", date)], 0);
            assert_eq!([name, "age", "date"].map(|name| &headers[name]), expected);
            assert_eq!(headers.len(), 3);
        }
    }
}
