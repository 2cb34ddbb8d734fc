//! Names the headers that split the key of a URI, or that it lacks.

use std::sync::Mutex;

use http::{
    HeaderMap, HeaderName, StatusCode,
    header::{ACCEPT, CONTENT_TYPE, VARY},
    request::Parts,
};

use super::inspection::{InspectedLayer, Inspections, MAX_NAME};
use crate::{
    bounded::Table,
    key::Digest,
    middleware::request::{
        header_kind::{is_forwarding, selects_fragment},
        key::KeyInputs,
        route_name::route_name,
    },
    monitor::log_due,
    semantics::{accept::excludes, headers::list_contains},
    sync::lock,
};

#[derive(Default)]
pub(super) struct KeyChecks {
    misses: Inspections,
    excluded_types: Inspections,
    /// The hash of the last value of each forwarded header, by the key of its URI.
    values: Mutex<Table<(Digest, String), u64, 4096>>,
}

impl KeyChecks {
    /// Names the headers that are in the key by default, and have given requests for one URI different keys.
    pub(super) fn inspect_key(&self, layer: InspectedLayer<'_>, head: &Parts) {
        if !self.misses.is_due() || !head.headers.keys().any(is_forwarding) {
            return;
        }
        let Some(KeyInputs { uri, forwarded, .. }) = layer.config.keys.inputs(head) else { return };
        let uri = uri.digest();

        for (name, hash) in forwarded {
            if !selects_fragment(name) && name.as_str().len() <= MAX_NAME && self.has_changed(uri, name, hash) {
                log_due!(
                    INFO ONCE, layer.warnings, "key", name;
                    "requests for one URI do not share a response in the layer {layer:?}, because their header {name:?} differs and \
                     is part of the `RequestKey` by default"
                );
            }
        }
    }

    /// Warns if a request receives another request's response, whose type it does not accept.
    pub(super) fn inspect_accept(
        &self,
        layer: InspectedLayer<'_>,
        head: &Parts,
        status: StatusCode,
        response: &HeaderMap,
    ) {
        // Error pages and redirects commonly have one type for all clients.
        let Some(content_type) = response.get(CONTENT_TYPE).filter(|_| status.is_success()) else { return };
        if !excludes(&head.headers, content_type.as_bytes())
            || list_contains(response, VARY, "accept")
            // Inertia accepts only HTML, and expects JSON.
            || head.headers.contains_key("x-inertia")
            || !self.excluded_types.is_due()
            || layer.config.keys.added_headers(head).contains(&ACCEPT)
        {
            return;
        }

        let (route, _) = route_name(head, layer.config.semantics);
        log_due!(
            WARN ONCE, layer.warnings, "accept";
            "a request for {route:?} in the layer {layer:?} has received a shared response of type {content_type:?}, which its \
             header \"accept\" excludes, so `Vary: Accept` may be missing: if the handler reads that header, send `Vary: Accept` \
             or set `RequestKey::header(\"accept\")`"
        );
    }

    fn has_changed(&self, uri: Digest, name: &HeaderName, hash: u64) -> bool {
        lock(&self.values).replace((uri, name.to_string()), hash).is_some_and(|last| last != hash)
    }
}
