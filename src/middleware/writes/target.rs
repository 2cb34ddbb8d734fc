//! The cached responses that a request invalidates.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use http::{
    HeaderMap, HeaderName, Method, StatusCode, Uri, Version,
    header::{CONTENT_LENGTH, CONTENT_LOCATION, EXPECT, HOST, LOCATION, TRAILER, TRANSFER_ENCODING},
    request::Parts,
    response,
    uri::Scheme,
};
use tokio::{runtime::Handle as Runtime, time::sleep};

use crate::{
    backend::{Purge, Tag, Write, WriteKind},
    engine::PurgeStatus,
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
            grpc_key::root_of_calls,
            methods::possible_methods,
            target::{is_from_client, original, set_uri, to_origin_form},
        },
        response::semantics::ResponseSemantics,
        route::{self, Route},
    },
    monitor::invalidation,
    semantics::{
        authority::normalize,
        reference::resolve,
        tags::{CACHE_GROUP_INVALIDATION, groups},
    },
    sync::lock,
};

/// The URI of a request that may change it.
pub(super) struct Target {
    pub(super) context: Arc<Context>,
    pub(super) head: Parts,
    /// The tags in the reply to a gRPC call. Its status comes later, and may never arrive.
    pub(super) reply_tags: OnceLock<PurgeTags>,
    /// Whether the store has acknowledged the invalidation of a successful write, and nobody has waited for the near caches since.
    owes_wait: AtomicBool,
}

impl Target {
    pub(super) fn new(context: Arc<Context>, head: Parts) -> Self {
        Self { context, head, reply_tags: OnceLock::new(), owes_wait: AtomicBool::new(false) }
    }

    /// Invalidates the cached responses after this response, also if the future is dropped after its first poll.
    pub(super) async fn invalidate(&self, response: &response::Parts) {
        invalidation("request");
        let status = response.status;
        let kind = if status == StatusCode::ACCEPTED { WriteKind::Accepted } else { self.kind_of_success() };
        let tags = self.tags(status, &response.headers, response.extensions.get());

        let shadow = self.context.config.rollout.shadow_for_write(&self.context.engine);
        self.context.diagnostics().on_write(&self.head, response, shadow);
        let is_acknowledged = self.apply(kind, self.keys(status, &response.headers), tags).await;
        self.owes_wait.store(is_acknowledged, Ordering::Relaxed);
    }

    /// Waits until no near cache can serve what this write has invalidated. Call it last, before the client learns of the success.
    ///
    /// In particular, the response to a `POST` must be stored by then. Otherwise A invalidates and waits, B commits and invalidates, and
    /// A then stores its older response.
    pub(super) async fn wait_for_near_caches(&self) {
        if self.owes_wait.swap(false, Ordering::Relaxed) {
            self.context.engine.process_state().wait_for_near_caches().await;
        }
    }

    /// Lets the cached responses expire after a write of unknown outcome. `response` has the headers of its response, if any.
    pub(super) async fn doubt(&self, response: &HeaderMap, named: Option<&PurgeTags>) {
        // A custom backend could only remove the responses, and a failing origin must not cost them.
        if !self.context.engine.has_windows() {
            return;
        }
        invalidation("unknown_outcome");
        let status = StatusCode::INTERNAL_SERVER_ERROR;
        let (keys, tags) = match self.context.config.semantics {
            ResponseSemantics::Http => {
                let tags = self.tags(status, response, named).unwrap_or_else(|| self.tags_of_rules(named));
                (self.keys(status, response), tags)
            }
            ResponseSemantics::Grpc(_) => (WrittenKeys::new(), self.tags_of_call()),
        };
        self.apply(WriteKind::Unknown, keys, Some(tags)).await;
    }

    /// Like [`doubt`](Self::doubt), in a task, after a call was cancelled or has panicked.
    pub(super) fn doubt_later(self: &Arc<Self>) {
        let Ok(runtime) = Runtime::try_current() else { return };
        let target = Arc::clone(self);
        runtime.spawn(self.context.engine.unfinished.track_future(async move {
            match target.context.engine.has_windows() {
                true => target.doubt(&HeaderMap::new(), None).await,
                false => target.remove_after_a_second().await,
            }
        }));
    }

    fn kind_of_success(&self) -> WriteKind {
        if self.context.config.invalidation.expires { WriteKind::Expired } else { WriteKind::Removed }
    }

    /// Applies a write to keys and tags concurrently. Without `tags`, they are unreadable.
    ///
    /// Returns whether the store has acknowledged all of them.
    async fn apply(&self, kind: WriteKind, keys: WrittenKeys, tags: Option<Vec<Tag>>) -> bool {
        let start = |(key, settle)| {
            let write = Write { kind, settle };
            let engine = Arc::clone(&self.context.engine);
            self.context.engine.unfinished.spawn(async move { engine.write_within_budget(&key, write).await })
        };
        let tasks: Vec<_> = keys.into_iter().map(start).collect();
        let mut is_acknowledged = match tags {
            Some(tags) => tags.is_empty() || self.purge(tags, kind).await,
            None => self.purge_all().await,
        };
        for task in tasks {
            // If the backend panics for one key, the others are still invalidated.
            is_acknowledged &= task.await.unwrap_or(false);
        }
        is_acknowledged
    }

    /// Purges what the rules name for this request, whatever its status is, and the tags of a gRPC reply.
    pub(super) async fn purge_by_rules(&self) {
        let tags = self.tags_of_call();
        let is_acknowledged = !tags.is_empty() && self.purge(tags, self.kind_of_success()).await;
        self.owes_wait.store(is_acknowledged, Ordering::Relaxed);
    }

    /// Purges at least one tag in one round trip. Returns whether the store has acknowledged that within its budget; otherwise it continues.
    async fn purge(&self, mut tags: Vec<Tag>, kind: WriteKind) -> bool {
        tags.sort_unstable();
        tags.dedup();

        let status = self.context.engine.purge_within_budget(Purge::Tags(tags), kind).await;
        if status == PurgeStatus::Unsupported {
            self.context.diagnostics().on_obstacle(&self.head, Obstacle::CannotPurge);
        }
        status == PurgeStatus::Acknowledged
    }

    /// Purges all that a write with unreadable tags may have meant. Responses have no tag in common that a narrower purge could name.
    async fn purge_all(&self) -> bool {
        let status = self.context.engine.purge_within_budget(Purge::All, WriteKind::Removed).await;
        let obstacle =
            if status == PurgeStatus::Unsupported { Obstacle::CannotPurge } else { Obstacle::UnreadablePurge };
        self.context.diagnostics().on_obstacle(&self.head, obstacle);
        status == PurgeStatus::Acknowledged
    }

    /// Returns the tags of the targets of this request's rules. The handler's own list counts as a rule.
    fn tags_of_rules(&self, named: Option<&PurgeTags>) -> Vec<Tag> {
        let Self { context, head, .. } = self;
        context.position().note_route(head);
        context.config.tags_of_write(head, named.is_some()).unwrap_or_default()
    }

    /// Returns the tags of the rules, and those that the reply to a gRPC call has named.
    fn tags_of_call(&self) -> Vec<Tag> {
        let named = self.reply_tags.get();
        let mut tags = self.tags_of_rules(named);
        let Some(named) = named else { return tags };

        let layer = root_of_calls(&self.context.config.keys.layer);
        let names = self.context.engine.process_state().tag_case.names(named.iter());
        tags.extend(names.iter().map(|name| tag_of_layer(&layer, name)));
        tags
    }

    /// Returns the tags to purge: those of rules, of the handler, of `Cache-Group-Invalidation`, of collections, and of redirects.
    /// Returns `None` if that header cannot be read.
    fn tags(&self, status: StatusCode, response: &HeaderMap, named: Option<&PurgeTags>) -> Option<Vec<Tag>> {
        let mut tags = self.tags_of_rules(named);
        tags.extend(self.outdated_redirects(status, response));

        let config = &self.context.config;
        let case = &self.context.engine.process_state().tag_case;
        let mut names = case.names(named.into_iter().flat_map(PurgeTags::iter));
        // The handler's tags replace `everything`, so they must reach as far.
        if config.invalidation.rules.everything {
            tags.extend(names.iter().map(|name| tag_of_layer(&config.keys.root(), name)));
        }
        names.extend(case.names(groups(response, CACHE_GROUP_INVALIDATION).ok()?));

        let collections = self.removed_collections(status, response);
        if !names.is_empty() || !collections.is_empty() {
            for (key, _) in &self.keys_with([]) {
                tags.extend(names.iter().map(|name| tag_of_host(key, name)));
                tags.extend(collections.iter().filter_map(|uri| collection_tag(key, uri.path())));
            }
        }
        Some(tags)
    }

    /// Returns the tags of the cached redirects and 404s that a successful write with a `Location` may have outdated. The resource is
    /// there now, and its own path may lead somewhere else than before.
    fn outdated_redirects(&self, status: StatusCode, response: &HeaderMap) -> Vec<Tag> {
        let Context { config, engine, .. } = &*self.context;
        let name = inertia_redirect(status, response).unwrap_or(LOCATION);
        if !response.contains_key(&name) || !has_succeeded(status, response) || !engine.has_windows() {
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

    /// Invalidates the cached responses for the URI and its rules on a backend that cannot expire them.
    ///
    /// Any client can cause this, so it happens once a second at most.
    async fn remove_after_a_second(&self) {
        let keys = self.keys_with([]);
        let Some((key, _)) = keys.first() else { return };
        let cancelled = || lock(&self.context.shared.cancelled_changes);
        // Each method can have its own rules.
        let write = possible_methods(&self.head).iter().fold(key.clone(), |key, method| key.variant(method.as_str()));
        if cancelled().insert(write.clone()) {
            sleep(Duration::from_secs(1)).await;
            cancelled().remove(&write);
            if matches!(self.context.config.semantics, ResponseSemantics::Http) {
                for (key, _) in &keys {
                    self.context.engine.invalidate_within_budget(key).await;
                }
            }
            self.purge_by_rules().await;
        }
    }

    /// Returns whether the response can be stored for later `GET` requests.
    pub(super) fn may_be_stored(&self) -> bool {
        self.head.method == Method::POST && self.context.config.cache.http.as_ref().is_some_and(|http| http.caches_post)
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

/// Returns whether a response reports that its write has happened. Precognition validates a form with a dry run of the write.
pub(super) fn has_succeeded(status: StatusCode, response: &HeaderMap) -> bool {
    let is_dry_run =
        response.get("precognition-success").is_some_and(|line| line.as_bytes().eq_ignore_ascii_case(b"true"));
    !is_dry_run && (status.is_success() || status.is_redirection() || inertia_redirect(status, response).is_some())
}

/// Returns the header with the target of a redirect that Inertia sends as a 409, so that its script follows it instead of the browser.
fn inertia_redirect(status: StatusCode, response: &HeaderMap) -> Option<HeaderName> {
    let mut names = ["x-inertia-redirect", "x-inertia-location"].into_iter();
    names.find(|name| status == StatusCode::CONFLICT && response.contains_key(*name)).map(HeaderName::from_static)
}

/// Returns whether a write with this status may have committed although it has failed. Timeout middleware answers with a 408.
pub(super) fn is_unknown_outcome(status: StatusCode) -> bool {
    status.is_server_error() || status == StatusCode::REQUEST_TIMEOUT
}

/// Returns whether a response confirms a change of other URIs. A handler that ignores the method sends its page, or a redirect.
fn is_done(status: StatusCode, response: &HeaderMap) -> bool {
    match status.as_u16() {
        200 => response.get(CONTENT_LENGTH).is_some_and(|length| length == "0"),
        status => matches!(status, 201 | 202 | 204 | 207),
    }
}
