//! Request headers that may change the response, recognized by their names.

use std::mem;

use http::{HeaderName, header};

use super::platforms::{self, Role};

/// The meaning of a request header, as far as its name reveals it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HeaderKind {
    /// It identifies a user or a tenant.
    Identity,
    /// It may replace the method or the URI.
    Override,
    /// A handler may read the requested scheme, host or path from it, or that the client wants a part of the page only.
    Forwarding,
    Other,
}

/// The words that identify a user, by their first letter. In a name, hyphens are ignored: `X-Api-Key`, `X-ApiKey`.
pub(super) const WORDS: [&[&str]; 26] = [
    &["account", "appcheck", "appid", "assertion", "auth"],
    &["bearer", "behalf"],
    &[
        "cert",
        "claim",
        "clientcn",
        "clientdn",
        "clientid",
        "clientverify",
        "company",
        "consumer",
        "cookie",
        "credential",
        "customer",
    ],
    &["deviceid", "dpop"],
    &["email"],
    &[],
    &["group"],
    &[],
    &["identity"],
    &["jwt"],
    &["key"],
    &["login"],
    &["member", "merchant", "msisdn"],
    &[],
    &["oidc", "org"],
    &["password", "permission", "principal", "project"],
    &[],
    &["remotename", "role"],
    &["scope", "secret", "session", "signature", "spiffe", "sslclient", "subject"],
    &["tenant", "token"],
    &["user"],
    &["vpce"],
    &["workspace"],
    &["xsid"],
    &[],
    &[],
];

/// The second letters of the words, as bits. They rule out most places in a name, which makes the search fast.
const SECOND_LETTERS: [u32; 26] = {
    let mut bits = [0; 26];
    let mut first = 0;
    while first < 26 {
        let mut word = 0;
        while word < WORDS[first].len() {
            bits[first] |= 1 << (WORDS[first][word].as_bytes()[1] - b'a');
            word += 1;
        }
        first += 1;
    }
    bits
};

impl HeaderKind {
    pub(super) fn of(name: &HeaderName) -> Self {
        if let Some(kind) = Self::of_standard(name) {
            return kind;
        }
        let name = name.as_str();
        // Most requests of a browser, or behind a proxy, have these. The order saves a search.
        match name {
            "priority" | "sec-ch-ua" | "sec-ch-ua-mobile" | "sec-ch-ua-platform" | "sec-fetch-dest"
            | "sec-fetch-mode" | "sec-fetch-site" | "sec-fetch-user" | "traceparent" | "x-forwarded-for"
            | "x-real-ip" | "x-request-id" => {
                return Self::Other;
            }
            "x-forwarded-host" | "x-forwarded-port" | "x-forwarded-proto" => return Self::Forwarding,
            _ => {}
        }
        if !name.bytes().map(char::from).any(is_like_hyphen) {
            return Self::of_custom(name);
        }
        // Servers in the manner of CGI read `_` as `-`, and PHP also `.`. Then this may be any header, even one in `Vary`.
        match Self::of_custom(&name.replace(is_like_hyphen, "-")) {
            Self::Other => Self::Forwarding,
            kind => kind,
        }
    }

    /// Returns the kind of the most frequent headers, without a search.
    fn of_standard(name: &HeaderName) -> Option<Self> {
        Some(match *name {
            header::AUTHORIZATION | header::COOKIE | header::PROXY_AUTHORIZATION => Self::Identity,
            header::FORWARDED => Self::Forwarding,
            header::ACCEPT
            | header::ACCEPT_ENCODING
            | header::ACCEPT_LANGUAGE
            | header::CACHE_CONTROL
            | header::CONNECTION
            | header::CONTENT_LENGTH
            | header::CONTENT_TYPE
            | header::DNT
            | header::FROM
            | header::HOST
            | header::IF_MODIFIED_SINCE
            | header::IF_NONE_MATCH
            | header::ORIGIN
            | header::PRAGMA
            | header::RANGE
            | header::REFERER
            | header::TE
            | header::UPGRADE_INSECURE_REQUESTS
            | header::USER_AGENT
            | header::VIA => Self::Other,
            _ => return None,
        })
    }

    fn of_custom(name: &str) -> Self {
        if let Some(role) = platforms::role(name) {
            return match role {
                Role::Id | Role::Transit | Role::Address => Self::Other,
                Role::Target => Self::Forwarding,
                // `Identity` looks at its value, and at the settings of the application.
                Role::Workload => Self::Identity,
            };
        }
        match name {
            _ if is_harmless(name) => Self::Other,
            "x-http-method"
            | "x-http-method-override"
            | "x-method-override"
            | "x-original-uri"
            | "x-original-url"
            | "x-rewrite-url" => Self::Override,
            _ if identifies_user(name) => Self::Identity,
            _ if contains_target(name) || is_fragment_header(name) => Self::Forwarding,
            _ => Self::Other,
        }
    }
}

/// Returns whether a server may read this letter of a name as a hyphen.
fn is_like_hyphen(letter: char) -> bool {
    !letter.is_ascii_alphanumeric() && letter != '-'
}

/// Returns whether a header contains one of the words, but is sent by all browsers, players, proxies or API clients of a kind.
fn is_harmless(name: &str) -> bool {
    name.starts_with("sec-")
        || name.starts_with("cmcd-")
        || name.ends_with("user-agent")
        || matches!(name, "postman-token" | "x-playback-session-id")
}

fn identifies_user(name: &str) -> bool {
    let name = name.as_bytes();
    let has_word = |start: usize| {
        WORDS[usize::from(name[start] - b'a')].iter().any(|word| {
            // Otherwise `Ot-Tracer-TraceId` would contain `cert`, and `X-Android-Client` `oidc`.
            let may_have_hyphen = word.len() > 4 || start == 0 || name[start - 1] == b'-';
            if may_have_hyphen { begins_with(&name[start..], word) } else { name[start..].starts_with(word.as_bytes()) }
        })
    };

    // The position of the previous letter, and the letters that can follow it in a word.
    let mut previous = (0, 0);
    name.iter().enumerate().filter(|(_, letter)| **letter != b'-').any(|(at, letter)| {
        let letter = letter.wrapping_sub(b'a');
        let next = SECOND_LETTERS.get(usize::from(letter)).copied().unwrap_or(0);
        let (start, expected) = mem::replace(&mut previous, (at, next));
        letter < 26 && expected >> letter & 1 == 1 && has_word(start)
    })
}

/// Returns whether a name without its hyphens begins with `word`.
fn begins_with(name: &[u8], word: &str) -> bool {
    let mut letters = name.iter().filter(|letter| **letter != b'-');
    word.bytes().all(|expected| letters.next() == Some(&expected))
}

/// Returns whether a header identifies a user by its name.
pub(crate) fn is_identity(name: &HeaderName) -> bool {
    HeaderKind::of(name) == HeaderKind::Identity
}

/// Returns whether a header is [`HeaderKind::Forwarding`]. For most others, this is faster than to determine their kind.
pub(crate) fn is_forwarding(name: &HeaderName) -> bool {
    let may_be = || {
        let name = name.as_str();
        platforms::role(name) == Some(Role::Target)
            || contains_target(name)
            || is_fragment_header(name)
            || name.contains(is_like_hyphen)
    };
    match HeaderKind::of_standard(name) {
        Some(kind) => kind == HeaderKind::Forwarding,
        None => may_be() && HeaderKind::of(name) == HeaderKind::Forwarding,
    }
}

/// Returns whether a browser requests a part of a page with this header.
///
/// Few handlers list these headers in `Vary`. Inertia's protocol names only `X-Inertia` there, even for a partial reload.
pub(crate) fn is_fragment_header(name: &str) -> bool {
    // Not the whole prefix, because mobile gateways use it for the subscriber and the device.
    if let Some(unpoly) = name.strip_prefix("x-up-") {
        let option = unpoly.strip_prefix("fail-").unwrap_or(unpoly);
        return matches!(option, "context" | "mode" | "origin-mode" | "target" | "validate" | "version");
    }
    name.starts_with("x-inertia-")
        || name.starts_with("next-router-")
        || matches!(
            name,
            "datastar-request"
                | "fx-request"
                | "hx-boosted"
                | "hx-history-restore-request"
                | "hx-request"
                | "hx-request-type"
                | "hx-target"
                | "next-hmr-refresh"
                | "next-url"
                | "rsc"
                | "turbo-frame"
                | "x-alpine-request"
                | "x-alpine-target"
                | "x-barba"
                | "x-inertia"
                | "x-middleware-prefetch"
                | "x-nextjs-data"
                | "x-pjax"
                | "x-pjax-container"
                | "x-requested-with"
        )
}

/// Returns whether a forwarding header may contain the path and the query of the request.
pub(super) fn may_contain_query(name: &str) -> bool {
    ["-path", "-uri", "-url"].iter().any(|ending| name.ends_with(ending))
}

fn contains_target(name: &str) -> bool {
    let Some(rest) = name.strip_prefix("x-") else { return name == "was-default-hostname" };
    let last = rest.bytes().rposition(|byte| byte == b'-').map_or(rest, |hyphen| &rest[hyphen + 1..]);
    if matches!(last, "host" | "https" | "path" | "prefix" | "proto" | "scheme" | "ssl" | "uri" | "url") {
        return true;
    }
    let is_original = ["forwarded-", "original-", "envoy-original-"].iter().any(|start| rest.starts_with(start));
    // The address of the client is not part of the target.
    let is_address = || last == "for" || rest.contains("-client-");
    matches!(rest, "forwarded" | "http-destinationurl") || (is_original && !is_address())
}

/// Returns a line of `Forwarded` without the addresses of clients and proxies, and without the parameters of a hop.
///
/// Many handlers split the line at each `,` and `;`, even within quotes. A parameter is therefore removed only if it is an
/// address for all of them.
pub(super) fn without_addresses(line: &[u8]) -> Vec<u8> {
    let element = |element: &[u8]| {
        let pairs = element.split(|&byte| byte == b';').map(<[u8]>::trim_ascii);
        let counts = |pair: &&[u8]| address_in(pair).is_none() && !platforms::is_transit_parameter(pair);
        pairs.filter(|pair| !pair.is_empty()).filter(counts).collect::<Vec<_>>().join(&b';')
    };
    line.split(|&byte| byte == b',').map(element).collect::<Vec<_>>().join(&b',')
}

/// Returns the node in a parameter of `Forwarded`, if that is `for` or `by` (RFC 7239 §6).
pub(super) fn address_in(pair: &[u8]) -> Option<&[u8]> {
    let (name, value) = pair.split_at(pair.iter().position(|&byte| byte == b'=')?);
    let value = &value[1..];
    let value = value.strip_prefix(b"\"").and_then(|value| value.strip_suffix(b"\"")).unwrap_or(value);
    let is_node = |byte: &u8| byte.is_ascii_alphanumeric() || b".:[]_-".contains(byte);
    let is_address = name.eq_ignore_ascii_case(b"for") || name.eq_ignore_ascii_case(b"by");
    (is_address && value.iter().all(is_node)).then_some(value)
}

#[cfg(test)]
mod tests;
