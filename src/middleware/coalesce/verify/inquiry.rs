//! Finds out why a check has differed from the stored response: a racing write, a clock, a personal response, or changed data.

use std::{sync::Arc, time::Duration};

use http::request::Parts;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::execution::execute;
use crate::{
    backend::Fence,
    group::{Reservation, Start, StoredValue, with_spare_permit},
    key::Key,
    middleware::{
        audit::verifier::{OpenDispute, Seen},
        context::Context,
        inner::InnerRequest,
        response::stored::StoredResponse,
    },
    monitor::{Difference, Finding, VerifiedRoute},
};

/// The time before a request is repeated, in which a clock that shows seconds has moved on.
pub(super) const PAUSE: Duration = Duration::from_millis(1100);

/// The number of repetitions that must all differ for a clock. Busy data changes within one pause too often.
const REPETITIONS: usize = 3;

/// The time that a write may take from its commit to its invalidation.
const RACE: Duration = Duration::from_secs(5);

/// The longest inquiry.
const MARKER_TTL: Duration = Duration::from_secs(120);

/// A request that can be sent again.
pub(super) enum Repeatable {
    Whole(Box<InnerRequest>),
    /// Its body cannot be copied, like hyper's `Incoming`. A later hit of the key has an equal body, and no use for it.
    Head(Box<Parts>),
}

impl Repeatable {
    pub(super) fn of(request: &InnerRequest) -> Self {
        request.copy().map_or_else(|| Self::Head(Box::new(request.head.clone())), Self::Whole)
    }

    async fn next(&mut self, dispute: &OpenDispute) -> Option<Box<InnerRequest>> {
        match self {
            Self::Whole(request) => request.copy(),
            Self::Head(head) => {
                let mut request = timeout(RACE, dispute.borrow_request()).await.ok()?.ok()?;
                request.head = Parts::clone(head);
                Some(request)
            }
        }
    }
}

pub(super) struct Inquiry {
    context: Arc<Context>,
    key: Key,
    /// Identifies the record that has differed.
    fence: Fence,
    /// An empty record that every invalidation of the key ends. The response cannot show that, because checks replace it too.
    marker: Key,
    found: Seen,
    route: VerifiedRoute,
    difference: Difference,
    request: Repeatable,
    /// While it is open, no check stores a third result.
    dispute: Option<OpenDispute>,
    /// The new response cannot be stored, so the outdated one must be removed instead.
    removes: bool,
    _reservation: Reservation,
}

impl Inquiry {
    /// Call this under the lease. Returns `None` if a write explains the difference already, or if the key has an inquiry.
    pub(super) async fn open(
        context: &Arc<Context>,
        key: &Key,
        stored: &StoredValue<StoredResponse>,
        found: Seen,
        route: &VerifiedRoute,
        difference: Difference,
        request: Repeatable,
    ) -> Option<Self> {
        let (dispute, reservation) = context.audit.verifier.dispute(key, found)?;
        let fence = stored.fence;

        // The record shows the writes before the marker, and the marker shows all later ones.
        let marker = key.variant(b"\0verify").variant(rand::random::<u64>().to_be_bytes());
        context.engine.leave_marker(&marker, MARKER_TTL, stored.tags.clone()).await;
        let is_untouched = context.engine.get_untouched(key).await.is_some_and(|now| now.fence == fence);

        is_untouched.then(|| Self {
            marker,
            context: Arc::clone(context),
            key: key.clone(),
            fence,
            found,
            route: route.clone(),
            difference,
            request,
            dispute: Some(dispute),
            removes: false,
            _reservation: reservation,
        })
    }

    pub(super) fn removing(self, removes: bool) -> Self {
        Self { removes, ..self }
    }

    pub(super) async fn run(mut self) {
        let opened = Instant::now();
        let Some(finding) = self.diagnose().await else { return };
        if finding == Finding::Outdated && !self.removes {
            self.dispute = None;
        }

        sleep_until(opened + RACE).await;
        let Context { engine, audit, .. } = &*self.context;
        if !engine.has_marker(&self.marker).await {
            return;
        }

        let (finding, has_one_sender) = audit.verifier.page(&self.key, |page| {
            let finding = if finding == Finding::Clock && page.was_outdated { Finding::Outdated } else { finding };
            page.disputed = Some(self.fence);
            page.has_clock = finding == Finding::Clock;
            page.was_outdated |= finding == Finding::Outdated;
            (finding, page.has_one_sender(self.found.sender))
        });
        self.route.report(finding, &self.difference);

        let is_left_over =
            has_one_sender && engine.get_untouched(&self.key).await.is_some_and(|now| now.fence == self.fence);
        if (self.removes || is_left_over) && finding == Finding::Outdated && !self.route.is_personal() {
            engine.invalidate_within_budget(&self.key).await;
        }
    }

    /// Repeats the request until two results in a row are equal. Returns `None` if the handler fails, or is needed for clients.
    async fn diagnose(&mut self) -> Option<Finding> {
        if self.route.is_personal() {
            return Some(Finding::Personal);
        }
        let dispute = self.dispute.as_ref()?;

        let mut last = self.found.digest;
        for _ in 0..REPETITIONS {
            // In advance, so that a job that changes many pages does not start more inquiries than the share can pay for.
            self.context.audit.verifier.charge();
            sleep(PAUSE).await;
            let Some(request) = self.request.next(dispute).await else { return Some(Finding::Outdated) };

            let is_contradicted = dispute.is_contradicted();
            let digest = repeat(&self.context, &self.key, request).await?;
            if digest == last {
                // Another request had a different result between two equal results of this one.
                let is_personal = is_contradicted && digest == self.found.digest;
                return Some(if is_personal { Finding::Personal } else { Finding::Outdated });
            }
            last = digest;
        }
        Some(Finding::Clock)
    }
}

/// Returns the digest of another response. It needs no lease, because it is never stored.
async fn repeat(context: &Arc<Context>, key: &Key, request: Box<InnerRequest>) -> Option<u64> {
    let call = context.config.call(Instant::now());
    let context = Arc::clone(context);
    let key = key.clone();
    let work = async move {
        let (_, response) = execute(&context, &key, request, Start::without_flight()).await;
        Some(context.config.comparable_copy(&response?).digest())
    };
    with_spare_permit(&call, Box::pin(work)).await?
}
