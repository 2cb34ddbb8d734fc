//! The response to a `POST`, for later `GET` requests (RFC 9110 §9.3.3).

use http::{Method, Response, request};
use tokio::sync::oneshot;

use crate::{
    engine::{Call, CallKind, Options, Work, WorkResult},
    key::Key,
    middleware::{
        body::{
            frames::AnyBody,
            reply_body::{Reply, ReplyBody},
        },
        coalesce::{
            sharing::{Decision, Occasion, Sharing},
            storing::{Draft, Storing},
        },
        context::Context,
        diagnostics::Observation,
        response::stored::StoredResponse,
    },
    monitor::Target,
    semantics::freshness::ResponseTime,
};

/// Stores a response as if it had answered the request `get`, and returns it when its body is recorded.
pub(super) async fn store_posted(
    context: &Context,
    (base, get): (Key, request::Parts),
    response: Response<AnyBody>,
    time: ResponseTime,
    target: Target,
) -> Reply {
    let (mut head, body) = response.into_parts();
    let config = &context.config;
    let key = context.variant_of(&base, &get.headers);
    let sharing = Sharing {
        config,
        jitter: config.cache.ttl_jitter,
        key: &key,
        method: Method::GET,
        headers: &get.headers,
        head: Some(&get),
        part: None,
        has_credentials: config.identity.has_credentials(&get.headers),
    };
    sharing.repair(&mut head, time);
    let Decision { cacheability, shared: Ok(shared), .. } = sharing.decide(&mut head, time, Occasion::Posted) else {
        return Response::from_parts(head, ReplyBody::untouched(body));
    };
    let length = shared.length;
    let draft = Draft { stored: shared.into_stored(config, &head), cacheability, replaces_cached: false };

    // The flight begins before the body is read, so that an invalidation in this time prevents that it is stored.
    let (sender, result) = oneshot::channel();
    let work: Work<StoredResponse> = Box::new(|_| Box::pin(async { result.await.unwrap_or(WorkResult::Declined) }));
    let options = Options { wait_timeout: Some(context.engine.budget()), ..config.limits.options };
    let call = Call::new(CallKind::Strict, options);
    let recording = async {
        let (body, recorded) = context.record_whole(body, length).await;
        let verdict = sharing.verdict(&head, &recorded);
        let storing = Storing { context, key: &key, refreshes: false, target, seen: Observation::default() };
        let result = storing.result(draft, recorded, verdict);
        // A failure must not count against `GET` requests. An error means that one of them leads.
        let _ = sender.send(if matches!(result, WorkResult::Value { .. }) { result } else { WorkResult::Declined });
        body
    };
    let (_, body) = tokio::join!(context.engine.coalesce(key.clone(), work, &call), recording);
    Response::from_parts(head, body)
}
