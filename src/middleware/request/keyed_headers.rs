//! How a request header counts in the default key. Each one counts with its whole value, unless this file or the table of
//! [platforms](super::platforms) says otherwise.

use http::{HeaderName, HeaderValue, header};

use super::{
    client_class::{address_class, browser_class},
    header_kind::address_in,
    platforms::{self, Role},
};
use crate::semantics::headers::{describes_request, list_elements};

/// The part of a header that is in the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Keyed {
    Nothing,
    Whole,
    /// The class of each address in it.
    Addresses,
    /// The class of a browser, or the whole name of any other agent.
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
            // These belong to a connection or to a single request.
            header::CONNECTION
            | header::CONTENT_LENGTH
            | header::DATE
            | header::EXPECT
            | header::MAX_FORWARDS
            | header::REFERER
            | header::TE
            | header::TRAILER
            | header::TRANSFER_ENCODING
            | header::UPGRADE
            | header::UPGRADE_INSECURE_REQUESTS
            | header::VIA => Self::Nothing,
            _ if is_handled_by_layer(name) => Self::Nothing,
            _ => return Self::of_custom(name.as_str()),
        })
    }

    fn of_custom(name: &str) -> Option<Self> {
        Some(match name {
            // Every browser sends these, so they are spared the searches below.
            "sec-fetch-dest" | "sec-fetch-mode" => Self::Whole,
            "baggage" => Self::Baggage,
            // The layer for gRPC handles these itself.
            "grpc-accept-encoding" | "grpc-timeout"
            // Transport and retries.
            | "alt-used" | "grpc-previous-rpc-attempts" | "http2-settings" | "keep-alive" | "priority" | "proxy-connection"
            // They say where the user came from, like `Referer`.
            | "sec-fetch-site" | "sec-fetch-user"
            // Ids that clients add.
            | "postman-token" | "x-playback-session-id" => Self::Nothing,
            // A browser sends other client hints, such as its colour scheme, only to a service that has asked for them.
            _ if name.starts_with("sec-ch-ua") || name.starts_with("cmcd-") => Self::Nothing,
            _ => match platforms::role(name)? {
                Role::Id | Role::Transit => Self::Nothing,
                Role::Address => Self::Addresses,
                Role::Target | Role::Workload => return None,
            },
        })
    }

    /// Returns how a header counts that is neither listed nor a credential.
    pub(super) fn of_unlisted(name: &HeaderName, line: &HeaderValue) -> Self {
        let is_ignored = is_request_id(name.as_str()) || platforms::is_anonymous_context(name, line);
        if is_ignored { Self::Nothing } else { Self::Whole }
    }

    /// Returns whether a request with this line differs from one without it.
    pub(super) fn counts(self, line: &[u8]) -> bool {
        match self {
            Self::Nothing => false,
            Self::Baggage => application_baggage(line).next().is_some(),
            Self::Whole | Self::Addresses | Self::Agent => true,
        }
    }

    /// Appends the part of a line that counts.
    pub(super) fn write(self, line: &[u8], key: &mut Vec<u8>) {
        match self {
            Self::Nothing => {}
            Self::Whole => key.extend_from_slice(line),
            Self::Agent => {
                browser_class(line).unwrap_or([line, b""]).into_iter().for_each(|part| key.extend_from_slice(part));
            }
            Self::Addresses => list_elements(line).for_each(|address| write_address(address, key)),
            Self::Baggage => {
                for member in application_baggage(line) {
                    key.extend_from_slice(member);
                    key.push(b',');
                }
            }
        }
    }
}

/// Returns whether the layer applies a header of an HTTP request itself, so that it needs no place among the headers of the key.
pub(super) fn is_handled_by_layer(name: &HeaderName) -> bool {
    matches!(
        *name,
        header::ACCEPT_ENCODING
            | header::CACHE_CONTROL
            | header::HOST
            | header::IF_MODIFIED_SINCE
            | header::IF_NONE_MATCH
            | header::IF_RANGE
            | header::PRAGMA
            | header::RANGE
    ) || name.as_str() == "singleflight-fence"
}

/// Returns whether a name stands for the id of a request or a trace. The id of a transaction or a rate limit may be an argument.
pub(super) fn is_request_id(name: &str) -> bool {
    describes_request(name) && name != "baggage" && !name.contains("transaction") && !name.contains("limit")
}

fn application_baggage(line: &[u8]) -> impl Iterator<Item = &[u8]> {
    list_elements(line).filter(|member| !platforms::is_tracer_baggage(member))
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
    key.extend_from_slice(address_class(text).unwrap_or(text));
    key.push(b',');
}
