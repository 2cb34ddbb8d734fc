//! Names the headers, cookies and bodies that keep requests from sharing the right response, each with its remedy or its guide.

use std::sync::{Arc, OnceLock};

use http::{HeaderName, header::COOKIE, request::Parts};

use super::{
    grpc::UnlistedCalls,
    inspection::{HEADER_GUIDE, InspectedLayer, Inspections, MAX_NAME, identity_guide},
};
use crate::{
    bounded::Throttle,
    middleware::{
        outcome::BypassReason,
        request::{
            classify::lines_with_reason, grpc_key::CallKeys, identity::Identity, key::Keys, nesting::UnlessTakenOver,
        },
    },
    monitor::log_due,
    semantics::grpc::message::{is_grpc, is_grpc_web},
};

#[derive(Default)]
pub(super) struct Causes {
    bypasses: Inspections,
    unlisted: UnlistedCalls,
    pub(super) compressed_calls: Inspections,
    /// Set after the warning, so that later requests take no lock.
    pub(super) unknown_axum: OnceLock<()>,
}

impl Causes {
    fn is_due(&self, reason: BypassReason) -> bool {
        matches!(reason, BypassReason::Identity | BypassReason::Override) && self.bypasses.is_due()
    }

    /// Names the causes of the bypass of an HTTP request, unless an inner layer takes the request over.
    ///
    /// That layer may well share the request. Ignoring its credential here would then gain nothing, and expose other routes.
    pub(super) fn inspect_bypass(&self, layer: InspectedLayer<'_>, head: &mut Parts, reason: BypassReason) {
        if self.is_due(reason) && !layer.position.is_route_passed_on(head) {
            let warnings = Arc::clone(layer.warnings);
            let keys = layer.config.keys.clone();
            let identity = layer.config.identity.clone();
            let guide = identity_guide(layer.config);
            let copy = head.clone();
            UnlessTakenOver::defer(&mut head.extensions, move || {
                name_all(&warnings, &keys, &identity, &copy, &[], guide);
            });
        }
    }

    /// Names the causes of the bypass of a gRPC call. One of an unlisted method may show that a listed one is misspelt.
    pub(super) fn inspect_call(&self, layer: InspectedLayer<'_>, calls: &CallKeys, head: &Parts, reason: BypassReason) {
        if reason == BypassReason::Method && is_grpc(&head.headers) {
            self.unlisted.inspect(layer, &calls.methods, head.uri.path());
        } else if reason == BypassReason::Content && is_grpc_web(&head.headers) && self.bypasses.is_due() {
            log_due!(
                WARN ONCE, layer.warnings, "grpc-web";
                "gRPC-Web calls bypass the layer {layer:?}: put `GrpcWebLayer` outside it, so that it receives them as gRPC"
            );
        } else if self.is_due(reason) {
            let guide = identity_guide(layer.config);
            name_all(layer.warnings, &layer.config.keys, &layer.config.identity, head, &calls.metadata, guide);
        }
    }

    /// Says that reads bypass because the layer cannot tell whether a request body of this type is empty.
    pub(super) fn name_opaque_body(&self, layer: InspectedLayer<'_>, body_type: &str) {
        // hyper's own body always reports its end, so this client has really left its stream open.
        if !body_type.starts_with("hyper::") && self.bypasses.is_due() {
            log_due!(
                WARN ONCE, layer.warnings, "opaque body";
                "requests bypass the layer {layer:?}, because their request body of type `{body_type}` does not report that it is \
                 empty: put the middleware that wraps the body inside the layer; or, with the feature `axum`, add the layer in a \
                 `Router::layer` call of its own, or put `MapRequestBodyLayer::new(axum::body::Body::new)` directly outside it"
            );
        }
    }
}

/// Names each header and cookie because of which a request bypasses. `guide` is for those that may identify a user.
///
/// One request cannot show whether its bypass is a mistake, so these lines are no warnings.
fn name_all(warnings: &Throttle, keys: &Keys, identity: &Identity, head: &Parts, metadata: &[HeaderName], guide: &str) {
    let layer = &keys.layer;
    let in_key = keys.added_headers(head);
    let has_partition = identity.partition(head).is_some();

    for (name, line, reason) in lines_with_reason(head, identity) {
        match reason {
            BypassReason::Identity if has_partition || in_key.contains(name) || metadata.contains(name) => {}
            BypassReason::Identity if identity.is_ignored_for_partition(name) => log_due!(
                INFO ONCE, warnings, "partition", name;
                "requests bypass the layer {layer:?}, because they have the header {name:?} and no partition: if they should \
                 share, return one from `Identity::partition_by`, and put the middleware that finds the user outside the layer"
            ),
            BypassReason::Identity if *name == COOKIE => {
                identity.unignored_cookies(line).for_each(|cookie| name_cookie(warnings, layer, cookie, guide));
            }
            BypassReason::Identity | BypassReason::Override => name_header(warnings, layer, name, reason, guide),
            _ => {}
        }
    }
}

fn name_cookie(warnings: &Throttle, layer: &str, name: Option<&str>, guide: &str) {
    let name = name.filter(|name| name.len() <= MAX_NAME);
    let cause = match name {
        Some(name) => format!("cookie {name:?} may identify a user"),
        None => "header \"cookie\" is malformed".into(),
    };
    log_due!(
        INFO ONCE, warnings, "cookie", name;
        "requests bypass the layer {layer:?}, because their {cause}; see the guide {guide}"
    );
}

fn name_header(warnings: &Throttle, layer: &str, name: &HeaderName, reason: BypassReason, guide: &str) {
    if name.as_str().len() > MAX_NAME {
        return;
    }
    let (effect, guide) = match reason {
        BypassReason::Override => ("replace the method or the URI", HEADER_GUIDE),
        _ => ("identify a user", guide),
    };
    log_due!(
        INFO ONCE, warnings, "header", name;
        "requests bypass the layer {layer:?}, because their header {name:?} may {effect}; see the guide {guide}"
    );
}
