//! Decides whether a request is coalesced, bypasses or is a write, and makes its key.

use std::time::Duration;

use bytes::Bytes;
use http::{Method, request::Parts};
use http_body::Body;
use tokio::time::Instant;

use super::{
    body::request_body::{BodyProgress, PartialBody, RequestBody},
    config::Config,
    context::Context,
    diagnostics::Obstacle,
    outcome::BypassReason,
    request::{
        body_key::{BodyKey, NoKey, ResponseCheck},
        classify::{
            Content, content_reason, is_only_if_cached, is_unsafe, lines_with_reason, may_outlast_a_read, scan,
            scan_headers,
        },
        conditions::RequestConditions,
        effect::Effect,
        grpc_key::CallKeys,
        header_kind::is_identity,
        methods::{has_method_field, possible_methods},
        probe::is_probe,
        public::Removed,
        sent_headers::SentHeaders,
        target::original,
    },
    response::semantics::ResponseSemantics,
};
use crate::{
    key::Key,
    semantics::{
        grpc::{
            message::{is_grpc, is_single_message, uncompressed},
            response::ShareableCodes,
        },
        normalize::normalize,
    },
};

/// The way of a request through the layer.
pub(crate) enum Route {
    /// To the inner service.
    Bypass(BypassReason),
    /// To the inner service, with a permit.
    LimitedBypass(BypassReason),
    /// To the inner service, and its response invalidates, unless the check finds that it is a rejection.
    Write(Option<ResponseCheck>),
    /// With others for the same key.
    Coalesce(Key, RequestConditions),
    /// The client accepts only a cached response, and there is none.
    NotCached,
}

impl Route {
    pub(crate) fn is_read(&self) -> bool {
        !matches!(self, Self::Write(_) | Self::Bypass(BypassReason::Method | BypassReason::Content))
    }
}

/// Decides where an HTTP request goes whose content is not part of its key. If it is coalesced, its head is then as a leader sends it.
pub(crate) fn by_head(config: &Config, head: &mut Parts, is_body_empty: bool) -> Route {
    if config.invalidation.is_enabled && is_unsafe(&head.method) {
        return Route::Write(None);
    }
    if matches!(head.method, Method::GET | Method::HEAD) && !config.keys.is_outgoing && is_probe(head) {
        return Route::Bypass(BypassReason::Probe);
    }
    let cookies = config.identity.remove_ambiguous_cookies(head);
    let partition = config.identity.partition(head);
    let key = scan(head, is_body_empty, &config.identity, partition.is_some()).and_then(|scan| {
        let (key, kept) = config.keys.of(head, &config.identity, scan)?;
        Ok((complete_key(config, head, key, partition)?, kept, scan.has_conditions, scan.has_cache_control))
    });
    if key.is_err() {
        cookies.restore(head);
    }
    match key {
        Ok((key, kept, has_conditions, has_cache_control)) => {
            if let Some(kept) = kept {
                Removed::take_from(head, kept);
            }
            let only_if_cached = has_cache_control && is_only_if_cached(&head.headers);
            let mut conditions = RequestConditions::take(head, has_conditions, only_if_cached);
            conditions.has_credentials = config.identity.has_credentials(&head.headers);
            if config.cache.http.as_ref().is_some_and(|http| http.normalizes) {
                for (name, sent) in normalize(&mut head.headers, is_identity) {
                    SentHeaders::note(head, name, sent);
                }
            }
            Route::Coalesce(key, conditions)
        }
        Err(_) if head.method.is_safe() && is_only_if_cached(&head.headers) => Route::NotCached,
        Err(reason) if is_body_empty => bypass_read(config, head, reason, Content::Forbidden),
        Err(reason) => Route::Bypass(reason),
    }
}

/// Adds the tags of the rules and the partition to a key, unless the extensions of its request may hide a user.
///
/// This is the last check, so that the log does not warn of an extension in a request that would bypass anyway.
fn complete_key(config: &Config, head: &Parts, key: Key, partition: Option<Vec<u8>>) -> Result<Key, BypassReason> {
    let identity = &config.identity;
    let is_covered = |name: &str| partition.is_some() && identity.partitions_by(name);
    if identity.checks_extensions() && config.cache.extensions.has_unknown_besides(&head.extensions, is_covered) {
        return Err(BypassReason::Extension);
    }
    let key = config.tag_key(head, key);
    Ok(match partition {
        Some(partition) => key.variant(partition),
        None => key,
    })
}

/// Returns the route of a request that bypasses, and whose content is empty or was read.
fn bypass_read(config: &Config, head: &Parts, reason: BypassReason, content: Content) -> Route {
    let needs_permit = config.limits_bypass(reason)
        && reason != BypassReason::Method
        && !may_outlast_a_read(head, &config.identity, content);
    if needs_permit { Route::LimitedBypass(reason) } else { Route::Bypass(reason) }
}

/// Decides where a request goes whose content has no key.
pub(crate) fn without_content(context: &Context, body_key: &BodyKey, head: &mut Parts, is_body_empty: bool) -> Route {
    let config = &context.config;
    if is_read_by_head(config, body_key, head) {
        return by_read_content(context, body_key, head, None);
    }
    // A `QUERY` only reads, but has no key here.
    if head.method.as_str() == "QUERY" && is_only_if_cached(&head.headers) {
        return Route::NotCached;
    }
    match by_head(config, head, is_body_empty) {
        Route::Write(_)
            if head.method == Method::POST && !is_grpc(&head.headers) && possible_methods(head).len() == 1 =>
        {
            Route::Write(body_key.rejection_check())
        }
        route => route,
    }
}

/// Returns whether a request is a `POST` that only reads, whatever its content is.
fn is_read_by_head(config: &Config, body_key: &BodyKey, head: &Parts) -> bool {
    body_key.accepts_any_content()
        && head.method == Method::POST
        && !is_grpc(&head.headers)
        && !has_override(config, head)
        && possible_methods(head).len() == 1
}

fn has_override(config: &Config, head: &Parts) -> bool {
    lines_with_reason(head, &config.identity).any(|(.., reason)| reason == BypassReason::Override)
}

/// Reads the content of a request, and decides where it goes.
pub(crate) async fn by_content<B: Body<Data = Bytes>>(
    context: &Context,
    body_key: &BodyKey,
    head: &mut Parts,
    body: B,
) -> (Route, RequestBody<B>) {
    // Before the upload, because an outer layer would invalidate if the client left during it.
    if Effect::is_awaited(&head.extensions) && is_read_by_head(&context.config, body_key, head) {
        Effect::note_read(&mut head.extensions);
    }

    let limit = body_key.limit();
    let frame_timeout =
        |progress: &BodyProgress| (progress.length() <= limit as u64).then_some(context.config.limits.body_timeout);
    let mut body = PartialBody::read(body, frame_timeout).await;
    let content = body.content().filter(|content| content.len() <= limit);
    (by_read_content(context, body_key, head, content), body.into())
}

/// `content` is `None` if it is too long, too slow, or has trailers.
fn by_read_content(context: &Context, body_key: &BodyKey, head: &mut Parts, content: Option<&Bytes>) -> Route {
    let config = &context.config;
    let cookies = config.identity.remove_ambiguous_cookies(head);
    let partition = config.identity.partition(head);
    let scan = scan_headers((&head.headers, original(head)), &config.identity, partition.is_some(), Content::Read);
    let only_if_cached = is_only_if_cached(&head.headers);
    let key = match content {
        // With an overridden method the request may change something. The scan ends at the first header that makes it bypass.
        _ if scan.is_err() && has_override(config, head) => Err(NoKey::Write),
        _ if head.uri.query().is_some() && possible_methods(head).len() > 1 => Err(NoKey::Write),
        Some(content) if head.method == Method::POST && has_method_field(content) => Err(NoKey::Write),
        Some(content) => body_key.of(head, content),
        None if is_read_by_head(config, body_key, head) => Err(NoKey::Read),
        None => Err(NoKey::Unknown),
    };
    if matches!(key, Err(NoKey::Write | NoKey::Unknown)) {
        // A read in the same batch must not hide this request, even if this layer invalidates nothing itself.
        Effect::note_write(&mut head.extensions, config.scope.clone());
    } else {
        Effect::note_read(&mut head.extensions);
    }
    let key = match key {
        Ok(key) => key,
        Err(no_key) => {
            let reason = match scan {
                Ok(scan) => scan.reason().unwrap_or(BypassReason::Content),
                Err(reason) => reason,
            };
            let may_write = match no_key {
                NoKey::Write | NoKey::Unknown => is_unsafe(&head.method),
                NoKey::Read => false,
                NoKey::NoMatch => {
                    context.diagnostics().on_obstacle(head, Obstacle::NoPointer(body_key));
                    false
                }
            };
            let is_rejection = body_key.rejection_check().filter(|_| matches!(no_key, NoKey::Unknown));
            cookies.restore(head);
            return match may_write {
                true if config.invalidation.is_enabled => Route::Write(is_rejection),
                false if only_if_cached => Route::NotCached,
                false if content.is_some() => bypass_read(config, head, reason, Content::Read),
                _ => Route::Bypass(reason),
            };
        }
    };
    let method = std::mem::replace(&mut head.method, Method::GET);
    let target = scan.and_then(|scan| match content_reason(&head.headers) {
        None => {
            let (key, kept) = config.keys.of(head, &config.identity, scan)?;
            Ok((complete_key(config, head, key, partition)?, kept))
        }
        Some(reason) => Err(reason),
    });
    head.method = method;
    if target.is_err() {
        cookies.restore(head);
    }
    match target {
        Ok((target, kept)) => {
            if let Some(mut kept) = kept {
                body_key.keep_headers(&head.headers, &mut kept);
                Removed::take_from(head, kept);
            }
            let mut conditions = RequestConditions::only_if_cached(only_if_cached);
            conditions.has_credentials = config.identity.has_credentials(&head.headers);
            Route::Coalesce(target.variant(key.canonical()), conditions)
        }
        Err(_) if only_if_cached => Route::NotCached,
        Err(reason) => bypass_read(config, head, reason, Content::Read),
    }
}

/// The maximum time between the message and the end of a call. In a stream further messages follow, and must not wait for
/// long.
const MAX_END_DELAY: Duration = Duration::from_millis(100);

/// The maximum time between the headers and the message. Busy clients send them separately. In a stream the client may wait
/// for the first message of the server.
const MAX_START_DELAY: Duration = Duration::from_millis(500);

/// Returns whether a gRPC call is a write. A method that the layer coalesces is a read, even if a prefix covers it.
pub(crate) fn is_grpc_write(config: &Config, calls: &CallKeys, head: &Parts) -> bool {
    let has_rule = || config.family.rules().is_some_and(|rules| rules.matching(head).next().is_some());
    !calls.lists(head) && (has_rule() || config.is_listed_write(head))
}

/// Returns whether a request calls a gRPC method that the layer lists as a read, or knows as a write.
pub(crate) fn is_named_call(config: &Config, calls: &CallKeys, head: &Parts) -> bool {
    head.method == Method::POST && is_grpc(&head.headers) && (calls.lists(head) || is_grpc_write(config, calls, head))
}

/// Returns the reason why a call bypasses, if its message is not needed to decide that. Otherwise the head is ready for [`grpc_call`].
pub(crate) fn grpc_bypass_reason(context: &Context, calls: &CallKeys, head: &mut Parts) -> Option<BypassReason> {
    let config = &context.config;
    let cookies = config.identity.remove_ambiguous_cookies(head);
    let has_partition = config.identity.partition(head).is_some();
    let reason = calls.bypass_reason(&config.keys, head, &config.identity, has_partition)?;

    cookies.restore(head);
    context.diagnostics().on_obstacle(head, Obstacle::Call(calls, reason));
    Some(reason)
}

/// Returns whether a call that bypasses for this reason needs a permit if it has a single message.
pub(crate) fn is_limited_call(config: &Config, reason: BypassReason) -> bool {
    config.limits_bypass(reason) && !matches!(reason, BypassReason::Method | BypassReason::Content)
}

/// Reads the message of a call, and decides where it goes. `bypass` is the reason from its head, if there is one.
pub(crate) async fn grpc_call<B: Body<Data = Bytes>>(
    context: &Context,
    calls: &CallKeys,
    bypass: Option<BypassReason>,
    deadline: Option<Instant>,
    head: &mut Parts,
    body: B,
) -> (Route, RequestBody<B>) {
    let config = &context.config;
    let frame_timeout = |progress: &BodyProgress| match progress.message_length() {
        Some(message) if message > calls.max_message as u64 || progress.length() > message => None,
        Some(message) if progress.length() == message => Some(MAX_END_DELAY),
        None if progress.length() == 0 => Some(MAX_START_DELAY),
        _ => Some(config.limits.body_timeout),
    };
    let mut body = PartialBody::read(body, frame_timeout).await;
    let message = body.content().filter(|message| is_single_message(message) && message.len() <= calls.max_message);
    let route = match (bypass, message) {
        (None, _) => by_message(context, calls, deadline, head, message),
        (Some(reason), Some(_)) => bypass_read(config, head, reason, Content::Read),
        (Some(reason), None) => Route::Bypass(reason),
    };
    (route, body.into())
}

/// `message` is `None` unless the body is a single message within the limit.
fn by_message(
    context: &Context,
    calls: &CallKeys,
    deadline: Option<Instant>,
    head: &mut Parts,
    message: Option<&Bytes>,
) -> Route {
    let config = &context.config;
    let partition = config.identity.partition(head);
    let codes = match config.semantics {
        ResponseSemantics::Grpc(codes) => codes,
        ResponseSemantics::Http => ShareableCodes::default(),
    };
    let key = match message {
        Some(message) => calls
            .of(&config.keys, (&config.identity, partition.is_some()), codes, head, message)
            .and_then(|key| complete_key(config, head, key, partition)),
        None => Err(BypassReason::Content),
    };
    match key {
        Ok(key) => {
            if message.is_some_and(|message| uncompressed(message).is_none())
                && let Some((method, _)) = calls.message_key(head)
            {
                context.diagnostics().on_obstacle(head, Obstacle::Compressed(method));
            }
            // The deadline of one client must not end the call of others.
            let mut conditions = RequestConditions::take_timeout(head, deadline);
            conditions.has_credentials = config.identity.has_credentials(&head.headers);
            Route::Coalesce(key, conditions)
        }
        Err(reason) if message.is_some() => bypass_read(config, head, reason, Content::Read),
        Err(reason) => Route::Bypass(reason),
    }
}
