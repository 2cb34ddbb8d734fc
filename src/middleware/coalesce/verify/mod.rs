//! `verify`: runs the handler for a request that has hit, and compares the two responses.
//!
//! A check runs outside any flight, so its result can be neither stored nor joined. `docs/internals/audit.md` explains the design.

mod execution;
mod inquiry;

use std::{sync::Arc, time::Duration};

use tokio::{runtime::Handle as Runtime, sync::oneshot, time::Instant};

use self::{
    execution::{Repeatable, comparable, execute, is_refusal},
    inquiry::{Inquiry, PAUSE},
};
use crate::{
    group::{RecentWrite, StoredValue},
    key::Key,
    middleware::{
        audit::verifier::{Chosen, Seen, Sender, Turn, Witness},
        context::Context,
        inner::InnerRequest,
        outcome::Outcome,
        request::route_name::route_name,
        response::stored::StoredResponse,
    },
    monitor::VerifiedRoute,
};

/// The shortest time between two removals of an outage copy. Without it, each check of a page with a nonce would cause a miss.
const REMOVAL_INTERVAL: Duration = Duration::from_secs(1);

/// The check of one hit.
struct Check {
    context: Arc<Context>,
    key: Key,
    route: VerifiedRoute,
    sender: Sender,
    request: Repeatable,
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

    let check = Check { context: Arc::clone(context), key, route, sender, request: Repeatable::of(&request) };
    let task = Box::pin(async move {
        if let Some(inquiry) = check.run(request, turn, is_outage).await {
            inquiry.run().await;
        }
    });
    match &config.scope {
        Some(scope) => runtime.spawn(scope.run(task)),
        None => runtime.spawn(task),
    };
}

impl Check {
    /// Compares the handler's response with the stored one, and returns the inquiry into a difference.
    async fn run(mut self, request: Box<InnerRequest>, mut turn: Turn, is_outage: bool) -> Option<Inquiry> {
        let context = Arc::clone(&self.context);
        let Context { config, engine, audit, .. } = &*context;
        let stored = if is_outage { engine.outage_copy(&self.key) } else { engine.get_fresh(&self.key).await };
        let stored = stored.filter(|stored| stored.value.serves(context.depth(), &request.head.headers))?;
        let age = stored.stored_at.elapsed();

        // A miss could read from the primary now, and the check must not compare that with a lagging standby.
        let may_lag = is_outage || stored.tags.is_provisional();
        let written = RecentWrite::assumed(config.limits.options.settle).filter(|_| may_lag);
        audit.verifier.charge();
        let response = execute(&context, &self.key, request, written).await?;

        let found = Seen { sender: self.sender, digest: comparable(config, &response).digest() };
        let is_equal = found.digest == comparable(config, &stored.value).digest();
        if is_outage {
            // The writes of other replicas are expected to be missing, so there is nothing to report.
            if !is_equal && !is_refusal(&response) && !is_refusal(&stored.value) {
                self.remove_outage_copy();
            }
            return None;
        }

        self.route.count_check();
        if is_equal {
            self.note_match(&stored, age);
        }
        if let Some(inquiry) = turn.summons.take() {
            self.testify(inquiry, found, written).await;
        }
        if is_equal || !turn.is_within_share {
            return None;
        }
        Inquiry::open(self, &stored, age, &response, found).await
    }

    fn remove_outage_copy(&self) {
        let Context { engine, audit, .. } = &*self.context;
        // The copies of all variants end together.
        let is_due = audit.verifier.page(self.key.primary(), |page| {
            let is_due = page.copy_removed.is_none_or(|at| at.elapsed() >= REMOVAL_INTERVAL);
            if is_due {
                page.copy_removed = Some(Instant::now());
            }
            is_due
        });
        if is_due {
            audit.verifier.charge();
            engine.end_outage_copies(&self.key);
        }
    }

    fn note_match(&self, stored: &StoredValue<StoredResponse>, age: Duration) {
        let Context { config, audit, .. } = &*self.context;
        if age > PAUSE {
            self.route.note_steady();
        }

        let own = Seen { sender: self.sender, digest: config.comparable_copy(&stored.value).digest() };
        let disputed = audit.verifier.page(&self.key, |page| {
            page.right_for = Some(own);
            page.disputed.take()
        });
        // The record was wrong for an earlier request and is right for this one, so changed data was not the cause.
        audit.verifier.contest(&self.key, stored.fence);
        if disputed == Some(stored.fence) {
            self.route.note_personal();
        }
    }

    /// Tells an inquiry the result, and repeats the request if it asks for that. Only this task has the request's `scope`.
    async fn testify(&mut self, inquiry: oneshot::Sender<Witness>, seen: Seen, written: Option<RecentWrite>) {
        let (again, asked) = oneshot::channel();
        drop(inquiry.send(Witness { seen, written, again }));
        if let Ok(answer) = asked.await {
            let _ = answer.send(self.repeat(written).await);
        }
    }

    /// Runs the request again, and returns the digest of its response.
    async fn repeat(&mut self, written: Option<RecentWrite>) -> Option<u64> {
        let verifier = &self.context.audit.verifier;
        let request = self.request.next(verifier, &self.key).await?;
        verifier.charge();
        let response = execute(&self.context, &self.key, request, written).await?;
        Some(comparable(&self.context.config, &response).digest())
    }
}
