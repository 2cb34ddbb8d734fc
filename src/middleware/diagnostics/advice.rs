//! The line that names all the causes for which the requests of a route share no response, with their remedies.

use super::inspection::{EXTENSION_GUIDE, HEADER_GUIDE, InspectedLayer, KEY_GUIDE, PUBLIC_GUIDE, identity_guide};
use crate::middleware::request::{header_sets::MAX_NEW_VALUES, identity::Partitioning};

/// A part of a request, by its name, that keeps it from sharing a response.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cause {
    Cookie(String),
    MalformedCookie,
    /// A header that may identify a user.
    Credential(String),
    /// A credential or an extension, with its kind, that is admitted only beside a partition, which the request lacks.
    NoPartition(String),
    Extension(String),
    /// A header that may replace the method or the URI.
    Override(String),
    /// A header of the key whose values never repeat.
    Unique(String),
    /// A header of the key in which the requests for one URI differ.
    Differs(String),
}

impl Cause {
    /// Continues "they bypass it because their ...". Returns `None` if the request does not bypass.
    fn of_bypass(&self) -> Option<String> {
        Some(match self {
            Self::Cookie(name) => format!("cookie {name:?} may identify a user"),
            Self::MalformedCookie => "header \"cookie\" is malformed".into(),
            Self::Credential(name) => format!("header {name:?} may identify a user"),
            Self::NoPartition(name) => format!("{name} comes with no partition"),
            Self::Extension(name) => format!("extension `{name}` may differ between clients"),
            Self::Override(name) => format!("header {name:?} may replace the method or the URI"),
            Self::Unique(name) => format!("header {name:?} had {MAX_NEW_VALUES} values without a repeat"),
            Self::Differs(_) => return None,
        })
    }

    fn guide(&self, layer: InspectedLayer<'_>) -> &'static str {
        match self {
            Self::Cookie(_) | Self::MalformedCookie | Self::Credential(_) | Self::NoPartition(_) => {
                identity_guide(layer.config)
            }
            Self::Extension(_) => EXTENSION_GUIDE,
            Self::Override(_) => HEADER_GUIDE,
            Self::Unique(_) | Self::Differs(_) => KEY_GUIDE,
        }
    }
}

/// Returns the line for a route. `causes` are sorted, and not empty.
///
/// The only setting that it offers for a cookie or a credential is `public`, under which a permission check still receives them. If they
/// were merely ignored, a hit would skip that check.
pub(super) fn advise(layer: InspectedLayer<'_>, route: &str, causes: &[Cause]) -> String {
    let names = |select: fn(&Cause) -> Option<&String>| causes.iter().filter_map(select).collect::<Vec<_>>();
    let bypasses: Vec<_> = causes.iter().filter_map(Cause::of_bypass).collect();
    let differing = names(|cause| if let Cause::Differs(name) = cause { Some(name) } else { None });
    let extensions = names(|cause| if let Cause::Extension(name) = cause { Some(name) } else { None });
    let mut keyed =
        names(|cause| if let Cause::Unique(name) | Cause::Differs(name) = cause { Some(name) } else { None });
    keyed.sort_unstable();
    keyed.dedup();

    let mut parts = Vec::new();
    if !bypasses.is_empty() {
        parts.push(format!("they bypass it because their {}", bypasses.join(", ")));
    }
    if !differing.is_empty() {
        parts.push(format!("those for one URI differ in the headers {differing:?}, which are part of the key"));
    }

    let config = layer.config;
    let can_be_public = !config.is_grpc() && !config.keys.is_outgoing && !config.identity.is_public;
    // A partition says that the pages are not the same for everyone.
    let can_be_public = can_be_public && config.identity.partitioning() != Partitioning::Set;
    let offers_public = can_be_public && causes.iter().any(|cause| !matches!(cause, Cause::Override(_)));
    if offers_public {
        parts.push(
            "`public(true)` is for pages that are the same for everyone: their handlers then read no cookie, credential, \
             `ConnectInfo` or header outside the key, and all visitors share one response"
                .into(),
        );
    }
    if !keyed.is_empty() {
        let trust = if config.identity.is_public {
            ""
        } else {
            ", or set `key.trust_vary()` if each response lists its headers in `Vary`"
        };
        parts.push(format!("remove those that no handler reads with `key.ignore_headers({keyed:?})`{trust}"));
    }
    if causes.iter().any(|cause| matches!(cause, Cause::NoPartition(_))) {
        parts.push(
            "a request has a partition only if it has each type of `Identity::partition_by_extension`, and each closure returns one, \
             so put the middleware that finds the user outside the layer"
                .into(),
        );
    }
    if !extensions.is_empty() {
        parts.push(format!(
            "for a user or a tenant, set `Identity::partition_by_extension`; for a session or a nonce, move its middleware inside the \
             layer; only if an extension is equal for all clients, or nothing inside the layer reads it, declare it with \
             `ignore_extensions({extensions:?})`"
        ));
    }

    let guide = if offers_public && extensions.is_empty() { PUBLIC_GUIDE } else { causes[0].guide(layer) };
    format!(
        "some requests for the route {route:?} share no response in the layer {layer:?}: {}; see the guide {guide}",
        parts.join("; ")
    )
}
