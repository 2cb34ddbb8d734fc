//! Names the extensions and headers that keep requests apart because the layer does not know them, each with the line that changes that.

use std::sync::{Arc, Mutex};

use http::{request, response};

use super::inspection::{InspectedLayer, Inspections, KEY_GUIDE, MAX_NAME};
use crate::{
    bounded::Table,
    key::Digest,
    middleware::{
        extensions::ARE_NAMES_READABLE,
        outcome::BypassReason,
        request::{
            header_kind::{is_forwarding, is_fragment_header},
            header_sets::MAX_NEW_VALUES,
            key::KeyInputs,
            nesting::UnlessTakenOver,
            route_name::route_name,
        },
        response::caching::refusal,
    },
    monitor::log_due,
    sync::lock,
};

const EXTENSION_GUIDE: &str = "docs/keys.md#extensions";

/// A header is named when one URI has missed with this many of its values.
const SPLITTING_VALUES: usize = 4;

/// The same for a header of a proxy, which usually has one value.
const SPLITTING_FORWARDED: usize = 2;

#[derive(Default)]
pub(super) struct Unknown {
    bypasses: Inspections,
    responses: Inspections,
    misses: Inspections,
    /// The hashes of the values of each header, by the key of their URI.
    values: Mutex<Table<(Digest, String), Vec<u64>, 4096>>,
}

impl Unknown {
    /// Names the extensions or the unique headers because of which a request bypasses, unless an inner layer takes it over.
    pub(super) fn inspect_bypass(&self, layer: InspectedLayer<'_>, head: &mut request::Parts, reason: BypassReason) {
        if !matches!(reason, BypassReason::Extension | BypassReason::UniqueHeader)
            || !self.bypasses.is_due()
            || layer.position.is_route_passed_on(head)
        {
            return;
        }

        let config = layer.config;
        let lines: Vec<_> = if reason == BypassReason::Extension {
            config.cache.extensions.unknown(&head.extensions).iter().map(|name| extension_line(layer, name)).collect()
        } else {
            let headers = config.keys.inputs(head, &config.identity).into_iter().flat_map(|key| key.by_default);
            let unique = headers.filter(|(name, _)| name.len() <= MAX_NAME && config.keys.seen.is_unique(name));
            unique.map(|(name, _)| unique_line(layer, &name)).collect()
        };
        let warnings = Arc::clone(layer.warnings);
        UnlessTakenOver::defer(&mut head.extensions, move || {
            for line in lines {
                log_due!(WARN ONCE, warnings, "unknown", &line; "{line}");
            }
        });
    }

    /// Names the extensions of a response, if nothing else keeps it from being shared.
    pub(super) fn inspect_response(&self, layer: InspectedLayer<'_>, head: &response::Parts) {
        let cache = &layer.config.cache;
        let has_failed = head.headers.get("grpc-status").is_some_and(|code| code != "0");
        if head.extensions.is_empty() || has_failed || !self.responses.is_due() || refusal(cache, head).0 != "extension"
        {
            return;
        }
        for name in cache.extensions.unknown(&head.extensions) {
            log_due!(
                WARN ONCE, layer.warnings, "response extension", &name;
                "the layer {layer:?} does not share responses with the extension `{name}`, because their copies would lack it: move \
                 the middleware that reads it inside the layer; or, only if no response changes without it, declare it with \
                 `ignore_extensions([{name:?}])`; see the guide {EXTENSION_GUIDE}"
            );
        }
    }

    /// Names the headers that are in the key by default, and have given the requests for one URI several keys.
    pub(super) fn inspect_key(&self, layer: InspectedLayer<'_>, head: &request::Parts) {
        if !self.misses.is_due() {
            return;
        }
        let Some(KeyInputs { uri, by_default, .. }) = layer.config.keys.inputs(head, &layer.config.identity) else {
            return;
        };
        let uri = uri.digest();

        // Requests for a fragment are meant to have their own key.
        for (name, hash) in
            by_default.into_iter().filter(|(name, _)| name.len() <= MAX_NAME && !is_fragment_header(name))
        {
            let is_forwarded = name.parse().is_ok_and(|name| is_forwarding(&name));
            let enough = if is_forwarded { SPLITTING_FORWARDED } else { SPLITTING_VALUES };
            if self.count_values((uri, name.clone()), hash) >= enough {
                log_due!(
                    INFO ONCE, layer.warnings, "key", &name;
                    "requests for one URI of the route {:?} do not share a response in the layer {layer:?}, because their header \
                     {name:?} differs and is part of the key by default: if no handler reads it without sending `Vary`, remove it \
                     with `key.ignore_headers([{name:?}])`; see the guide {KEY_GUIDE}",
                    route_name(head, layer.config.semantics).0
                );
            }
        }
    }

    fn count_values(&self, place: (Digest, String), hash: u64) -> usize {
        let mut values = lock(&self.values);
        let mut hashes = values.get(&place).cloned().unwrap_or_default();
        if hashes.len() < SPLITTING_VALUES && !hashes.contains(&hash) {
            hashes.push(hash);
        }
        let count = hashes.len();
        values.replace(place, hashes);
        count
    }
}

/// Says why a layer shares nothing, if the names of extensions cannot be read.
pub(super) fn inspect_names(layer: InspectedLayer<'_>) {
    if !*ARE_NAMES_READABLE {
        log_due!(
            ERROR ONCE, layer.warnings, "unreadable extensions";
            "the layer {layer:?} shares no response, because this version of the crate `http` does not show the types in \
             `Extensions`: update tower-singleflight, or run `cargo update http --precise 1.5.0`"
        );
    }
}

fn extension_line(layer: InspectedLayer<'_>, name: &str) -> String {
    format!(
        "requests bypass the layer {layer:?}, because their extension `{name}` may differ between clients: if it is a user or a tenant, \
         set `Identity::partition_by`; if it is a session or a nonce, move its middleware inside the layer; only if it is equal for all \
         clients, declare it with `ignore_extensions([{name:?}])`; see the guide {EXTENSION_GUIDE}"
    )
}

fn unique_line(layer: InspectedLayer<'_>, name: &str) -> String {
    format!(
        "requests with a new value in the header {name:?} bypass the layer {layer:?}, because it is part of the key and had \
         {MAX_NEW_VALUES} values without a repeat: if no handler reads it, remove it with `key.ignore_headers([{name:?}])`; see the \
         guide {KEY_GUIDE}"
    )
}
