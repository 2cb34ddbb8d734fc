//! The state of a miss, and its steps: read, submit, join or lead, and receive.

use std::{mem, ops::ControlFlow, panic::resume_unwind, sync::Arc};

use http::{HeaderMap, request::Parts};
use tokio::{sync::oneshot, time::Instant};

use crate::{
    engine::{Announcement, Answer, Call, Joined, OwnRefresh, Read, Source, Uncoordinated, WaiterHandle, Work},
    key::Key,
    middleware::{
        body::reply_body::Reply,
        coalesce::{
            delegate::Handover,
            hit::{expects_remote_hit, remote_hit},
            leader::Candidate,
            lookup::{Lookup, Standby, lookup},
            own_refresh::refresh,
            queued::Exit,
            ranges::part_index::PartRequest,
            respond::{bad_gateway, not_modified_if_matches, stored_to_response, with_outcome},
            submission::{LeaderAnswer, LeaderResponse, OwnAnswer, Submission, SubmittedRequest},
        },
        context::Context,
        inner::{InnerRequest, ReplyResult},
        outcome::{BypassReason, Outcome},
        request::{conditions::RequestConditions, gateway::ancestor_flights, public::Removed},
        response::stored::StoredResponse,
    },
    monitor::MonitoredRequest,
};

const HAS_REQUEST: &str = "a request is only used while no flight has it";

/// The variant that a request has read without a hit, and what the flight need not ask again.
type MissedVariant = (Key, Read<StoredResponse>);

/// A request on its way through the flights of its key.
pub(crate) struct Miss<'a> {
    pub(crate) context: &'a Arc<Context>,
    /// The key of its URI. It joins the flight of the variant that its headers select.
    pub(crate) key: Key,
    pub(crate) conditions: RequestConditions,
    /// `None` while it is submitted to a flight, and after it was sent.
    pub(crate) request: Option<Box<InnerRequest>>,
    /// A copy of a public read, in case the original has to be sent after it.
    pub(crate) spare: Option<Box<InnerRequest>>,
    /// It was a public read, and has been [restored](Self::restore_original).
    pub(crate) is_original: bool,
    /// Set if its range is part of its key.
    pub(crate) part: Option<Arc<PartRequest>>,
    /// Set if the request has expected a hit, and has already tried to read it.
    pub(crate) first_read: Option<Box<MissedVariant>>,
    /// Each response can point to another variant, so the search for its own needs a limit.
    pub(super) keys_tried: usize,
    /// Its `wait_timeout` counts from here.
    pub(super) started: Instant,
    pub(super) monitored: &'a mut MonitoredRequest,
}

/// The result of a request, or how it continues.
pub(super) type Step = ControlFlow<ReplyResult, Next>;

pub(super) enum Next {
    /// With the variant that it selects now. A response for other headers has shown which one that is.
    Variant,
    Detour(Box<Detour>),
    /// Without a flight.
    Bypass(BypassReason),
}

/// Why a request leaves the path of a plain miss.
#[expect(clippy::large_enum_variant, reason = "each detour is boxed as a whole")]
pub(super) enum Detour {
    /// An inner layer decides about the request, or has done so.
    InnerLayer(Handover),
    /// The request has stopped waiting for a permit.
    LeftQueue(Exit),
    /// Another request is still producing the body.
    Stream(Submission, Announcement, Work<StoredResponse>),
    /// The inner service must confirm the shared response for this request.
    Validate(StoredResponse),
    TooManyVariants,
}

impl From<Detour> for Step {
    fn from(detour: Detour) -> Self {
        Self::Continue(Next::Detour(Box::new(detour)))
    }
}

impl<'a> Miss<'a> {
    pub(crate) fn new(
        context: &'a Arc<Context>,
        key: Key,
        conditions: RequestConditions,
        request: Box<InnerRequest>,
        started: Instant,
        monitored: &'a mut MonitoredRequest,
    ) -> Self {
        Self {
            context,
            key,
            conditions,
            request: Some(request),
            spare: None,
            is_original: false,
            part: None,
            first_read: None,
            keys_tried: 0,
            started,
            monitored,
        }
    }

    /// Reads the variant that the request selects, if that should be a hit. Otherwise returns its key for the flight.
    pub(super) async fn read(&mut self) -> Result<Reply, MissedVariant> {
        if let Some(read) = self.first_read.take() {
            return Err(*read);
        }

        let Self { context, key, conditions, request, .. } = self;
        let headers = &request.as_ref().expect(HAS_REQUEST).head.headers;
        let variant = context.variant_of(key, headers);
        if !expects_remote_hit(context, &variant, headers) {
            return Err((variant, Read::Skipped));
        }
        remote_hit(context, key, &variant, conditions, headers).await.map_err(|read| (variant, read))
    }

    /// Makes the request the work of a flight. The work runs only if the request leads.
    pub(super) fn submit(&mut self, variant: Key) -> (Submission, Work<StoredResponse>) {
        self.keys_tried += 1;
        let config = &self.context.config;
        let ancestors = ancestor_flights(&self.head().headers, &self.key);
        let request = SubmittedRequest::new(self.take_request());
        let (client, own_answer) = oneshot::channel();
        let candidate = Candidate {
            context: Arc::clone(self.context),
            key: variant.clone(),
            request: Arc::clone(&request),
            part: self.part.clone(),
            has_credentials: self.conditions.has_credentials,
            is_check: false,
        };

        let mut work = candidate.into_work(client);
        if let Some(scope) = &config.scope {
            work = scope.around(work);
        }
        let call = Call { ancestors, own_refresh: config.own_refresh(), ..config.call(self.started) };
        (Submission { waiter: None, key: variant, call, request, own_answer: OwnAnswer(own_answer) }, work)
    }

    /// Joins the flight of the variant, or leads a new one with `work`.
    pub(super) fn join_or_lead<'s>(
        &self,
        submission: &'s Submission,
        read: Read<StoredResponse>,
        work: Work<StoredResponse>,
    ) -> impl Future<Output = Joined<StoredResponse>> + Send + use<'a, 's> {
        self.context.engine.coalesce_after(read, submission.key.clone(), work, &submission.call, None)
    }

    /// Continues with the answer of the flight.
    pub(super) async fn receive(
        &mut self,
        mut submission: Submission,
        (answer, waiter): Joined<StoredResponse>,
    ) -> Step {
        submission.waiter = waiter;
        match answer {
            Answer::Value(stored, source) => self.receive_shared(submission, stored, source).await,
            Answer::NotShared => self.receive_own(submission, Outcome::Led, None).await,
            Answer::Running(reason) => {
                let outcome = reason.map_or(Outcome::Led, |reason| Outcome::Bypassed(reason.into()));
                let waiter = submission.waiter.take();
                self.receive_own(submission, outcome, waiter).await
            }
            Answer::Announced(announcement, work) => Detour::Stream(submission, announcement, work).into(),
            Answer::Uncoordinated(_, reason, _) | Answer::Refused(reason) => self.leave_flight(submission, reason),
            Answer::Panicked(panic) => resume_unwind(panic),
        }
    }

    /// Handles the response that a flight shares.
    async fn receive_shared(&mut self, mut submission: Submission, stored: StoredResponse, mut source: Source) -> Step {
        let context = self.context;
        if let Source::Hit { age } | Source::Stale { age } | Source::OutageHit { age, .. } = &mut source
            && let Some(triggered) = submission.call.own_refresh.as_ref().and_then(OwnRefresh::take)
            && let Some(own) = Box::pin(refresh(context, triggered, &mut submission, &stored, age)).await
        {
            return self.reply_with_own(own, Outcome::Led, None);
        }

        // It would answer each flight until it expires.
        if stored.is_foreign() {
            Box::pin(context.engine.invalidate_within_budget(&submission.key)).await;
        }
        context.remember_variant(&self.key, &submission.key, &stored);
        // After any other source, the answer stays in place: `reclaim` needs it if the shared response does not fit this request.
        if let Source::Led | Source::Uncoordinated(_) = source
            && let Some(own) = submission.own_answer.take()
        {
            return self.reply_with_own(own, source.into(), None);
        }

        // `Vary` may have selected the response by other headers than those of this request.
        let is_own_variant = submission.request.selects(&stored) == Some(true);
        if is_own_variant && !stored.freshness().is_always_validated {
            self.request = submission.request.reclaim_if_unneeded();
            return self.reply(stored_to_response(&context.config, stored, source));
        }
        match Box::pin(self.reclaim(submission)).await {
            ControlFlow::Continue(()) if is_own_variant => Detour::Validate(stored).into(),
            ControlFlow::Continue(()) => Step::Continue(Next::Variant),
            ControlFlow::Break(own) => own,
        }
    }

    /// Handles a flight in which the request's own work has run.
    async fn receive_own(
        &mut self,
        mut submission: Submission,
        outcome: Outcome,
        waiter: Option<WaiterHandle<StoredResponse>>,
    ) -> Step {
        match submission.own_response().await {
            Some(own) => self.reply_with_own(own, outcome, waiter),
            None => self.without_response(&submission),
        }
    }

    /// Continues after the request's own work has ended without a response. It has declined to refresh the variant of another request, so
    /// this request tries its own. Or it has hung beside a hedge, whose result this request could not use.
    pub(super) fn without_response(&mut self, submission: &Submission) -> Step {
        self.request = submission.request.reclaim();
        if self.request.is_some() { Step::Continue(Next::Variant) } else { Step::Break(Ok(bad_gateway())) }
    }

    /// Handles a flight that shares nothing with the request.
    fn leave_flight(&mut self, mut submission: Submission, reason: Uncoordinated) -> Step {
        // A strict call is refused after its work has run, if the response could not be stored.
        if let Some(own) = submission.own_answer.take() {
            return self.reply_with_own(own, Outcome::Bypassed(reason.into()), None);
        }

        self.take_back(&submission);
        Step::Continue(Next::Bypass(reason.into()))
    }

    /// Answers with the result of the request's own work. `outcome` applies unless the leader has chosen another one. `waiter` keeps
    /// the flight running while the client reads.
    pub(super) fn reply_with_own(
        &self,
        own: LeaderAnswer,
        outcome: Outcome,
        waiter: Option<WaiterHandle<StoredResponse>>,
    ) -> Step {
        let LeaderResponse { response, fresh, outcome: chosen, forwarded } = match own {
            LeaderAnswer::Response(Ok(response)) => *response,
            LeaderAnswer::Response(Err(error)) => return Step::Break(Err(error)),
            LeaderAnswer::Delegated(sent) => return Detour::InnerLayer(Handover::Sent(sent)).into(),
        };

        let outcome = chosen.unwrap_or(outcome);
        let mut response = with_outcome(response, outcome, fresh, None);
        response.body_mut().set_waiter(waiter);
        if let Some(cache_status) = &self.context.config.cache_status {
            cache_status.append(response.headers_mut(), outcome, fresh, forwarded);
        }
        self.reply(response)
    }

    pub(super) fn reply(&self, response: Reply) -> Step {
        Step::Break(Ok(not_modified_if_matches(&self.conditions, response)))
    }

    /// Takes the request back after a response that is of no use to it. If a refresh or a hedged flight has sent the request, its own
    /// response is the only one that it can have, and this breaks with that response.
    pub(super) async fn reclaim(&mut self, mut submission: Submission) -> ControlFlow<Step> {
        self.request = submission.request.reclaim();
        if self.request.is_some() {
            return ControlFlow::Continue(());
        }
        ControlFlow::Break(match submission.own_response().await {
            Some(own) => self.reply_with_own(own, Outcome::Led, None),
            None => Step::Break(Ok(bad_gateway())),
        })
    }

    /// Takes the request back, after an answer that shows that its work has not started.
    pub(super) fn take_back(&mut self, submission: &Submission) {
        let request = submission.request.reclaim();
        self.request = Some(request.expect("a flight returns a request only if it has not sent it"));
    }

    /// Looks for a cached response that answers the request without a flight.
    pub(super) async fn look(&mut self, standby: &mut Standby) -> Lookup {
        let context = self.context;
        let key = self.key.clone();
        let (conditions, headers) = self.conditions_and_headers();
        lookup(context, key, conditions, headers, standby).await
    }

    pub(crate) fn head(&self) -> &Parts {
        &self.request.as_ref().expect(HAS_REQUEST).head
    }

    pub(crate) fn head_mut(&mut self) -> &mut Parts {
        &mut self.request.as_mut().expect(HAS_REQUEST).head
    }

    pub(crate) fn conditions_and_headers(&self) -> (&RequestConditions, &HeaderMap) {
        (&self.conditions, &self.head().headers)
    }

    pub(super) fn take_request(&mut self) -> Box<InnerRequest> {
        self.request.take().expect(HAS_REQUEST)
    }

    /// Gives a public read back what it has lost. Its response must then reach no other client.
    pub(super) fn restore_original(&mut self) {
        self.is_original |= Removed::restore(self.head_mut());
    }

    /// Takes the request with the conditions of its client, which a leader would not send.
    pub(super) fn take_as_sent(&mut self) -> Box<InnerRequest> {
        let mut request = self.take_request();
        mem::take(&mut self.conditions).restore(&mut request.head.headers, Instant::now());
        request
    }
}
