//! How a request header counts in the default key. Each one counts with its whole value, unless this file says otherwise.

use std::net::{IpAddr, SocketAddr};

use http::{HeaderName, header};

use super::{header_kind::address_in, target::is_private};
use crate::semantics::headers::{describes_request, list_elements};

/// The part of a header that is in the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Keyed {
    Nothing,
    Whole,
    /// Whether each address in it is private.
    Addresses,
    /// Whether a browser is mobile, or the whole name of any other agent.
    Agent,
    /// All members but those of a tracer.
    Baggage,
}

impl Keyed {
    /// Returns `None` for a header that is not listed here.
    pub(super) fn of_listed(name: &HeaderName) -> Option<Self> {
        Some(match *name {
            header::ACCEPT | header::ACCEPT_LANGUAGE | header::CONTENT_TYPE | header::ORIGIN => Self::Whole,
            header::USER_AGENT => Self::Agent,
            // The layer handles these itself.
            header::ACCEPT_ENCODING
            | header::CACHE_CONTROL
            | header::HOST
            | header::IF_MODIFIED_SINCE
            | header::IF_NONE_MATCH
            | header::IF_RANGE
            | header::PRAGMA
            | header::RANGE
            // These belong to a connection or to a single request.
            | header::CONNECTION
            | header::CONTENT_LENGTH
            | header::DATE
            | header::EXPECT
            | header::REFERER
            | header::TE
            | header::TRAILER
            | header::TRANSFER_ENCODING
            | header::UPGRADE
            | header::UPGRADE_INSECURE_REQUESTS
            | header::VIA => Self::Nothing,
            _ => return Self::of_custom(name.as_str()),
        })
    }

    fn of_custom(name: &str) -> Option<Self> {
        Some(match name {
            // Every browser sends these, so they are spared the searches below.
            "sec-fetch-dest" | "sec-fetch-mode" => Self::Whole,
            "baggage" => Self::Baggage,
            "cf-connecting-ip"
            | "cf-connecting-ipv6"
            | "cloudfront-viewer-address"
            | "do-connecting-ip"
            | "fastly-client-ip"
            | "fly-client-ip"
            | "true-client-ip"
            | "x-appengine-user-ip"
            | "x-azure-clientip"
            | "x-azure-socketip"
            | "x-client-ip"
            | "x-cluster-client-ip"
            | "x-envoy-external-address"
            | "x-forwarded-client-ip"
            | "x-forwarded-for"
            | "x-original-for"
            | "x-original-forwarded-for"
            | "x-real-ip"
            | "x-vercel-forwarded-for" => Self::Addresses,
            // The layer handles these itself.
            "grpc-accept-encoding" | "grpc-timeout" | "singleflight-fence"
            // Transport.
            | "alt-used" | "cdn-loop" | "fastly-ff" | "http2-settings" | "keep-alive" | "priority" | "proxy-connection"
            // They say where the user came from, like `Referer`.
            | "sec-fetch-site" | "sec-fetch-user"
            // Ids, in addition to those that `is_request_id` finds.
            | "amz-sdk-invocation-id" | "newrelic" | "postman-token" | "sw8" | "traceparent" | "x-arr-log-id"
            | "x-playback-session-id" | "x-request-id" | "x-varnish"
            // Timing and retries.
            | "amz-sdk-request" | "grpc-previous-rpc-attempts" | "x-azure-requestchain" | "x-envoy-attempt-count"
            | "x-envoy-expected-rq-timeout-ms" | "x-envoy-is-timeout-retry" | "x-envoy-max-retries" | "x-envoy-retry-grpc-on"
            | "x-envoy-retry-on" | "x-envoy-upstream-rq-per-try-timeout-ms" | "x-envoy-upstream-rq-timeout-ms" | "x-queue-start"
            | "x-request-start" | "x-timer" => Self::Nothing,
            // A browser sends other client hints, such as its colour scheme, only to a service that has asked for them.
            _ if name.starts_with("sec-ch-ua") || name.starts_with("cmcd-") => Self::Nothing,
            _ => return None,
        })
    }

    /// Returns how a header counts that is neither listed nor a credential.
    pub(super) fn of_unlisted(name: &HeaderName) -> Self {
        if is_request_id(name.as_str()) { Self::Nothing } else { Self::Whole }
    }

    /// Appends the part of a line that counts. No value contains a control character, so none can pass for a class.
    pub(super) fn write(self, line: &[u8], key: &mut Vec<u8>) {
        match self {
            Self::Nothing => {}
            Self::Whole => key.extend_from_slice(line),
            Self::Agent => key.extend_from_slice(browser_class(line).unwrap_or(line)),
            Self::Addresses => list_elements(line).for_each(|address| write_address(address, key)),
            Self::Baggage => {
                for member in list_elements(line).filter(|member| !member.starts_with(b"sentry-")) {
                    key.extend_from_slice(member);
                    key.push(b',');
                }
            }
        }
    }
}

/// In a request, the id of a transaction or a rate limit may be an argument.
fn is_request_id(name: &str) -> bool {
    describes_request(name) && !name.contains("transaction") && !name.contains("limit")
}

/// Returns the classes of the addresses in a line of `Forwarded`.
pub(super) fn forwarded_addresses(line: &[u8]) -> Vec<u8> {
    let mut classes = Vec::new();
    for pair in line.split(|byte| matches!(byte, b',' | b';')).map(<[u8]>::trim_ascii) {
        if let Some(address) = address_in(pair) {
            classes.push(pair[0].to_ascii_lowercase());
            write_address(address, &mut classes);
        }
    }
    classes
}

/// Text that is no address counts as itself, because a handler may still read one from it.
fn write_address(text: &[u8], key: &mut Vec<u8>) {
    let address = str::from_utf8(text).ok().and_then(|text| {
        let with_port = || text.parse().ok().map(|address: SocketAddr| address.ip());
        text.trim_matches(['[', ']']).parse::<IpAddr>().ok().or_else(with_port)
    });
    key.extend_from_slice(match address {
        Some(address) if is_private(address) => b"\0private",
        Some(_) => b"\0public",
        // RFC 7239 §6.3.
        None if text.starts_with(b"_") => b"\0obfuscated",
        None => text,
    });
    key.push(b',');
}

/// Returns `None` unless the agent is a browser. Many bots begin like one, and then add their name or their address.
fn browser_class(agent: &[u8]) -> Option<&'static [u8]> {
    const SIGNS_OF_A_BOT: [&str; 9] =
        ["bot", "compatible", "crawl", "google", "headless", "http", "lighthouse", "preview", "spider"];

    let agent = str::from_utf8(agent.strip_prefix(b"Mozilla/")?).ok()?.to_ascii_lowercase();
    let class: &[u8] = if agent.contains("mobi") { b"\0mobile" } else { b"\0desktop" };
    (!SIGNS_OF_A_BOT.iter().any(|sign| agent.contains(sign))).then_some(class)
}
