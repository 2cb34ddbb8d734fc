//! The response to a `POST`, for later `GET` requests (RFC 9110 §9.3.3).

use bytes::Bytes;
use http::{Method, Response, request};
use tokio::sync::oneshot;

use crate::{
    group::{Call, CallKind, Options, Work, WorkResult},
    key::Key,
    middleware::{
        body::{recorder::InnerBody, response_body::ResponseBody},
        coalesce::sharing::Leader,
        context::Context,
        response::{
            caching::{Cacheability, declared_length},
            stored::StoredResponse,
        },
    },
    monitor::Target,
    semantics::{
        cache_control::ResponseDirectives,
        freshness::{ResponseTime, explicit_lifetime},
    },
};

/// Stores a response as if it had answered the request `get`, and returns it when its body is recorded.
pub(crate) async fn store_posted<R>(
    context: &Context,
    (base, get): (Key, request::Parts),
    response: Response<R>,
    time: ResponseTime,
    target: Target,
) -> Response<ResponseBody<R>>
where
    R: InnerBody,
{
    let ((mut head, body), config) = (response.into_parts(), &context.config);
    let key = context.variant_of(&base, &get.headers);
    let targets = config.cache.targeted_headers();
    let leader = Leader {
        context,
        key: &key,
        method: Method::GET,
        headers: &get.headers,
        head: Some(get.clone()),
        part: None,
        has_credentials: config.identity.has_credentials(&get.headers),
        refreshes: false,
        target,
    };
    leader.repair(&mut head, time);
    // "Responses to POST requests are only cacheable when they include explicit freshness information".
    let lifetime = explicit_lifetime(&head, &ResponseDirectives::of(&head.headers, targets), time.received_at);
    let (Some(_), Cacheability::Cacheable(freshness), Ok(length), Ok(tags)) =
        (lifetime, leader.cacheability(&head, time), declared_length(&head), leader.tags(&head, &[]))
    else {
        return Response::from_parts(head, ResponseBody::untouched(body));
    };
    let stored =
        StoredResponse::new(&head, freshness.clone(), targets, leader.selection(&head, None), Bytes::new(), None);

    // The flight begins before the body is read, so that an invalidation in this time prevents that it is stored.
    let (sender, result) = oneshot::channel();
    let work: Work<StoredResponse> = Box::new(|_| Box::pin(async { result.await.unwrap_or(WorkResult::Declined) }));
    let options = Options { wait_timeout: Some(context.engine.budget()), ..config.limits.options };
    let call = Call::new(CallKind::Strict, options);
    let recording = async {
        let (body, recorded) = context.record_whole(body, length).await;
        let verdict = leader.verdict(&head, &recorded);
        let result = leader.result_for_body(
            recorded,
            verdict,
            stored.with_tags(tags),
            Cacheability::Cacheable(freshness),
            false,
        );
        // A failure must not count against `GET` requests. An error means that one of them leads.
        let _ = sender.send(if matches!(result, WorkResult::Value { .. }) { result } else { WorkResult::Declined });
        body
    };
    let (_, body) = tokio::join!(context.engine.coalesce(key.clone(), work, &call), recording);
    Response::from_parts(head, body)
}
