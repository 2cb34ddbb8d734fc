//! The cached responses that a request invalidates.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use http::{
    HeaderMap, HeaderName, Method, StatusCode, Uri, Version,
    header::{CONTENT_LENGTH, CONTENT_LOCATION, EXPECT, HOST, LOCATION, TRAILER, TRANSFER_ENCODING},
    request::Parts,
    response,
    uri::Scheme,
};

use super::{affected::Affected, reach};
use crate::{
    backend::{Tag, WriteKind},
    key::Key,
    middleware::{
        config::{
            family::WrittenKeys,
            tag_extensions::PurgeTags,
            tags::{collection_tag, redirect_tag, tag_of_host, tag_of_layer},
        },
        context::Context,
        diagnostics::Obstacle,
        request::{
            effect::Effect,
            grpc_key::root_of_calls,
            methods::possible_methods,
            route_name::KeptRoute,
            target::{is_from_client, original, set_uri, to_origin_form},
        },
        route::{self, Route},
    },
    semantics::{
        authority::normalize,
        reference::resolve,
        tags::{CACHE_GROUP_INVALIDATION, groups},
        write_outcome::WriteOutcome,
    },
};

/// A request that may be a write, as one layer has received it.
pub(super) struct Target {
    pub(super) context: Arc<Context>,
    pub(super) head: Parts,
    pub(super) effect: Effect,
}

impl Target {
    pub(super) fn route(&self) -> KeptRoute {
        KeptRoute::of(&self.head, self.context.config.semantics)
    }

    /// Returns whether a response leaves anything to invalidate. Refusals are frequent, and are spared the search.
    pub(super) fn may_have_changed(&self, outcome: WriteOutcome, response: &response::Parts) -> bool {
        match outcome {
            WriteOutcome::Succeeded | WriteOutcome::Unknown => true,
            WriteOutcome::Refused => response.extensions.get::<PurgeTags>().is_some_and(|tags| tags.iter().count() > 0),
            WriteOutcome::DryRun => false,
        }
    }

    /// Returns what the write may have changed, with what its response names.
    pub(super) fn affected(&self, outcome: WriteOutcome, response: Option<&response::Parts>) -> Affected {
        let Self { context, head, .. } = self;
        let none = HeaderMap::new();
        let (status, headers) = response
            .map_or((StatusCode::INTERNAL_SERVER_ERROR, &none), |response| (response.status, &response.headers));
        let listed = response.and_then(|response| response.extensions.get::<PurgeTags>());

        // The handler's own list counts as a rule.
        context.position().note_route(head);
        let mut tags = context.config.tags_of_write(head, listed.is_some()).unwrap_or_default();
        if outcome == WriteOutcome::Unknown && listed.is_none() {
            reach::widen(context, head, &mut tags);
        } else {
            reach::note_response(context, head, listed);
        }
        let named = listed.map(|listed| self.named_tags(listed)).unwrap_or_default();
        tags.extend(&named);

        let mut keys = WrittenKeys::new();
        let mut has_unreadable_tags = false;
        if !context.config.is_grpc() {
            keys = self.keys(status, headers);
            let names = groups(headers, CACHE_GROUP_INVALIDATION);
            has_unreadable_tags = names.is_err() && outcome == WriteOutcome::Succeeded;
            let names = context.engine.process_state().tag_case.names(names.unwrap_or_default());
            tags.extend(self.tags_of_hosts(&names, &self.removed_collections(status, headers)));
            if outcome == WriteOutcome::Succeeded {
                tags.extend(self.outdated_redirects(status, headers));
            }
        }
        if has_unreadable_tags {
            context.diagnostics().on_obstacle(head, Obstacle::UnreadablePurge);
        }
        tags.sort_unstable();
        tags.dedup();

        let kind = match (status, context.config.invalidation.expires) {
            (StatusCode::ACCEPTED, _) => WriteKind::Accepted,
            (_, true) => WriteKind::Expired,
            (_, false) => WriteKind::Removed,
        };
        Affected { context: Arc::clone(context), kind, keys, tags, named, has_unreadable_tags }
    }

    fn named_tags(&self, listed: &PurgeTags) -> Vec<Tag> {
        let config = &self.context.config;
        let names = self.context.engine.process_state().tag_case.names(listed.iter());
        let layer = match (config.is_grpc(), config.invalidates_everything()) {
            (true, _) => root_of_calls(&config.keys.layer),
            // The handler's tags replace the invalidation of everything, so they must reach as far.
            (false, true) => config.keys.root(),
            (false, false) => return self.tags_of_hosts(&names, &[]),
        };
        names.iter().map(|name| tag_of_layer(&layer, name)).collect()
    }

    /// Returns the tags of names and collections on the host of the request.
    fn tags_of_hosts(&self, names: &[impl AsRef<[u8]>], collections: &[Uri]) -> Vec<Tag> {
        let mut tags = Vec::new();
        if !names.is_empty() || !collections.is_empty() {
            for (key, _) in &self.keys_with([]) {
                tags.extend(names.iter().map(|name| tag_of_host(key, name.as_ref())));
                tags.extend(collections.iter().filter_map(|uri| collection_tag(key, uri.path())));
            }
        }
        tags
    }

    /// Returns the tags of the cached redirects and 404s that a successful write with a `Location` may have outdated. The resource is
    /// there now, and its own path may lead somewhere else than before.
    fn outdated_redirects(&self, status: StatusCode, response: &HeaderMap) -> Vec<Tag> {
        let Context { config, engine, .. } = &*self.context;
        let name = inertia_redirect(status, response).unwrap_or(LOCATION);
        if !response.contains_key(&name) || !engine.has_windows() {
            return Vec::new();
        }

        // Rules cover all hosts and queries. Without them, a write stays within its origin, and a 201 invalidates its exact URI anyway.
        let location = match config.family.rules().is_some() {
            true => self.reference(response, &name),
            false => self.location(response, &name).filter(|_| status != StatusCode::CREATED),
        };
        let keys = location.map(|location| self.keys_with([location])).unwrap_or_default();
        keys.iter().map(|(key, _)| redirect_tag(key)).collect()
    }

    /// Returns the URIs whose members were deleted or replaced (RFC 4918 §9.6.1, §9.8.4, §9.9.2).
    fn removed_collections(&self, status: StatusCode, response: &HeaderMap) -> Vec<Uri> {
        if !is_done(status, response) || !self.context.config.invalidation.collections {
            return Vec::new();
        }
        let source = self.has_method(["DELETE", "MOVE"]).then(|| original(&self.head).clone());
        source.into_iter().chain(self.destination(status, response)).collect()
    }

    fn has_method(&self, names: [&str; 2]) -> bool {
        possible_methods(&self.head).iter().any(|method| names.contains(&method.as_str()))
    }

    /// Returns the URI that a `MOVE` or `COPY` has replaced (RFC 4918 §9.8.4, §9.9.3).
    fn destination(&self, status: StatusCode, response: &HeaderMap) -> Option<Uri> {
        if !is_done(status, response) || !self.has_method(["MOVE", "COPY"]) {
            return None;
        }
        self.location(&self.head.headers, &HeaderName::from_static("destination"))
    }

    /// Returns whether the response can be stored for later `GET` requests.
    pub(super) fn may_be_stored(&self) -> bool {
        let config = &self.context.config;
        // A write keeps its cookies and credentials, so its response may be personal.
        let caches_post = !config.identity.is_public && config.cache.http.as_ref().is_some_and(|http| http.caches_post);
        self.head.method == Method::POST && caches_post
    }

    /// Returns the key and the head of the `GET` that this response to a `POST` answers as well.
    pub(super) fn equivalent_get(&self, status: StatusCode, response: &HeaderMap) -> Option<(Key, Parts)> {
        let config = &self.context.config;
        if !self.may_be_stored() || status != StatusCode::OK {
            return None;
        }
        // "a Content-Location header field that has the same value as the POST's target URI" (RFC 9110 §9.3.3)
        if self.location(response, &CONTENT_LOCATION)?.path_and_query() != original(&self.head).path_and_query() {
            return None;
        }
        let mut head = self.as_get();
        for name in [CONTENT_LENGTH, EXPECT, TRAILER, TRANSFER_ENCODING] {
            head.headers.remove(name);
        }
        match route::by_head(config, &mut head, true) {
            Route::Coalesce(key, _) => Some((key, head)),
            _ => None,
        }
    }

    /// Returns the keys to invalidate after this response. In each layer, all responses for a URI are variants of one key.
    pub(super) fn keys(&self, status: StatusCode, response: &HeaderMap) -> WrittenKeys {
        // RFC 9111 §4.4 permits more. But the client often chooses where it is redirected, for example after a login.
        let headers = [(LOCATION, status == StatusCode::CREATED), (CONTENT_LOCATION, status.is_success())];
        let headers = headers.into_iter().filter(|(_, counts)| *counts);
        let locations = headers.filter_map(|(name, _)| self.location(response, &name));
        let locations = locations.chain(self.destination(status, response));
        // If the application panics here, the request has still succeeded. The panic hook has reported it.
        let further = catch_unwind(AssertUnwindSafe(|| self.context.config.invalidation.further_uris(&self.head)));
        self.keys_with(locations.chain(further.unwrap_or_default()))
    }

    /// Returns the keys of a `GET` like this request, for its own URI and for `others`.
    fn keys_with(&self, others: impl IntoIterator<Item = Uri>) -> WrittenKeys {
        let config = &self.context.config;
        let mut keys = WrittenKeys::new();
        let mut add = |mut get: Parts| {
            self.context.add_keys(&get, &mut keys);
            // A server can receive the absolute form too, and then ignores `Host` (RFC 9112 §3.2.2). Over HTTP/2, that URI has the key
            // of the usual form.
            if !config.keys.is_outgoing && is_from_client(get.version, original(&get)) {
                get.version = Version::HTTP_2;
                get.headers.remove(HOST);
                self.context.add_keys(&get, &mut keys);
            }
        };

        add(self.as_get());
        for uri in others {
            let mut get = self.as_get();
            self.redirect(&mut get, uri);
            add(get);
        }
        keys
    }

    fn as_get(&self) -> Parts {
        let mut get = self.head.clone();
        get.method = Method::GET;
        get
    }

    /// Changes the URI of a request. Without a host the new URI has the host of the request.
    fn redirect(&self, head: &mut Parts, uri: Uri) {
        let mut parts = uri.into_parts();
        if parts.authority.is_some() {
            head.headers.remove(HOST);
            if !is_from_client(self.head.version, &self.head.uri) {
                // A server sees an absolute URI only over HTTP/2.
                head.version = Version::HTTP_2;
            }
        } else {
            let own = head.uri.clone().into_parts();
            (parts.scheme, parts.authority) = (own.scheme, own.authority);
        }
        if let Ok(uri) = Uri::from_parts(parts) {
            set_uri(head, uri);
        }
        if self.context.config.keys.is_outgoing && self.head.uri.authority().is_none() {
            to_origin_form(head);
        }
    }

    /// Returns the path and query in a header of the request or the response, if it names the same host and port: "A cache MUST NOT
    /// [invalidate] if the origin [..] differs" (RFC 9111 §4.4).
    ///
    /// The scheme does not count, because a service behind a TLS proxy receives `http` and answers with `https`. The result stays within
    /// the origin of the request in any case.
    pub(super) fn location(&self, headers: &HeaderMap, name: &HeaderName) -> Option<Uri> {
        let uri = self.reference(headers, name)?;
        let Some(authority) = uri.authority() else { return Some(uri) };
        let own = &self.head.uri;
        let host = own.authority().cloned().or_else(|| self.head.headers.get(HOST)?.as_bytes().try_into().ok())?;

        let is_same = |scheme: &Scheme| {
            normalize(authority, Some(scheme)).is_some_and(|named| Some(named) == normalize(&host, Some(scheme)))
        };
        uri.path_and_query().filter(|_| is_same(&Scheme::HTTPS) || is_same(&Scheme::HTTP)).cloned().map(Uri::from)
    }

    /// Returns the URI in a header, with any origin.
    fn reference(&self, headers: &HeaderMap, name: &HeaderName) -> Option<Uri> {
        resolve(original(&self.head), headers.get(name)?.as_bytes())
    }
}

/// Returns the header with the target of a redirect that Inertia sends as a 409, so that its script follows it instead of the browser.
fn inertia_redirect(status: StatusCode, response: &HeaderMap) -> Option<HeaderName> {
    let mut names = ["x-inertia-redirect", "x-inertia-location"].into_iter();
    names.find(|name| status == StatusCode::CONFLICT && response.contains_key(*name)).map(HeaderName::from_static)
}

/// Returns whether a response confirms a change of other URIs. A handler that ignores the method sends its page, or a redirect.
fn is_done(status: StatusCode, response: &HeaderMap) -> bool {
    match status.as_u16() {
        200 => response.get(CONTENT_LENGTH).is_some_and(|length| length == "0"),
        status => matches!(status, 201 | 202 | 204 | 207),
    }
}
