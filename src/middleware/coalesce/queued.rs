//! A request in a standing queue for permits. It may never be served, so a copy within `stale_if_error` is the better answer.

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
};
use crate::{
    backend::Use,
    key::Key,
    middleware::{body::reply_body::Reply, context::Context},
};

/// The time that a request spends in the queue first. The newest and the most wanted work starts by then, which keeps hot pages fresh.
const PATIENCE: Duration = Duration::from_millis(200);

/// Ends with a cached response, or never.
type PendingCopy<'a> = Pin<Box<dyn Future<Output = Box<Reply>> + Send + 'a>>;

/// Returns `None` if the layer has no queue or no such copies. `variant` is the key of the flight, and `base` that of the URI.
pub(super) fn copy_instead_of_queue<'a>(
    context: &'a Arc<Context>,
    base: &Key,
    variant: &Key,
    headers: &HeaderMap,
) -> Option<PendingCopy<'a>> {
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
                Box::new(stored_to_response(config, stored, source))
            }
            CacheLookup::Refused | CacheLookup::Nothing => pending().await,
        }
    }))
}

/// Returns the `answer` of a flight, or the `copy` as an error if that comes first.
pub(super) fn or_copy<F>(answer: F, copy: Option<PendingCopy<'_>>) -> OrCopy<'_, F> {
    OrCopy { answer, copy }
}

/// Written by hand, because the future of an `async fn` would contain its argument twice.
#[pin_project]
pub(super) struct OrCopy<'a, F> {
    #[pin]
    answer: F,
    copy: Option<PendingCopy<'a>>,
}

impl<F: Future> Future for OrCopy<'_, F> {
    type Output = Result<F::Output, Box<Reply>>;

    fn poll(self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        match (this.answer.poll(cx), this.copy) {
            (Poll::Pending, Some(copy)) => copy.as_mut().poll(cx).map(Err),
            (answer, _) => answer.map(Ok),
        }
    }
}
