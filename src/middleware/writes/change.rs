//! Sends a request that may change something, and invalidates after its response, even if its client has left.

use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context as TaskContext, Poll},
    time::{Duration, SystemTime},
};

use http::{HeaderMap, Method, Response, response};
use http_body::Body;
use http_body_util::BodyExt;
use tokio::{
    runtime::Handle as Runtime,
    time::{Instant, timeout},
};
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::{
    call::purge_before_status,
    ending::{End, ReadAhead},
    posted::store_posted,
    target::{Target, has_succeeded, is_unknown_outcome},
};
use crate::{
    engine::{Mode, filling_cache},
    middleware::{
        body::{
            frames::AnyBody,
            recorder::Recorded,
            reply_body::{Reply, ReplyBody},
            upload::Uploads,
        },
        coalesce::respond::with_outcome,
        context::Context,
        diagnostics::{Obstacle, Purpose},
        inner::{InnerRequest, PendingReply, ReplyResult},
        outcome::{BypassReason, Outcome},
        request::{body_key::ResponseCheck, effect::Effect, nesting::mark_bypass},
        response::{
            body_check::{accept_decodable, decode},
            caching::declared_length,
        },
    },
    monitor::{ExecutionResult, MonitoredExecution, SLOW_DETACHED_WRITE, in_current_span},
    semantics::{freshness::ResponseTime, grpc::message::is_grpc, shareable::is_stream},
};

/// A call that continues in a task if its client leaves: its response decides whether it changed anything.
struct Change {
    target: Arc<Target>,
    /// `None` after the end, and while it is polled: a call that has panicked cannot continue.
    call: Option<PendingReply<'static>>,
    /// The inner service has received the request.
    is_sent: Arc<AtomicBool>,
    effect: Effect,
    /// Set for a gRPC call, which must not continue with a part of its messages.
    uploads: Option<Uploads>,
    _attached: TaskTrackerToken,
}

impl Future for Change {
    type Output = ReplyResult;

    fn poll(mut self: Pin<&mut Self>, cx: &mut TaskContext<'_>) -> Poll<ReplyResult> {
        let mut call = self.call.take().expect("a future is not polled after its end");
        let output = call.as_mut().poll(cx);
        if output.is_pending() {
            self.call = Some(call);
        }
        output
    }
}

impl Drop for Change {
    fn drop(&mut self) {
        if let Some(call) = self.call.take()
            && self.is_sent.load(Ordering::Relaxed)
            && !self.effect.is_read()
            && self.uploads.as_ref().is_none_or(Uploads::are_complete)
            && let Ok(runtime) = Runtime::try_current()
        {
            let context = &self.target.context;
            // Without a reservation, the call is dropped here.
            let Some(reservation) = context.shared.abandoned_changes.take(context.config.limits.options.max_detached)
            else {
                return;
            };

            // Outer middleware drops this future within its task-local scope, so the hooks can still read the values.
            let mut call = self.effect.in_scopes(call);
            let target = Arc::clone(&self.target);
            // The write can commit although the process exits, so `drain` must report its invalidation as missing.
            let on_its_way = context.engine.process_state().ledger.log.on_their_way(1);
            runtime.spawn(context.engine.unfinished.track_future(async move {
                let _guards = (reservation, on_its_way);
                if timeout(SLOW_DETACHED_WRITE, &mut call).await.is_err() {
                    target.context.diagnostics().on_obstacle(&target.head, Obstacle::SlowDetachedWrite);
                    let _ = timeout(MAX_ABANDONED - SLOW_DETACHED_WRITE, call).await;
                }
            }));
        }
    }
}

/// Notices a call that is cancelled or panics after it was sent.
struct Unfinished {
    /// `None` once the call has ended, or if it cannot change the responses of this layer.
    target: Option<Arc<Target>>,
    is_sent: Arc<AtomicBool>,
    effect: Effect,
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        if let Some(target) =
            self.target.as_ref().filter(|_| self.is_sent.load(Ordering::Relaxed) && !self.effect.is_read())
        {
            target.doubt_later();
        }
    }
}

/// The maximum time for which a call continues without its client.
const MAX_ABANDONED: Duration = Duration::from_secs(60);

/// How long the head of a response waits for a body of unknown length. A compressed or proxied one needs a moment, and a stream must not
/// be held up.
const BRIEF_WAIT: Duration = Duration::from_millis(5);

/// The same for a body that is hardly ever a stream, because it has a length or is meant for the cache.
const LONG_WAIT: Duration = Duration::from_millis(100);

/// Sends a request that may change its URI, and invalidates the cached responses before the client learns of its success. After a
/// 5xx, a 408 or an error they only expire. If an inner layer finds that the request is a read, they stay as they are.
///
/// With `is_rejection`, the body of the response can show that nothing has changed. Unless the `mode` is "on", the request and the
/// response stay as they are, and nothing is stored.
pub(crate) fn change(
    context: Arc<Context>,
    mode: Mode,
    mut request: Box<InnerRequest>,
    is_rejection: Option<ResponseCheck>,
    mut execution: MonitoredExecution,
) -> impl Future<Output = ReplyResult> {
    let head = &mut request.head;
    mark_bypass(&mut head.extensions, context.position(), &execution);
    let is_on = mode == Mode::On;
    if is_on && is_rejection.is_some() {
        accept_decodable(&mut head.headers);
    }
    let is_call = head.method == Method::POST && is_grpc(&head.headers);
    context.diagnostics().on_call(head, Purpose::Write);
    let effect = Effect::note_write(&mut head.extensions, context.config.scope.clone());
    let uploads = is_call.then(|| Uploads::attach(&mut head.extensions));
    let target = Arc::new(Target::new(context, head.clone()));
    let is_sent = Arc::new(AtomicBool::new(false));
    let changed = Arc::clone(&target);
    let response = request.send_noting(Arc::clone(&is_sent));
    // A gRPC call changes no page.
    let is_grpc_layer = target.context.config.is_grpc();
    let is_relevant = is_grpc_layer || !is_call;
    let unfinished = Unfinished {
        target: is_relevant.then(|| Arc::clone(&target)),
        is_sent: Arc::clone(&is_sent),
        effect: effect.clone(),
    };
    // Its client may leave.
    let mut call: PendingReply<'static> = Box::pin(in_current_span(async move {
        let mut unfinished = unfinished;
        let started = Instant::now();
        let response = response.await;
        execution.set(ExecutionResult::of_bypass(&response));
        if unfinished.effect.is_read() {
            return Ok(response?.map(ReplyBody::untouched));
        }

        let response = match response {
            Ok(response) => response,
            Err(error) => {
                if unfinished.is_sent.load(Ordering::Relaxed) && is_relevant {
                    Box::pin(changed.doubt(&HeaderMap::new(), None)).await;
                }
                unfinished.target = None;
                return Err(error);
            }
        };
        let time = ResponseTime { received_at: SystemTime::now(), delay: started.elapsed() };
        let status = response.status();
        let may_have_changed = has_succeeded(status, response.headers()) && !(is_call && is_grpc(response.headers()));
        let response = if is_grpc_layer {
            Box::pin(purge_before_status(Arc::clone(&changed), response)).await.map(ReplyBody::untouched)
        } else if !may_have_changed {
            if is_unknown_outcome(status) && !is_call {
                Box::pin(changed.doubt(response.headers(), response.extensions().get())).await;
            }
            response.map(ReplyBody::untouched)
        } else if let Some(is_rejection) = is_rejection.filter(|_| !is_stream(response.headers())) {
            Box::pin(invalidate_unless(&changed, is_rejection, response)).await
        } else {
            // An inner layer has decided about the response by its own settings.
            let is_decided = response.extensions().get::<Outcome>().is_some();
            let get = changed.equivalent_get(status, response.headers()).filter(|_| is_on && !is_decided);
            let (response, is_complete) = Box::pin(invalidate(&changed, response, get.is_some())).await;
            // The end of a streamed body invalidates its own URI again.
            match get.filter(|_| is_complete) {
                Some(get) => Box::pin(store_posted(&changed.context, get, response, time, execution.target())).await,
                None => response.map(ReplyBody::untouched),
            }
        };
        unfinished.target = None;
        let outcome = Outcome::Bypassed(BypassReason::Method);
        let cache_status = changed.context.config.cache_status.as_ref().filter(|_| is_on);
        Ok(with_outcome(response, outcome, Duration::ZERO, cache_status))
    }));
    if is_on && target.may_be_stored() {
        call = Box::pin(filling_cache(call));
    }

    let _attached = target.context.engine.attach_write();
    let change = Change { _attached, target: Arc::clone(&target), call: Some(call), is_sent, effect, uploads };
    async move {
        let result = change.await;
        // Outside the `Change`, because nothing has to continue if the client leaves now.
        target.wait_for_near_caches().await;
        result
    }
}

/// Reads the body of a response, and invalidates the cached responses unless it is a rejection.
async fn invalidate_unless(target: &Arc<Target>, is_rejection: ResponseCheck, response: Response<AnyBody>) -> Reply {
    let (head, body) = response.into_parts();
    let (body, recorded) = target.context.record_whole(body, declared_length(&head).ok().flatten()).await;

    let Recorded::Complete((data, _)) = recorded else {
        let (response, _) = invalidate(target, Response::from_parts(head, body.boxed_unsync()), false).await;
        return response.map(ReplyBody::untouched);
    };
    let max_body = target.context.config.limits.max_body;
    if !decode(&head.headers, &data, max_body).is_some_and(|data| is_rejection(&head, &data)) {
        target.invalidate(&head).await;
    }
    Response::from_parts(head, body)
}

/// Invalidates after a successful response, and returns whether its body was complete by then. If not, its end invalidates again.
async fn invalidate(
    target: &Arc<Target>,
    response: Response<AnyBody>,
    is_for_cache: bool,
) -> (Response<AnyBody>, bool) {
    let (head, body) = response.into_parts();
    if body.is_end_stream() {
        target.invalidate(&head).await;
        return (Response::from_parts(head, body), true);
    }

    let mut body = ReadAhead::new(body, declared_length(&head).ok().flatten());
    let is_complete =
        body.completes_within(if is_for_cache || body.has_length() { LONG_WAIT } else { BRIEF_WAIT }).await;
    let body = if is_complete {
        body.boxed_unsync()
    } else {
        let changed = Arc::clone(target);
        let head = head.clone();
        body.ending_with(&target.context, |end| invalidate_again(changed, head, end))
    };
    target.invalidate(&head).await;
    (Response::from_parts(head, body), is_complete)
}

async fn invalidate_again(target: Arc<Target>, response: response::Parts, end: End) {
    target.invalidate(&response).await;
    match end {
        End::Complete { .. } => target.wait_for_near_caches().await,
        // The handler may go on without its body, and commit later.
        End::Broken | End::Abandoned => target.doubt(&response.headers, response.extensions.get()).await,
    }
}

#[cfg(test)]
mod tests;
