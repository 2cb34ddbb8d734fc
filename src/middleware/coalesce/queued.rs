//! The ways in which a request can leave a flight that waits for a permit.

use std::{
    future::pending,
    pin::Pin,
    sync::{Arc, atomic::Ordering},
    task::{self, Poll},
    time::Duration,
};

use pin_project::pin_project;
use tokio::time::sleep;

use super::{
    delegate::Handover,
    lookup::{CacheLookup, find},
    respond::stored_to_response,
    scout::until_passed_on,
    submission::{Submission, SubmittedRequest},
};
use crate::{
    backend::Use,
    key::Key,
    middleware::{body::reply_body::Reply, context::Context},
};

/// The time that a request spends in the queue first. The newest and the most wanted work starts by then, which keeps hot pages fresh.
const PATIENCE: Duration = Duration::from_millis(200);

/// Why a request no longer waits for its flight.
pub(super) enum Exit {
    /// A standing queue may never serve it, so a copy within `stale_if_error` is the better answer.
    Copy(Box<Reply>),
    /// An inner layer decides about it, and may have a hit.
    InnerLayer(Handover),
}

/// May never complete.
pub(super) type PendingExit<'a> = Pin<Box<dyn Future<Output = Exit> + Send + 'a>>;

/// Returns the first exit that opens for a request, or `None` if its layer has none. `base` is the key of its URI.
pub(super) fn exit<'a>(context: &'a Arc<Context>, base: &Key, submission: &Submission) -> Option<PendingExit<'a>> {
    let copy = copy_instead_of_queue(context, base, submission);
    match (copy, inner_layer_instead_of_queue(context, base, &submission.request)) {
        (Some(copy), Some(inner_layer)) => Some(Box::pin(async move {
            tokio::select! {
                biased;
                exit = copy => exit,
                exit = inner_layer => exit,
            }
        })),
        (copy, inner_layer) => copy.or(inner_layer),
    }
}

/// Returns `None` if the layer has no queue or no such copies.
fn copy_instead_of_queue<'a>(
    context: &'a Arc<Context>,
    base: &Key,
    submission: &Submission,
) -> Option<PendingExit<'a>> {
    let config = &context.config;
    let limiter = config.limiter.as_ref()?;
    if config.cache.stale_if_error.is_zero() && !context.has_copies_for_errors.load(Ordering::Relaxed) {
        return None;
    }

    let base = base.clone();
    let variant = submission.key.clone();
    let headers = submission.request.inspect(|head| head.headers.clone())?;
    Some(Box::pin(async move {
        sleep(PATIENCE).await;
        while !(limiter.is_overloaded() && context.engine.is_waiting(&variant)) {
            sleep(PATIENCE).await;
        }

        let directives = config.cache.request_directives(&headers);
        match Box::pin(find(context, &base, &headers, &directives, Use::InsteadOfQueue)).await {
            CacheLookup::Usable(stored, source) | CacheLookup::OnError(stored, source) => {
                Exit::Copy(Box::new(stored_to_response(config, stored, source)))
            }
            CacheLookup::Refused | CacheLookup::Nothing => pending().await,
        }
    }))
}

/// Returns `None` unless the layer sends [scouts](super::scout).
fn inner_layer_instead_of_queue<'a>(
    context: &'a Context,
    base: &Key,
    request: &Arc<SubmittedRequest>,
) -> Option<PendingExit<'a>> {
    if !context.config.limits_bypassed() {
        return None;
    }

    let destination = request.inspect(|head| context.position().destination(head, base))?;
    let request = Arc::clone(request);
    Some(Box::pin(async move {
        let pass = until_passed_on(context, &destination).await;
        match request.reclaim() {
            Some(request) => Exit::InnerLayer(Handover::Queued(request, pass)),
            None => pending().await,
        }
    }))
}

/// Returns the `answer` of a flight, or the `exit` as an error if that comes first.
pub(super) fn or_exit<F>(answer: F, exit: Option<PendingExit<'_>>) -> OrExit<'_, F> {
    OrExit { answer, exit }
}

/// Written by hand, because the future of an `async fn` would contain its argument twice.
#[pin_project]
pub(super) struct OrExit<'a, F> {
    #[pin]
    answer: F,
    exit: Option<PendingExit<'a>>,
}

impl<F: Future> Future for OrExit<'_, F> {
    type Output = Result<F::Output, Exit>;

    fn poll(self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        match (this.answer.poll(cx), this.exit) {
            (Poll::Pending, Some(exit)) => exit.as_mut().poll(cx).map(Err),
            (answer, _) => answer.map(Ok),
        }
    }
}
