//! Requests that bypass the layer. Everything here looks at the request alone.

use http::{HeaderMap, HeaderName, HeaderValue, Method, Uri, header, request::Parts};
use memchr::memchr_iter;

use super::{
    conditions::is_condition,
    header_kind::HeaderKind,
    identity::Identity,
    platforms::is_workload,
    target::{original, repeats_target},
};
use crate::{
    middleware::outcome::BypassReason,
    semantics::headers::{element_names, line_contains, list_contains},
};

const EVENT_STREAM: &str = "text/event-stream";

/// The types of page fragments that Turbo and React Server Components request, possibly without a header of their own.
const FRAGMENT_TYPES: [&str; 2] = ["text/vnd.turbo-stream.html", "text/x-component"];

/// The content that a request may have.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Content {
    /// The request must have none.
    Forbidden,
    /// The content is read elsewhere.
    Read,
}

/// Returns the headers of a request without a key for its content, or the reason why it bypasses. `is_body_empty` means that its
/// stream has ended.
pub(crate) fn scan<'h>(
    head: &'h Parts,
    is_body_empty: bool,
    identity: &Identity,
    has_partition: bool,
) -> Result<Scan<'h>, BypassReason> {
    if !matches!(head.method, Method::GET | Method::HEAD) {
        return Err(BypassReason::Method);
    }
    let scan = scan_headers((&head.headers, original(head)), identity, has_partition, Content::Forbidden)?;
    // A declared length proves nothing: the inner service may wait for the end of the stream.
    if is_body_empty { Ok(scan) } else { Err(BypassReason::Content) }
}

/// Returns the headers of a request, or the reason why it bypasses. One that identifies a user, or asks for an event stream, may
/// still have a key.
pub(crate) fn scan_headers<'h>(
    (headers, target): (&'h HeaderMap, &Uri),
    identity: &Identity,
    has_partition: bool,
    content: Content,
) -> Result<Scan<'h>, BypassReason> {
    let mut scan = Scan { has_partition, ..Scan::default() };
    for (name, line) in headers {
        let kind = HeaderKind::of(name);
        scan.add(name, line, kind);
        match line_reason(target, (name, kind), line, identity, has_partition, content) {
            None => {}
            Some(BypassReason::Identity) => scan.has_identity = true,
            Some(reason) => return Err(reason),
        }
    }
    Ok(scan)
}

/// Returns the reason why a request with these headers bypasses. It is [`BypassReason::Identity`] only if there is no other.
pub(crate) fn header_reason(
    head: &Parts,
    identity: &Identity,
    has_partition: bool,
    content: Content,
) -> Option<BypassReason> {
    let scan = scan_headers((&head.headers, original(head)), identity, has_partition, content);
    scan.map_or_else(Some, |scan| scan.reason())
}

/// Returns the header because of which a request bypasses, if it is a header.
pub(crate) fn header_with_reason(head: &Parts, identity: &Identity, reason: BypassReason) -> Option<String> {
    let name = match reason {
        BypassReason::Range => Some(&header::RANGE),
        BypassReason::Directive => Some(&header::CACHE_CONTROL),
        _ => lines_with_reason(head, identity).find(|line| line.2 == reason).map(|(name, ..)| name),
    };
    name.map(ToString::to_string)
}

/// Returns the lines because of which a request without a partition bypasses, each with its reason.
pub(crate) fn lines_with_reason<'h>(
    head: &'h Parts,
    identity: &Identity,
) -> impl Iterator<Item = (&'h HeaderName, &'h HeaderValue, BypassReason)> {
    head.headers.iter().filter_map(|(name, line)| {
        if name == header::ACCEPT && line_contains(line, EVENT_STREAM) {
            return Some((name, line, BypassReason::EventStream));
        }
        Some((
            name,
            line,
            line_reason(original(head), (name, HeaderKind::of(name)), line, identity, false, Content::Forbidden)?,
        ))
    })
}

/// Returns the reason why a request with this line bypasses, apart from the media types that it accepts.
fn line_reason(
    target: &Uri,
    (name, kind): (&HeaderName, HeaderKind),
    line: &HeaderValue,
    identity: &Identity,
    has_partition: bool,
    content: Content,
) -> Option<BypassReason> {
    match standard_reason(name, line) {
        Some(BypassReason::Content) if content == Content::Read => {}
        None => {}
        reason => return reason,
    }
    let identifies_user = match identity.adjust(name, kind) {
        // Azure App Service adds `X-Original-URL` to every request.
        HeaderKind::Override if repeats_target(target, line) => false,
        HeaderKind::Override => return Some(BypassReason::Override),
        // The handler will not see it.
        _ if identity.is_public => false,
        HeaderKind::Identity => !has_partition && identity.is_identified_by(name, line),
        HeaderKind::Other => !has_partition && identity.is_ignored_for_partition(name),
        HeaderKind::Forwarding => false,
    };
    identifies_user.then_some(BypassReason::Identity)
}

fn standard_reason(name: &HeaderName, line: &HeaderValue) -> Option<BypassReason> {
    let (reason, bypasses) = match *name {
        header::CACHE_CONTROL => (BypassReason::NoStore, line_contains(line, "no-store")),
        // Some clients offer HTTP/2 with every request, and expect a usual response. `Connection` alone asks for nothing.
        header::UPGRADE => (BypassReason::Upgrade, !line.as_bytes().eq_ignore_ascii_case(b"h2c")),
        header::IF_MATCH | header::IF_UNMODIFIED_SINCE => (BypassReason::Conditional, true),
        header::EXPECT => (BypassReason::Expect, true),
        header::TRANSFER_ENCODING | header::TRAILER => (BypassReason::Content, true),
        header::CONTENT_LENGTH => (BypassReason::Content, line.as_bytes() != b"0"),
        _ => return None,
    };
    bypasses.then_some(reason)
}

/// Returns the reason why a request with content bypasses although its key is known: conditions and ranges apply only to `GET`.
pub(crate) fn content_reason(headers: &HeaderMap) -> Option<BypassReason> {
    let has = |name| headers.contains_key(name);
    if has(header::IF_NONE_MATCH) || has(header::IF_MODIFIED_SINCE) {
        return Some(BypassReason::Conditional);
    }
    has(header::RANGE).then_some(BypassReason::Range)
}

/// Returns whether the headers announce a request body. If they do not, the request may still have one.
pub(crate) fn announces_content(headers: &HeaderMap) -> bool {
    [header::EXPECT, header::TRANSFER_ENCODING, header::TRAILER].iter().any(|name| headers.contains_key(name))
        || headers.get(header::CONTENT_LENGTH).is_some_and(|length| length != "0")
}

/// Returns whether a read has a header with which it may be a write, an upload or an upgrade, whose client would keep a permit.
pub(crate) fn may_outlast_a_read(head: &Parts, identity: &Identity, content: Content) -> bool {
    lines_with_reason(head, identity).any(|(.., reason)| match reason {
        BypassReason::Override | BypassReason::Upgrade => true,
        BypassReason::Content | BypassReason::Expect => content == Content::Forbidden,
        _ => false,
    })
}

/// Returns whether the client accepts only a cached response.
pub(crate) fn is_only_if_cached(headers: &HeaderMap) -> bool {
    list_contains(headers, header::CACHE_CONTROL, "only-if-cached")
}

/// Returns whether a request with this method may change its target. An unknown method may.
pub(crate) fn is_unsafe(method: &Method) -> bool {
    let is_safe = method.is_safe() || *method == Method::CONNECT;
    !is_safe && !matches!(method.as_str(), "QUERY" | "SEARCH" | "PROPFIND" | "REPORT")
}

/// The headers of a request that may be part of its key, or that the layer applies itself.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Scan<'h> {
    host: Option<&'h HeaderValue>,
    has_several_hosts: bool,
    pub(super) has_forwarding: bool,
    pub(super) has_workload: bool,
    pub(crate) has_cache_control: bool,
    pub(crate) has_conditions: bool,
    /// A header identifies a user.
    pub(crate) has_identity: bool,
    pub(super) has_partition: bool,
    /// The client asks for an event stream.
    pub(super) accepts_events: bool,
    /// Which of the [`FRAGMENT_TYPES`] the client accepts.
    fragment_types: [bool; FRAGMENT_TYPES.len()],
    /// The [`length_bit`] of each name whose kind is not [`HeaderKind::Other`].
    special_lengths: u64,
}

impl<'h> Scan<'h> {
    /// Returns the headers that are part of the key of a URI.
    pub(crate) fn of(headers: &'h HeaderMap) -> Self {
        let mut scan = Self::default();
        headers.iter().for_each(|(name, line)| scan.add(name, line, HeaderKind::of(name)));
        scan
    }

    pub(super) fn add(&mut self, name: &HeaderName, line: &'h HeaderValue, kind: HeaderKind) {
        if kind != HeaderKind::Other {
            self.special_lengths |= length_bit(name);
        }
        match *name {
            header::HOST => self.has_several_hosts |= self.host.replace(line).is_some(),
            header::CACHE_CONTROL => self.has_cache_control = true,
            header::ACCEPT => self.add_media_types(line),
            _ if is_condition(name) => self.has_conditions = true,
            _ if kind == HeaderKind::Identity => self.has_workload |= is_workload(name, line),
            _ => self.has_forwarding |= kind == HeaderKind::Forwarding,
        }
    }

    fn add_media_types(&mut self, line: &HeaderValue) {
        // Few lines name one of these types, and the search spares the others their parsing.
        let names_at = |slash: usize, name: &str| {
            let subtype = &name.as_bytes()["text".len()..];
            line.as_bytes()[slash..].get(..subtype.len()).is_some_and(|text| text.eq_ignore_ascii_case(subtype))
        };
        let is_special = |slash| names_at(slash, EVENT_STREAM) || FRAGMENT_TYPES.iter().any(|it| names_at(slash, it));
        if !memchr_iter(b'/', line.as_bytes()).any(is_special) {
            return;
        }
        for name in element_names(line) {
            self.accepts_events |= name.eq_ignore_ascii_case(EVENT_STREAM.as_bytes());
            for (is_accepted, fragment) in self.fragment_types.iter_mut().zip(FRAGMENT_TYPES) {
                *is_accepted |= name.eq_ignore_ascii_case(fragment.as_bytes());
            }
        }
    }

    /// Returns the kind of a scanned header. Its length spares most names a second search.
    pub(super) fn kind_of(&self, name: &HeaderName) -> HeaderKind {
        if self.special_lengths & length_bit(name) == 0 { HeaderKind::Other } else { HeaderKind::of(name) }
    }

    /// Returns the types of page fragments that the client accepts.
    pub(super) fn fragment_types(&self) -> impl Iterator<Item = &'static str> {
        FRAGMENT_TYPES
            .into_iter()
            .zip(self.fragment_types)
            .filter_map(|(name, is_accepted)| is_accepted.then_some(name))
    }

    /// Returns the accepted types that make the request one for an event stream or a fragment.
    pub(super) fn special_types(&self) -> impl Iterator<Item = &'static str> {
        self.accepts_events.then_some(EVENT_STREAM).into_iter().chain(self.fragment_types())
    }

    /// Returns the reason why the request bypasses, unless the settings of the layer give it a key.
    pub(crate) fn reason(&self) -> Option<BypassReason> {
        self.accepts_events.then_some(BypassReason::EventStream).or(self.has_identity.then_some(BypassReason::Identity))
    }

    pub(super) fn with_partition(self, has_partition: bool) -> Self {
        Self { has_partition, ..self }
    }

    /// Returns the value of `Host`, if there is exactly one.
    pub(super) fn host(&self) -> Option<&'h HeaderValue> {
        self.host.filter(|_| !self.has_several_hosts)
    }
}

fn length_bit(name: &HeaderName) -> u64 {
    1 << (name.as_str().len() % 64)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use http::Request;
    use http_body::Body;
    use http_body_util::{Empty, Full};

    use super::*;
    use crate::middleware::body::test_body::{End, TestBody};

    fn get(lines: &[(&str, &str)]) -> Request<Empty<Bytes>> {
        let request = Request::get("http://a.test/");
        lines.iter().fold(request, |request, (name, line)| request.header(*name, *line)).body(Empty::new()).unwrap()
    }

    fn reason_of(scan: Result<Scan<'_>, BypassReason>) -> Option<BypassReason> {
        scan.map_or_else(Some, |scan| scan.reason())
    }

    fn reason<B: Body>(request: Request<B>, identity: &Identity) -> Option<BypassReason> {
        let (head, body) = request.into_parts();
        reason_of(scan(&head, body.is_end_stream(), identity, false))
    }

    fn bypass<B: Body>(request: Request<B>) -> Option<BypassReason> {
        reason(request, &Identity::new())
    }

    #[test]
    fn plain_reads_are_coalesced() {
        assert_eq!(bypass(get(&[])), None);
        assert_eq!(bypass(Request::head("/").body(Empty::<Bytes>::new()).unwrap()), None);
    }

    #[test]
    fn other_methods_bypass() {
        for method in ["POST", "PUT", "PATCH", "DELETE", "OPTIONS", "TRACE", "CONNECT", "QUERY", "get", "PURGE"] {
            let request = Request::builder().method(method).body(Empty::<Bytes>::new()).unwrap();
            assert_eq!(bypass(request), Some(BypassReason::Method), "{method}");
        }
    }

    #[test]
    fn content_bypasses() {
        let full = |content: &'static str| Request::get("/").body(Full::<Bytes>::from(content)).unwrap();
        assert_eq!(bypass(full("{}")), Some(BypassReason::Content));
        assert_eq!(bypass(full("")), None);
    }

    /// Fails if a declared length is trusted: other clients would wait for a body that never ends.
    #[test]
    fn body_without_end_is_content_whatever_its_length() {
        let endless = TestBody { has_length: true, ..TestBody::of([], End::Pause) };
        let request = Request::get("/").header("content-length", "0").body(endless).unwrap();
        assert_eq!(bypass(request), Some(BypassReason::Content));
    }

    /// Fails if a header does not bypass, as the first or as the second line.
    #[test]
    fn one_header_bypasses() {
        let table = [
            ("Authorization", "Bearer x", BypassReason::Identity),
            ("AUTHORIZATION", "", BypassReason::Identity),
            ("Cookie", "a=b", BypassReason::Identity),
            ("Proxy-Authorization", "Basic x", BypassReason::Identity),
            ("X-Api-Key", "x", BypassReason::Identity),
            ("X-Forwarded-Client-Cert", "Hash=1", BypassReason::Identity),
            ("X-Forwarded-User", "alice", BypassReason::Identity),
            ("X-Forwarded-Email", "alice@a.test", BypassReason::Identity),
            ("Remote-User", "alice", BypassReason::Identity),
            ("X-Auth-Request-User", "alice", BypassReason::Identity),
            ("X-Amzn-Oidc-Identity", "alice", BypassReason::Identity),
            ("X-Goog-Iap-Jwt-Assertion", "x", BypassReason::Identity),
            ("Cf-Access-Jwt-Assertion", "x", BypassReason::Identity),
            ("X-Ms-Client-Principal", "x", BypassReason::Identity),
            ("Tailscale-User-Login", "alice", BypassReason::Identity),
            ("Cache-Control", "no-store", BypassReason::NoStore),
            ("cache-control", "max-age=0, No-Store", BypassReason::NoStore),
            ("X-HTTP-Method-Override", "DELETE", BypassReason::Override),
            ("X-HTTP-Method", "DELETE", BypassReason::Override),
            ("X-Method-Override", "DELETE", BypassReason::Override),
            ("X-Original-URL", "/admin", BypassReason::Override),
            ("X-Original-URI", "/admin", BypassReason::Override),
            ("X-Rewrite-URL", "/admin", BypassReason::Override),
            ("Upgrade", "websocket", BypassReason::Upgrade),
            ("Upgrade", "h2c, websocket", BypassReason::Upgrade),
            ("Accept", "text/event-stream", BypassReason::EventStream),
            ("Accept", "text/html, Text/Event-Stream;q=0.5", BypassReason::EventStream),
            ("If-Match", "*", BypassReason::Conditional),
            ("If-Unmodified-Since", "Sun, 06 Nov 1994 08:49:37 GMT", BypassReason::Conditional),
            ("Expect", "100-continue", BypassReason::Expect),
            ("Transfer-Encoding", "chunked", BypassReason::Content),
            ("Content-Length", "1", BypassReason::Content),
            ("Content-Length", "+0", BypassReason::Content),
            ("Trailer", "x-sum", BypassReason::Content),
        ];
        for (name, line, reason) in table {
            assert_eq!(bypass(get(&[(name, line)])), Some(reason), "{name}: {line}");
            assert_eq!(bypass(get(&[("accept", "*/*"), (name, line)])), Some(reason), "second line, {name}: {line}");
        }
    }

    #[test]
    fn every_line_of_a_header_counts() {
        assert_eq!(
            bypass(get(&[("cache-control", "max-age=0"), ("cache-control", "no-store")])),
            Some(BypassReason::NoStore)
        );
        assert_eq!(bypass(get(&[("upgrade", "h2c"), ("upgrade", "websocket")])), Some(BypassReason::Upgrade));
        assert_eq!(bypass(get(&[("accept", "*/*"), ("accept", "text/event-stream")])), Some(BypassReason::EventStream));
    }

    /// Fails if a header with another meaning never identifies a user, or if only its first line does.
    #[test]
    fn any_line_of_any_header_may_identify_a_user() {
        let identity = Identity::new().header("accept").ignore_cookies(["_ga"]);
        let bypass = |lines: &[(&str, &str)]| reason(get(lines), &identity);
        assert_eq!(bypass(&[("accept", "text/html")]), Some(BypassReason::Identity));
        assert_eq!(bypass(&[("cookie", "_ga=1"), ("cookie", "_ga=2")]), None);
        assert_eq!(bypass(&[("cookie", "_ga=1"), ("cookie", "sid=2")]), Some(BypassReason::Identity));
    }

    #[test]
    fn partition_replaces_identifying_headers_only() {
        let reason = |name, line| {
            let (head, body) = get(&[(name, line)]).into_parts();
            reason_of(scan(&head, body.is_end_stream(), &Identity::new(), true))
        };
        assert_eq!(reason("authorization", "Bearer x"), None);
        assert_eq!(reason("x-original-url", "/admin"), Some(BypassReason::Override));
    }

    #[test]
    fn harmless_headers_are_ignored() {
        let harmless = [
            ("cache-control", "no-cache"),
            ("cache-control", "max-age=0"),
            ("pragma", "no-cache"),
            ("connection", "Upgrade, HTTP2-Settings"),
            ("upgrade", "h2c"),
            ("content-length", "0"),
            ("accept", "text/html"),
            ("user-agent", "curl"),
            ("x-forwarded-for", "1.2.3.4"),
        ];
        for line in harmless {
            assert_eq!(bypass(get(&[line])), None, "{line:?}");
        }
    }
}
