//! Calls over gRPC.

use std::time::Duration;

use bytes::Bytes;
use http::{Request, request::Parts};
use http_body::Body;
use tokio::time::Instant;

use super::route::Route;
use crate::{
    middleware::{
        body::request_body::{BodyProgress, PartialBody, RequestBody},
        coalesce::context::Context,
        config::Config,
        outcome::BypassReason,
        request::{conditions::RequestConditions, grpc_key::CallKeys},
        response::semantics::ResponseSemantics,
    },
    semantics::grpc::{message::is_single_message, response::ShareableCodes},
};

/// The maximum time between the message and the end of a call. In a stream further messages follow, and must not wait for
/// long.
const MAX_END_DELAY: Duration = Duration::from_millis(100);

/// The maximum time between the headers and the message. Busy clients send them separately. In a stream the client may wait
/// for the first message of the server.
const MAX_START_DELAY: Duration = Duration::from_millis(500);

/// Returns the reason why a call bypasses, if its message is not needed to decide that. Otherwise the head is ready for [`route`].
pub(crate) fn bypass_reason(context: &Context, calls: &CallKeys, head: &mut Parts) -> Option<BypassReason> {
    let Context { config, causes, .. } = context;
    let cookies = config.identity.remove_ambiguous_cookies(&mut head.headers);
    let has_partition = config.identity.partition(head).is_some();
    let reason = calls.bypass_reason(&config.keys, head, &config.identity, has_partition)?;

    cookies.restore(&mut head.headers);
    causes.inspect_call(config, calls, head, reason);
    Some(reason)
}

/// Reads the message of a call, and decides where it goes.
pub(crate) async fn route<B: Body<Data = Bytes>>(
    config: &Config,
    calls: &CallKeys,
    deadline: Option<Instant>,
    request: Request<B>,
) -> Route<RequestBody<B>> {
    let (mut head, body) = request.into_parts();
    let frame_timeout = |progress: &BodyProgress| match progress.message_length() {
        Some(message) if message > calls.max_message as u64 || progress.length() > message => None,
        Some(message) if progress.length() == message => Some(MAX_END_DELAY),
        None if progress.length() == 0 => Some(MAX_START_DELAY),
        _ => Some(config.limits.body_timeout),
    };
    let mut body = PartialBody::read(body, frame_timeout).await;
    let message =
        body.content().filter(|message| is_single_message(message) && message.len() <= calls.max_message).cloned();
    let partition = config.identity.partition(&head);
    let codes = match config.semantics {
        ResponseSemantics::Grpc(codes) => codes,
        ResponseSemantics::Http => ShareableCodes::default(),
    };
    let key = match message {
        Some(message) => calls.of(&config.keys, codes, &head, &message).ok_or(BypassReason::NoKey),
        None => Err(BypassReason::Content),
    };
    match key {
        Ok(key) => {
            // The deadline of one client must not end the call of others.
            let mut conditions = RequestConditions::take_timeout(&mut head, deadline);
            conditions.has_credentials = config.identity.has_credentials(&head.headers);
            let key = partition.map_or(key.clone(), |partition| key.variant(partition));
            Route::Coalesce(Request::from_parts(head, body.into()), key, conditions)
        }
        Err(reason) => Route::Bypass(Request::from_parts(head, body.into()), reason),
    }
}
