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

use http::{HeaderMap, Method};
use tokio::{
    runtime::Handle as Runtime,
    time::{Instant, timeout},
};

use super::{call::purge_before_status, posted::store_posted, target::Target};
use crate::{
    group::Mode,
    middleware::{
        body::reply_body::ReplyBody,
        coalesce::respond::with_outcome,
        context::Context,
        inner::{InnerRequest, PendingReply, ReplyResult},
        outcome::{BypassReason, Outcome},
        request::{body_key::ResponseCheck, effect::Effect, nesting::mark_bypass},
        response::{body_check::accept_decodable, semantics::ResponseSemantics},
    },
    monitor::{ExecutionResult, MonitoredExecution, in_current_span},
    semantics::{freshness::ResponseTime, grpc::message::is_grpc, shareable::is_stream},
};

/// A call that continues in a task if its client leaves: its response decides whether it changed anything.
pub(crate) struct Change {
    target: Arc<Target>,
    /// `None` after the end, and while it is polled: a call that has panicked cannot continue.
    call: Option<PendingReply<'static>>,
    /// The inner service has received the request.
    is_sent: Arc<AtomicBool>,
    effect: Effect,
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
            && let Ok(runtime) = Runtime::try_current()
        {
            let context = &self.target.context;
            // Without a reservation, the call is dropped here.
            let Some(reservation) = context.abandoned_changes.take(context.config.limits.options.max_detached) else {
                return;
            };
            runtime.spawn(context.engine.unfinished.track_future(async move {
                let _reservation = reservation;
                let _ = timeout(MAX_ABANDONED, call).await;
            }));
        }
    }
}

/// Notices a call that is cancelled or panics after it was sent.
struct Unfinished {
    /// `None` once the call has ended.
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

/// Sends a request that may change its URI, and invalidates the cached responses before the client receives a 2xx or 3xx. After a
/// 5xx or an error they only expire. If an inner layer finds that the request is a read, they stay as they are.
///
/// With `is_rejection`, the body of the response can show that nothing has changed. Unless the `mode` is "on", the request and the
/// response stay as they are, and nothing is stored.
pub(crate) fn change(
    context: Arc<Context>,
    mode: Mode,
    mut request: Box<InnerRequest>,
    is_rejection: Option<ResponseCheck>,
    mut execution: MonitoredExecution,
) -> Change {
    let head = &mut request.head;
    mark_bypass(&mut head.extensions, context.position(), &execution);
    let is_on = mode == Mode::On;
    if is_on && is_rejection.is_some() {
        accept_decodable(&mut head.headers);
    }
    let is_call = head.method == Method::POST && is_grpc(&head.headers);
    let effect = Effect::note_write(&mut head.extensions);
    let target = Arc::new(Target { context, head: head.clone() });
    let is_sent = Arc::new(AtomicBool::new(false));
    let changed = Arc::clone(&target);
    let response = request.send_noting(Arc::clone(&is_sent));
    let unfinished =
        Unfinished { target: Some(Arc::clone(&target)), is_sent: Arc::clone(&is_sent), effect: effect.clone() };
    // Its client may leave.
    let call = Box::pin(in_current_span(async move {
        let mut unfinished = unfinished;
        let started = Instant::now();
        let response = response.await;
        execution.set(ExecutionResult::of_bypass(&response));
        if unfinished.effect.is_read() {
            return Ok(response?.map(ReplyBody::untouched));
        }

        // A gRPC call changes no page.
        let is_grpc_layer = matches!(changed.context.config.semantics, ResponseSemantics::Grpc(_));
        let response = match response {
            Ok(response) => response,
            Err(error) => {
                if unfinished.is_sent.load(Ordering::Relaxed) && (is_grpc_layer || !is_call) {
                    Box::pin(changed.doubt(&HeaderMap::new(), None)).await;
                }
                unfinished.target = None;
                return Err(error);
            }
        };
        let time = ResponseTime { received_at: SystemTime::now(), delay: started.elapsed() };
        let status = response.status();
        let may_have_changed =
            (status.is_success() || status.is_redirection()) && !(is_call && is_grpc(response.headers()));
        let response = match is_rejection {
            _ if is_grpc_layer => {
                Box::pin(purge_before_status(Arc::clone(&changed), response)).await.map(ReplyBody::untouched)
            }
            Some(is_rejection) if may_have_changed && !is_stream(response.headers()) => {
                Box::pin(changed.invalidate_unless(is_rejection, response)).await
            }
            _ => {
                if may_have_changed {
                    changed.invalidate(status, response.headers(), response.extensions().get()).await;
                } else if status.is_server_error() && !is_call {
                    Box::pin(changed.doubt(response.headers(), response.extensions().get())).await;
                }
                // An inner layer has decided about the response by its own settings.
                let is_decided = response.extensions().get::<Outcome>().is_some();
                match changed.equivalent_get(status, response.headers()) {
                    Some(get) if is_on && !is_decided => {
                        Box::pin(store_posted(&changed.context, get, response, time, execution.target())).await
                    }
                    _ => response.map(ReplyBody::untouched),
                }
            }
        };
        unfinished.target = None;
        let outcome = Outcome::Bypassed(BypassReason::Method);
        let cache_status = changed.context.config.cache_status.as_ref().filter(|_| is_on);
        Ok(with_outcome(response, outcome, Duration::ZERO, cache_status))
    }));
    Change { target, call: Some(call), is_sent, effect }
}

#[cfg(test)]
mod tests;
