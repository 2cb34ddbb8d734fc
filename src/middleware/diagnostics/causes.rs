//! Names the headers, cookies and methods that keep a layer from saving work, each with the setting that mends it.

use std::sync::{Mutex, OnceLock};

use http::{
    HeaderMap, HeaderName, HeaderValue, StatusCode,
    header::{ACCEPT, CONTENT_TYPE, COOKIE, VARY},
    request::Parts,
};

use crate::{
    bounded::{Table, Throttle},
    group::Mode,
    key::Digest,
    middleware::{
        config::Config,
        diagnostics::{grpc_methods::UnlistedCalls, inspections::Inspections},
        outcome::BypassReason,
        request::{
            advice::NO_PERMISSION_CHECK,
            classify::lines_with_reason,
            grpc_key::CallKeys,
            header_kind::{is_forwarding, selects_fragment},
            key::KeyInputs,
            route_name::route_name,
        },
        response::semantics::ResponseSemantics,
    },
    monitor::log_once,
    semantics::{
        accept::excludes,
        grpc::message::{is_grpc, is_grpc_web},
        headers::list_contains,
        tags::{CACHE_GROUPS, Separator, is_foreign_list, without_brackets},
    },
    sync::lock,
};

/// The maximum length of a name in the log.
const MAX_NAME: usize = 100;

/// The number of pairs of a URI and a header at which all are forgotten.
const MAX_VALUES: usize = 4096;

/// The length above which a header with tags is logged: half of what nginx allows for all headers, so that the warning comes first.
const LONG_TAGS: usize = 2048;

/// One request cannot show whether a bypass is a mistake. The audit of savings warns if it is.
const PERSONAL: &str = "that is right for personal routes, and `Identity` declares the public ones, or shares per verified user with \
                        `partition_by`";

/// The causes that a layer and its clones have found.
#[derive(Debug, Default)]
pub(crate) struct Causes {
    warnings: Throttle,
    /// Set after the warning, so that later requests take no lock.
    pub(crate) unknown_axum: OnceLock<()>,
    unlisted: UnlistedCalls,
    bypasses: Inspections,
    misses: Inspections,
    excluded_types: Inspections,
    /// The hash of the last value of each forwarded header, by the key of its URI.
    values: Mutex<Table<(Digest, String), u64, MAX_VALUES>>,
}

impl Causes {
    /// Counts a bypass of an HTTP request, and returns whether to [name](Self::name_all) its causes.
    pub(crate) fn is_bypass_due(&self, config: &Config, reason: BypassReason) -> bool {
        matches!(config.semantics, ResponseSemantics::Http) && self.is_due(reason)
    }

    /// Names the causes of the bypass of a gRPC call. One of an unlisted method may show that a listed one is misspelt.
    pub(crate) fn inspect_call(&self, config: &Config, calls: &CallKeys, head: &Parts, reason: BypassReason) {
        if reason == BypassReason::Method && is_grpc(&head.headers) {
            self.unlisted.inspect(&config.keys.layer, &self.warnings, &calls.methods, head.uri.path());
        } else if reason == BypassReason::Content && is_grpc_web(&head.headers) && self.bypasses.is_due() {
            let layer = &config.keys.layer;
            log_once!(
                WARN, self.warnings, "grpc-web", ();
                "gRPC-Web calls bypass the layer {layer:?}: put `GrpcWebLayer` outside it, so that it receives them as gRPC"
            );
        } else if self.is_due(reason) {
            self.name_all(config, head, &calls.metadata);
        }
    }

    /// Says what stays old after a write, if the layer caches and nothing tells it what its writes change.
    pub(crate) fn inspect_write(&self, config: &Config) {
        let has_rules = config.family.rules().is_some() || config.invalidation.is_customized();
        if !config.cache.is_caching() || has_rules || config.tags.is_used() || config.rollout.mode() == Mode::Off {
            return;
        }
        let layer = &config.keys.layer;
        log_once!(
            WARN, self.warnings, "no rules", ();
            "a write invalidates only its own URI in the layer {layer:?}, so lists, other queries and related pages stay old until \
             they expire: set `Invalidation::new().everything()`, and add rules with `Invalidation::route` to keep more hits"
        );
    }

    /// Says that reads bypass because the layer cannot tell whether a request body of this type is empty.
    pub(crate) fn name_opaque_body(&self, config: &Config, body_type: &str) {
        // hyper's own body always reports its end, so this client has really left its stream open.
        if body_type.starts_with("hyper::") || !self.bypasses.is_due() {
            return;
        }
        let layer = &config.keys.layer;
        log_once!(
            WARN, self.warnings, "opaque body", ();
            "requests bypass the layer {layer:?}, because their request body of type `{body_type}` does not report that it is \
             empty: put the middleware that wraps the body inside the layer; or, with the feature `axum`, add the layer in a \
             `Router::layer` call of its own, or put `MapRequestBodyLayer::new(axum::body::Body::new)` directly outside it"
        );
    }

    pub(crate) fn name_no_pointer(&self, config: &Config, body_key: &impl std::fmt::Debug) {
        let layer = &config.keys.layer;
        if self.warnings.is_new("no pointer") {
            crate::monitor::log!(
                WARN,
                "requests bypass the layer {layer:?}, because no JSON pointer matches their content: compare {body_key:?} with the \
                 names that clients send"
            );
        }
    }

    /// Says that the rules and tags of a layer do not reach its backend.
    pub(crate) fn cannot_purge(&self, config: &Config) {
        let layer = &config.keys.layer;
        log_once!(
            WARN, self.warnings, "cannot purge", ();
            "the backend of the layer {layer:?} cannot purge, so the responses that its rules and tags name stay old until they \
             expire: implement `Backend::purge`, or use `Redis` or `Memory`"
        );
    }

    fn is_due(&self, reason: BypassReason) -> bool {
        matches!(reason, BypassReason::Identity | BypassReason::Override) && self.bypasses.is_due()
    }

    pub(crate) fn name_all(&self, config: &Config, head: &Parts, metadata: &[HeaderName]) {
        let Config { keys, identity, .. } = config;
        let layer = &keys.layer;
        let in_key = keys.added_headers(head);
        let has_partition = identity.partition(head).is_some();

        for (name, line, reason) in lines_with_reason(&head.headers, identity) {
            match reason {
                BypassReason::Identity if has_partition || in_key.contains(name) || metadata.contains(name) => {}
                BypassReason::Identity if identity.is_ignored_for_partition(name) => log_once!(
                    WARN, self.warnings, "partition", name;
                    "requests bypass the layer {layer:?}, because they have the header {name:?} and no partition: return one from \
                     `Identity::partition_by`, and put the middleware that finds the user outside the layer"
                ),
                BypassReason::Identity if *name == COOKIE => {
                    identity.unignored_cookies(line).for_each(|cookie| self.name_cookie(layer, cookie));
                }
                BypassReason::Identity | BypassReason::Override => self.name_header(layer, name, reason),
                _ => {}
            }
        }
    }

    fn name_cookie(&self, layer: &str, name: Option<&str>) {
        let name = name.filter(|name| name.len() <= MAX_NAME);
        let cause = match name {
            Some(name) => format!("cookie {name:?} may identify a user"),
            None => "header \"cookie\" is malformed".into(),
        };
        log_once!(
            INFO, self.warnings, "cookie", name;
            "requests bypass the layer {layer:?}, because their {cause}: {PERSONAL}; {NO_PERMISSION_CHECK}"
        );
    }

    fn name_header(&self, layer: &str, name: &HeaderName, reason: BypassReason) {
        if name.as_str().len() > MAX_NAME {
            return;
        }
        let (effect, remedy) = match reason {
            BypassReason::Override => {
                ("replace the method or the URI", "`Identity` declares headers that no handler reads")
            }
            _ => ("identify a user", PERSONAL),
        };
        log_once!(
            INFO, self.warnings, "header", name;
            "requests bypass the layer {layer:?}, because their header {name:?} may {effect}: {remedy}; {NO_PERMISSION_CHECK}"
        );
    }

    /// Names the headers that are in the key by default, and have given requests for one URI different keys.
    ///
    /// It is called for misses, so hits pay nothing. `head` returns the head of the request with these headers.
    pub(crate) fn inspect_key(&self, config: &Config, head: &Parts) {
        let is_http = matches!(config.semantics, ResponseSemantics::Http);
        if !is_http || !self.misses.is_due() || !head.headers.keys().any(is_forwarding) {
            return;
        }
        let Some(KeyInputs { uri, forwarded, .. }) = config.keys.inputs(head) else { return };
        let uri = uri.digest();

        let layer = &config.keys.layer;
        for (name, hash) in forwarded {
            if !selects_fragment(name) && name.as_str().len() <= MAX_NAME && self.has_changed(uri, name, hash) {
                log_once!(
                    INFO, self.warnings, "key", name;
                    "requests for one URI do not share a response in the layer {layer:?}, because their header {name:?} differs and \
                     is part of the `RequestKey` by default"
                );
            }
        }
    }

    /// Warns if a request receives another request's response, whose type it does not accept.
    pub(crate) fn inspect_accept(&self, config: &Config, head: &Parts, status: StatusCode, response: &HeaderMap) {
        // Error pages and redirects commonly have one type for all clients.
        let Some(content_type) = response.get(CONTENT_TYPE).filter(|_| status.is_success()) else { return };
        if !excludes(&head.headers, content_type.as_bytes())
            || list_contains(response, VARY, "accept")
            // Inertia accepts only HTML, and expects JSON.
            || head.headers.contains_key("x-inertia")
            || !self.excluded_types.is_due()
            || config.keys.added_headers(head).contains(&ACCEPT)
        {
            return;
        }

        let layer = &config.keys.layer;
        let (route, _) = route_name(head, config.semantics);
        log_once!(
            WARN, self.warnings, "accept", ();
            "a request for {route:?} in the layer {layer:?} has received a shared response of type {content_type:?}, which its \
             header \"accept\" excludes, so `Vary: Accept` may be missing: if the handler reads that header, send `Vary: Accept` \
             or set `RequestKey::header(\"accept\")`"
        );
    }

    /// Warns of the mistakes in all headers that carry the tags of a page.
    pub(crate) fn inspect_page_tags(&self, config: &Config, response: &HeaderMap) {
        self.inspect_tags(config, response, CACHE_GROUPS, "CacheTags");
        for (name, separator) in config.tags.headers() {
            if response.get_all(name).iter().any(|line| without_brackets(line.as_bytes()).is_some()) {
                let form = if separator == Separator::Comma { "items, product:7" } else { "items product:7" };
                self.name_foreign_list(config, name.as_str(), form, "CacheTags");
            }
        }
    }

    fn name_foreign_list(&self, config: &Config, name: &str, form: &str, extension: &str) {
        let layer = &config.keys.layer;
        log_once!(
            WARN, self.warnings, "foreign list", name;
            "a response of the layer {layer:?} has brackets around the list in its header {name:?}, so a purge can miss its tags: \
             write the list as `{form}`, or return the extension `{extension}`"
        );
    }

    /// Warns of groups in a foreign syntax, or of so many that a proxy may refuse the response. `extension` carries the same tags.
    pub(crate) fn inspect_tags(&self, config: &Config, response: &HeaderMap, name: &'static str, extension: &str) {
        let lines = response.get_all(name);
        if lines.iter().any(|line| is_foreign_list(line.as_bytes())) {
            self.name_foreign_list(config, name, r#""items", "product:7""#, extension);
        }

        let length: usize = lines.iter().map(HeaderValue::len).sum();
        if length > LONG_TAGS {
            let layer = &config.keys.layer;
            log_once!(
                WARN, self.warnings, "long", name;
                "a response of the layer {layer:?} has {length} bytes in its header {name:?}, which reaches clients, and nginx by \
                 default answers 502 if all headers exceed 4 KiB: return the extension `{extension}` instead, or use fewer tags"
            );
        }
    }

    /// Warns that the response to a write has purged everything, because its tags cannot be read.
    pub(crate) fn name_unreadable_purge(&self, config: &Config, write: &Parts) {
        let layer = &config.keys.layer;
        let (route, _) = route_name(write, config.semantics);
        log_once!(
            WARN, self.warnings, "unreadable purge", &route;
            "a write to {route:?} in the layer {layer:?} has purged the whole cache, because its header \"cache-group-invalidation\" \
             cannot be read: return the extension `PurgeTags` instead, or quote each tag and escape the quotes and backslashes in it"
        );
    }

    fn has_changed(&self, uri: Digest, name: &HeaderName, hash: u64) -> bool {
        lock(&self.values).replace((uri, name.to_string()), hash).is_some_and(|last| last != hash)
    }
}
