//! `verify`: runs the handler for a request that has hit, as an early refresh, and compares the two responses.
//!
//! `docs/internals/audit.md` explains the design.

mod execution;
mod inquiry;

use std::{sync::Arc, time::Duration};

use tokio::{runtime::Handle as Runtime, sync::oneshot, time::Instant};

use self::{
    execution::execute,
    inquiry::{Inquiry, PAUSE, Repeatable},
};
use crate::{
    group::{Start, StoredValue, Work, WorkResult},
    key::Key,
    middleware::{
        audit::verifier::{Chosen, Seen, Sender},
        context::Context,
        inner::InnerRequest,
        outcome::Outcome,
        request::route_name::route_name,
        response::stored::StoredResponse,
    },
    monitor::{Difference, VerifiedRoute},
};

/// The check of one hit.
struct Check {
    context: Arc<Context>,
    key: Key,
    route: VerifiedRoute,
    sender: Sender,
}

/// Checks the response under `key` in the background, if a chosen request has received it as a fresh hit.
pub(super) fn verify(context: &Arc<Context>, key: Key, request: Box<InnerRequest>, chosen: Chosen, outcome: Outcome) {
    let config = &context.config;
    let verifier = &context.audit.verifier;
    let is_outage = matches!(outcome, Outcome::OutageHit { stale: false, .. });
    let Ok(runtime) = Runtime::try_current() else { return };
    if !(is_outage || matches!(outcome, Outcome::Hit { .. })) || !context.has_spare_capacity() {
        return;
    }
    if let Some(borrower) = verifier.take_borrower(&key) {
        return drop(borrower.send(request));
    }

    let (name, is_declared) = route_name(&request.head, config.semantics);
    let route = context.audit.monitor.route(&name, is_declared);
    if route.is_left_alone() || is_outage && route.is_personal() || verifier.page(&key, |page| page.has_clock) {
        return;
    }
    let sender = Sender::of(&request.head.headers, &config.identity);
    let Some(turn) = verifier.start(&key, chosen, sender) else { return };

    let check = Check { context: Arc::clone(context), key, route, sender };
    let task = async move {
        let inquiry = check.run(request, is_outage).await;
        drop(turn);
        if let Some(inquiry) = inquiry {
            inquiry.run().await;
        }
    };
    match &config.scope {
        Some(scope) => runtime.spawn(scope.run(task)),
        None => runtime.spawn(task),
    };
}

impl Check {
    /// Refreshes the response, and returns the inquiry into a difference.
    async fn run(self, request: Box<InnerRequest>, is_outage: bool) -> Option<Inquiry> {
        let context = Arc::clone(&self.context);
        let Context { config, engine, .. } = &*context;
        let key = self.key.clone();

        let (opened, inquiry) = oneshot::channel();
        let mut work: Work<StoredResponse> = Box::new(move |start| Box::pin(self.lead(request, start, opened)));
        if let Some(scope) = &config.scope {
            work = scope.around(work);
        }

        let call = config.call(Instant::now());
        if is_outage {
            engine.refresh_outage_copy(&key, work, &call);
        } else {
            // The usual early refresh has one attempt, which must not find the lease taken by a check that then stores nothing.
            let stored = engine.get_untouched(&key).await.filter(|stored| !stored.expires_soon)?;
            engine.refresh_now(&key, stored.fence, work, &call);
        }
        inquiry.await.ok()
    }

    /// The work of the refresh.
    async fn lead(
        self,
        request: Box<InnerRequest>,
        mut start: Start<StoredResponse>,
        opened: oneshot::Sender<Inquiry>,
    ) -> WorkResult<StoredResponse> {
        let Self { context, key, route, sender } = &self;
        let verifier = &context.audit.verifier;
        let is_due = |stored: &StoredValue<StoredResponse>| {
            stored.value.serves(context.access(key), &request.head.headers)
                && (stored.is_outage_copy || stored.is_untouched())
        };
        let Some(stored) = start.previous.take().filter(is_due) else { return WorkResult::Declined };

        let age = stored.stored_at.elapsed();
        let repeatable = Repeatable::of(&request);
        verifier.charge();
        let (result, Some(response)) = execute(context, key, request, start).await else {
            return WorkResult::Declined;
        };

        let old = context.config.comparable_copy(&stored.value);
        let new = context.config.comparable_copy(&response);
        let found = Seen { sender: *sender, digest: new.digest() };
        let is_equal = found.digest == old.digest();
        let is_admitted = verifier.admit(key, found, old.digest());
        let is_storable = matches!(result, WorkResult::Value { .. });

        if stored.is_outage_copy {
            // The writes of other replicas are expected to be missing.
            if is_admitted && !is_equal && !is_storable {
                return WorkResult::Uncacheable { ttl: Duration::ZERO, evicts: true };
            }
        } else if is_equal {
            route.count_check();
            self.note_match(&stored, age);
        } else {
            route.count_check();
            let parts = new.parts().differences(&old.parts()).join(", ");
            let inquiry =
                Inquiry::open(context, key, &stored, found, route, Difference { age, parts }, repeatable).await;
            if let Some(inquiry) = inquiry {
                drop(opened.send(inquiry.removing(is_admitted && !is_storable)));
            }
        }

        if is_admitted && is_storable && !route.is_personal() { result } else { WorkResult::Declined }
    }

    fn note_match(&self, stored: &StoredValue<StoredResponse>, age: Duration) {
        if age > PAUSE {
            self.route.note_steady();
        }
        // The record was wrong for an earlier request and is right for this one, so changed data was not the cause.
        if self.context.audit.verifier.page(&self.key, |page| page.disputed.take()) == Some(stored.fence) {
            self.route.note_personal();
        }
    }
}
