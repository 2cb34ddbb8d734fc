//! The ways in which a request can leave a flight that waits for a permit.

use std::{
    future::pending,
    pin::Pin,
    sync::{Arc, atomic::Ordering},
    task::{self, Poll},
    time::Duration,
};

use http::HeaderMap;
use pin_project::pin_project;
use tokio::time::sleep;

use super::{
    lookup::{CacheLookup, find},
    respond::stored_to_response,
    scout::{Pass, until_passed_on},
    submission::SubmittedRequest,
};
use crate::{
    backend::Use,
    key::Key,
    middleware::{body::reply_body::Reply, context::Context, inner::InnerRequest},
};

/// The time that a request spends in the queue first. The newest and the most wanted work starts by then, which keeps hot pages fresh.
const PATIENCE: Duration = Duration::from_millis(200);

/// Why a request no longer waits for its flight.
pub(super) enum Exit {
    /// A standing queue may never serve it, so a copy within `stale_if_error` is the better answer.
    Copy(Box<Reply>),
    /// An inner layer decides about it, and may have a hit.
    InnerLayer(Box<InnerRequest>, Pass),
}

/// May never complete.
type PendingExit<'a> = Pin<Box<dyn Future<Output = Exit> + Send + 'a>>;

/// Returns `None` if the layer has no queue or no such copies. `variant` is the key of the flight, and `base` that of the URI.
pub(super) fn copy_instead_of_queue<'a>(
    context: &'a Arc<Context>,
    base: &Key,
    variant: &Key,
    headers: &HeaderMap,
) -> Option<PendingExit<'a>> {
    let config = &context.config;
    let limiter = config.limiter.as_ref()?;
    if config.cache.stale_if_error.is_zero() && !context.has_copies_for_errors.load(Ordering::Relaxed) {
        return None;
    }

    let base = base.clone();
    let variant = variant.clone();
    let headers = headers.clone();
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

/// Returns `None` unless the layer sends [scouts](super::scout). `base` is the key of the request's URI.
pub(super) fn inner_layer_instead_of_queue<'a>(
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
            Some(request) => Exit::InnerLayer(request, pass),
            None => pending().await,
        }
    }))
}

/// Returns the `answer` of a flight, or one of the `exits` as an error if that comes first.
pub(super) fn or_exit<F>(answer: F, exits: [Option<PendingExit<'_>>; 2]) -> OrExit<'_, F> {
    let exit = exits.into_iter().flatten().reduce(|first, second| {
        Box::pin(async move {
            tokio::select! {
                biased;
                exit = first => exit,
                exit = second => exit,
            }
        })
    });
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
