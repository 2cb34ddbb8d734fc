//! A request that no hit has answered, from top to bottom: a look at the cache if it needs one, the flights of its variants, and a
//! call of its own if they have no response for it.
//!
//! Rare steps are boxed, because the future of every waiting request has room for the largest one.

use std::{mem, ops::ControlFlow, panic::resume_unwind, sync::Arc, time::Duration};

use http::{HeaderMap, StatusCode, request::Parts};
use tokio::{sync::oneshot, time::Instant};

use super::{
    audiences::{escape_refusals, review_place},
    bypass::{as_bypass, send_counted},
    delegate::{Awaited, pass_on},
    early_refresh::refresh_early,
    follow::{Reruns, Stream, open_stream},
    hit::{expects_remote_hit, local_hit, remote_hit},
    leader::Candidate,
    lookup::{Lookup, MAX_MOVES, MAX_VARIANT_LOOKUPS, Standby, accepts_any_fresh_response, find_response, lookup},
    queued::{Exit, copy_instead_of_queue, inner_layer_instead_of_queue, or_exit},
    ranges::part_index::PartRequest,
    respond::{bad_gateway, not_modified_if_matches, overloaded, refused, stored_to_response, with_outcome},
    revalidate::{add_validators, confirmed, send_conditional},
    scout::Pass,
    submission::{LeaderAnswer, LeaderResponse, Submission, SubmittedRequest},
    verify::{verifier::Chosen, verify},
};
use crate::{
    engine::{Answer, Call, OwnRefresh, Read, Source, Uncoordinated, WaiterHandle, Work, with_permit},
    key::Key,
    middleware::{
        body::reply_body::{Reply, ReplyBody},
        context::Context,
        inner::{InnerRequest, PendingReply, ReplyResult},
        outcome::{BypassReason, Outcome, insert_outcome},
        request::{conditions::RequestConditions, gateway::ancestor_flights},
        response::{cache_status::Forwarded, stored::StoredResponse},
        warm_up::request::WarmUpRequest,
    },
    monitor::{MonitoredRequest, RequestOutcome},
};

const HAS_REQUEST: &str = "a request is only used while no flight has it";

/// A request on its way through the flights of its key.
pub(crate) struct Miss<'a> {
    pub(super) context: &'a Arc<Context>,
    /// The key of its URI. It joins the flight of the variant that its headers select.
    pub(super) key: Key,
    conditions: RequestConditions,
    /// `None` while it is submitted to a flight, and after it was sent.
    request: Option<Box<InnerRequest>>,
    /// Set if its range is part of its key.
    part: Option<Arc<PartRequest>>,
    warm_up: Option<WarmUpRequest>,
    /// `verify` needs the request back after a hit.
    is_chosen: bool,
    /// Its `wait_timeout` counts from here.
    started: Instant,
    monitored: &'a mut MonitoredRequest,
}

/// How a request continues after a flight that has no response for it.
enum NextStep {
    /// The shared response was selected by other headers. The key of the right variant is known now.
    OtherVariant,
    /// Another audience uses the key. The next place for this request is known now.
    OtherPlace,
    Detour(Detour),
}

/// Why a request leaves the search for its variant.
enum Detour {
    /// An inner layer handles the request.
    Delegated(PendingReply<'static>),
    /// An inner layer is expected to handle the request, which has not been sent yet.
    PassOn(Pass),
    /// The inner service must confirm the shared response for this request.
    Validate(StoredResponse),
    /// The responses under this key cannot be shared, but they may belong to another audience.
    Uncacheable(Key),
    Bypass(BypassReason),
}

/// The result of one flight.
type Step = ControlFlow<ReplyResult, NextStep>;

/// The request searches for its variant from the beginning: under another key, or as a warm-up that has waited.
struct StartOver;

/// How far a request has come in the search for its variant. Each response can point to another key, so the search needs a limit.
#[derive(Default)]
struct VariantSearch {
    keys_tried: usize,
    /// Another audience has taken one of those keys, so the request may try further ones.
    has_moved: bool,
}

impl VariantSearch {
    fn is_exhausted(&self) -> bool {
        let further_keys = if self.has_moved { MAX_MOVES } else { 0 };
        self.keys_tried >= MAX_VARIANT_LOOKUPS + further_keys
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
        let warm_up = WarmUpRequest::of(&request.head.extensions);
        Self {
            context,
            key,
            conditions,
            request: Some(request),
            part: None,
            warm_up,
            is_chosen: false,
            started,
            monitored,
        }
    }

    /// Returns a cached response, that of another request, or its own.
    pub(crate) async fn answer(&mut self) -> ReplyResult {
        if self.context.position().has_inner_layer(self.head(), &self.key) {
            return self.delegate().await;
        }
        if !accepts_any_fresh_response(self.context, &self.conditions, &self.head().headers)
            || self.context.buffers_are_full()
        {
            return Box::pin(self.look_first()).await;
        }
        self.try_variants(None).await
    }

    /// Starts a request that `verify` has chosen, which has not looked for a local hit yet.
    pub(crate) fn local_hit_for_verify(&mut self) -> Option<Reply> {
        self.is_chosen = true;
        let head = self.head();
        local_hit(self.context, &self.context.variant_of(&self.key, &head.headers), &self.conditions, head)
    }

    /// Passes the request to `verify`, unless it was needed for this response.
    pub(crate) fn verify(&mut self, chosen: Chosen, response: &Reply) {
        if let (Some(request), Some(outcome), None) = (self.request.take(), response.extensions().get(), &self.part) {
            let key = self.context.variant_of(&self.key, &request.head.headers);
            verify(self.context, key, request, chosen, *outcome);
        }
    }

    /// Looks at the cache before the request may join a flight.
    async fn look_first(&mut self) -> ReplyResult {
        let context = self.context;
        let mut standby = Standby::none();
        let key = self.key.clone();
        let (conditions, headers) = self.conditions_and_headers();
        let result = match lookup(context, key, conditions, headers, &mut standby).await {
            Lookup::Reply(response) => return Ok(response),
            Lookup::Bypass(reason) if self.warm_up.is_some() => return Ok(self.refuse_warm_up(reason)),
            Lookup::Bypass(reason) => self.bypass(reason).await,
            Lookup::Coalesce(key) => {
                self.key = key;
                self.try_variants(None).await
            }
        };
        standby.or(context, result)
    }

    /// Tries the variants of the key until one answers the request: each with a read, and after a miss with its flight. The request
    /// bypasses the cache when its [search](VariantSearch) is exhausted.
    ///
    /// `first_read` is the variant that the caller has already read, with the result.
    pub(crate) async fn try_variants(
        &mut self,
        mut first_read: Option<Box<(Key, Read<StoredResponse>)>>,
    ) -> ReplyResult {
        if self.context.position().places.due_review(&self.key).is_some() {
            let headers = &self.head().headers;
            Box::pin(review_place(self.context, &self.key, headers)).await;
            first_read.take_if(|read| read.0 != self.context.variant_of(&self.key, &self.head().headers));
        }

        let mut search = VariantSearch::default();
        while !search.is_exhausted() {
            search.keys_tried += 1;
            if self.context.position().has_inner_layer(self.head(), &self.key) {
                return self.delegate().await;
            }
            let (variant, read) = match first_read.take() {
                Some(read) => *read,
                None => match self.read().await {
                    Ok(hit) => return Ok(hit),
                    Err(missed) => missed,
                },
            };

            let next = match self.join_or_lead(variant, read).await {
                Step::Break(result) => return result,
                Step::Continue(next) => next,
            };
            match next {
                NextStep::OtherVariant => {}
                NextStep::OtherPlace => search.has_moved = true,
                NextStep::Detour(detour) => match Box::pin(self.take_detour(detour)).await {
                    ControlFlow::Break(result) => return result,
                    ControlFlow::Continue(StartOver) => search = VariantSearch::default(),
                },
            }
        }
        Box::pin(self.bypass(BypassReason::Variants)).await
    }

    /// Lets later requests leave a key whose failures may be the 404s of another audience. While those go on, nothing is stored under it.
    fn escape_failures(&self, key: Key) {
        let context = Arc::clone(self.context);
        let base = self.key.clone();
        let waited = self.started.elapsed();
        tokio::spawn(async move { escape_refusals(&context, &base, &key, waited).await });
    }

    /// Reads the variant that the request selects, if that should be a hit. Otherwise returns its key for the flight.
    async fn read(&mut self) -> Result<Reply, (Key, Read<StoredResponse>)> {
        let Self { context, key, conditions, request, warm_up, .. } = self;
        let head = &request.as_ref().expect(HAS_REQUEST).head;
        let headers = &head.headers;
        let variant = context.variant_of(key, headers);
        if let Some(response) = Awaited::take(context, &variant, head) {
            return Ok(not_modified_if_matches(conditions, response));
        }
        if warm_up.is_some() || !expects_remote_hit(context, &variant, headers) {
            return Err((variant, Read::Skipped));
        }
        remote_hit(context, key, &variant, conditions, headers).await.map_err(|read| (variant, read))
    }

    /// Joins or leads the flight of a variant.
    async fn join_or_lead(&mut self, variant: Key, read: Read<StoredResponse>) -> Step {
        let context = self.context;
        let is_whole = self.warm_up.is_none() && self.part.is_none();
        let copy =
            is_whole.then(|| copy_instead_of_queue(context, &self.key, &variant, &self.head().headers)).flatten();
        let (mut submission, work) = self.submit(variant);
        let inner = is_whole.then(|| inner_layer_instead_of_queue(context, &self.key, &submission.request)).flatten();

        let answered = context.engine.coalesce_after(read, submission.key.clone(), work, &submission.call, None);
        let answered = match or_exit(answered, [copy, inner]).await {
            Ok(answered) => answered,
            Err(Exit::Copy(copy)) => return self.reply(*copy),
            Err(Exit::InnerLayer(request, pass)) => {
                self.request = Some(request);
                return Step::Continue(NextStep::Detour(Detour::PassOn(pass)));
            }
        };
        let (mut answer, waiter) = match answered {
            (Answer::Announced(..), _) => {
                match Box::pin(open_stream(context, &submission.key, &submission.call, answered)).await {
                    Ok(stream) => return self.follow(submission, stream),
                    Err(answered) => answered,
                }
            }
            answered => answered,
        };

        if let Answer::Value(cached, Source::Hit { age }) = &mut answer
            && let Some(refresh) = submission.call.own_refresh.as_ref().and_then(OwnRefresh::take)
            && let Some(own) = Box::pin(refresh_early(context, refresh, &mut submission, cached, age)).await
        {
            return self.reply_with_own(own, Outcome::Led, None);
        }

        if let Answer::Value(_, Source::Uncoordinated(Uncoordinated::Poisoned))
        | Answer::Running(Some(Uncoordinated::Poisoned)) = answer
        {
            self.escape_failures(submission.key.clone());
        }

        let (outcome, is_running) = match answer {
            Answer::Value(stored, source) => match self.receive(&mut submission, stored, source) {
                Some(step) => return step,
                // A refresh or a hedged flight has sent the request, so its own response is the only one that it can have.
                None => {
                    let answer = (&mut submission.own_answer).await;
                    return answer.map_or_else(
                        |_| Step::Break(Ok(bad_gateway())),
                        |own| self.reply_with_own(own, Outcome::Led, None),
                    );
                }
            },
            Answer::Running(reason) => (reason.map_or(Outcome::Led, |reason| Outcome::Bypassed(reason.into())), true),
            Answer::NotShared => (Outcome::Led, false),
            Answer::Uncoordinated(_, reason, _) | Answer::Refused(reason) => {
                return match submission.own_answer.try_recv() {
                    // The response to a warm-up could not be stored.
                    Ok(own) => self.reply_with_own(own, Outcome::Bypassed(reason.into()), None),
                    Err(_) if reason == Uncoordinated::Uncacheable => {
                        self.take_back(&submission, NextStep::Detour(Detour::Uncacheable(submission.key.clone())))
                    }
                    Err(_) => self.take_back(&submission, NextStep::Detour(Detour::Bypass(reason.into()))),
                };
            }
            Answer::Panicked(panic) => resume_unwind(panic),
            Answer::Announced(..) => unreachable!("a stream is handled above"),
        };

        // The work of this request has run. Without a response, it has declined to refresh the variant of another request.
        let Ok(own) = (&mut submission.own_answer).await else {
            self.request = submission.request.reclaim();
            // Or it has hung beside a hedge, whose result this request could not use.
            return if self.request.is_some() {
                Step::Continue(NextStep::OtherVariant)
            } else {
                Step::Break(Ok(bad_gateway()))
            };
        };
        if let (Some(warm_up), LeaderAnswer::Response(Ok(own)), false) = (&self.warm_up, &own, is_running) {
            warm_up.not_shared(&context.config, &own.response);
        }
        self.reply_with_own(own, outcome, if is_running { waiter } else { None })
    }

    /// Makes the request the work of a flight.
    fn submit(&mut self, variant: Key) -> (Submission, Work<StoredResponse>) {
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
        let own_refresh = config.refreshes_in_request().then(OwnRefresh::default);
        let mut call = Call { ancestors, own_refresh, ..config.call(self.started) };
        if self.warm_up.is_some() {
            (work, call) = WarmUpRequest::restrict(work, call);
        }
        (Submission { key: variant, call, request, own_answer }, work)
    }

    /// Handles the response that a flight shares. Returns `None` if it is of no use, and the request can no longer be taken back.
    fn receive(&mut self, submission: &mut Submission, stored: StoredResponse, source: Source) -> Option<Step> {
        if !stored.belongs_to(self.context.access(&self.key)) {
            self.context.avoid(&self.key, &submission.key, &stored, self.started.elapsed());
            self.request = Some(submission.request.reclaim()?);
            self.expect_inner_layer(&submission.key, stored, source);
            return Some(Step::Continue(NextStep::OtherPlace));
        }
        self.context.remember_variant(&self.key, &submission.key, &stored);
        if let Some(warm_up) = &self.warm_up {
            warm_up.shared(&stored);
        }
        if let (Source::Led | Source::Uncoordinated(_), Ok(own)) = (source, submission.own_answer.try_recv()) {
            return Some(self.reply_with_own(own, source.into(), None));
        }

        // `Vary` may have selected the response by other headers than those of this request.
        let is_own_variant = submission.request.selects(self.context.access(&self.key), &stored) == Some(true);
        if is_own_variant && !stored.freshness().is_always_validated {
            if self.is_chosen {
                self.request = submission.request.reclaim_if_unneeded();
            }
            return Some(self.reply(stored_to_response(&self.context.config, stored, source)));
        }
        self.request = Some(submission.request.reclaim()?);
        Some(Step::Continue(if is_own_variant {
            NextStep::Detour(Detour::Validate(stored))
        } else {
            NextStep::OtherVariant
        }))
    }

    /// Prepares the request for the layer whose response it has received under `key`, if that is an inner one.
    fn expect_inner_layer(&mut self, key: &Key, stored: StoredResponse, source: Source) {
        if !stored.is_from_below(self.context.depth()) {
            return;
        }
        let head = &mut self.request.as_mut().expect(HAS_REQUEST).head;
        self.context.position().presume_inner_layer(head, &self.key);
        if matches!(source, Source::JoinedHere | Source::JoinedElsewhere) && self.warm_up.is_none() {
            Awaited::attach(&mut head.extensions, key.clone(), stored, source);
        }
    }

    /// Answers with a body that another request is still producing.
    fn follow(&mut self, submission: Submission, stream: Stream) -> Step {
        if !stream.head.belongs_to(self.context.access(&self.key)) {
            self.context.avoid(&self.key, &submission.key, &stream.head, self.started.elapsed());
            return self.take_back(&submission, NextStep::OtherPlace);
        }
        self.context.remember_variant(&self.key, &submission.key, &stream.head);
        if submission.request.selects(self.context.access(&self.key), &stream.head) != Some(true) {
            return self.take_back(&submission, NextStep::OtherVariant);
        }
        self.reply(stream.follow(Arc::clone(self.context), submission, Reruns::default()))
    }

    /// Answers with the result of the request's own work. `outcome` applies unless the leader has chosen another one. `waiter` keeps
    /// the flight running while the client reads.
    fn reply_with_own(
        &mut self,
        own: LeaderAnswer,
        outcome: Outcome,
        waiter: Option<WaiterHandle<StoredResponse>>,
    ) -> Step {
        let LeaderResponse { response, fresh, outcome: chosen, forwarded } = match own {
            LeaderAnswer::Response(Ok(response)) => *response,
            LeaderAnswer::Response(Err(error)) => return Step::Break(Err(error)),
            LeaderAnswer::Delegated(flight, response) => {
                // The inner layer continues as soon as this flight has ended.
                self.monitored.delegate();
                drop(flight);
                return Step::Continue(NextStep::Detour(Detour::Delegated(response)));
            }
        };

        let outcome = chosen.unwrap_or(outcome);
        let mut response = with_outcome(response, outcome, fresh, None);
        response.body_mut().set_waiter(waiter);
        if let Some(cache_status) = &self.context.config.cache_status {
            cache_status.append(response.headers_mut(), outcome, fresh, forwarded);
        }
        self.reply(response)
    }

    fn reply(&self, response: Reply) -> Step {
        Step::Break(Ok(not_modified_if_matches(&self.conditions, response)))
    }

    /// Takes the request back, after an answer that shows that its work has not started.
    fn take_back(&mut self, submission: &Submission, next: NextStep) -> Step {
        self.request =
            Some(submission.request.reclaim().expect("a flight returns a request only if it has not sent it"));
        Step::Continue(next)
    }

    /// Answers a request without a flight, unless it starts over.
    async fn take_detour(&mut self, detour: Detour) -> ControlFlow<ReplyResult, StartOver> {
        let context = self.context;
        let reason = match detour {
            Detour::Delegated(response) => return ControlFlow::Break(response.await),
            Detour::PassOn(_pass) => return ControlFlow::Break(self.delegate().await),
            Detour::Validate(stored) if context.config.cache.stores_no_cache() => {
                return ControlFlow::Break(self.validate(stored).await);
            }
            Detour::Uncacheable(key) if escape_refusals(context, &self.key, &key, self.started.elapsed()).await => {
                return ControlFlow::Continue(StartOver);
            }
            Detour::Validate(_) | Detour::Uncacheable(_) => BypassReason::Uncacheable,
            Detour::Bypass(reason) => reason,
        };

        if let Some(warm_up) = &self.warm_up {
            if warm_up.waits_after(reason).await {
                return ControlFlow::Continue(StartOver);
            }
            return ControlFlow::Break(Ok(self.refuse_warm_up(reason)));
        }
        if reason == BypassReason::Overloaded || reason == BypassReason::WaitTimeout && context.config.limiter.is_some()
        {
            // A cached response needs neither a permit nor a buffer, so it is served even under overload.
            let key = self.key.clone();
            let (conditions, headers) = self.conditions_and_headers();
            if let Some(response) = find_response(context, &key, conditions, headers).await {
                return ControlFlow::Break(Ok(response));
            }
        }
        ControlFlow::Break(self.bypass(reason).await)
    }

    /// Sends the request without coordination, or refuses it if the layer refuses requests above a limit.
    pub(super) async fn bypass(&mut self, reason: BypassReason) -> ReplyResult {
        let context = self.context;
        if let BypassReason::Overloaded | BypassReason::WaitTimeout = reason
            && let Some(refusal) = self.refuse_overload(reason)
        {
            return Ok(refusal);
        }

        let mut call = context.config.call(self.started);
        // The work that this request is a part of has the permit, perhaps in another process.
        call.limiter.take_if(|_| reason == BypassReason::Nested);
        let send = || {
            let mut request = self.take_as_sent();
            insert_outcome(&mut request.head.extensions, Outcome::Bypassed(reason));
            send_counted(context, request, reason, self.monitored, |request| request.send())
        };
        match with_permit(&call, send).await {
            Ok(response) => as_bypass(context, response, reason),
            Err(reason) => Ok(self.refuse_queued(reason)),
        }
    }

    /// Asks the inner service whether the response to another request is valid for this one.
    ///
    /// "The response MUST NOT be used to satisfy any other request without forwarding it for validation" (RFC 9111 §5.2.2.4).
    async fn validate(&mut self, stored: StoredResponse) -> ReplyResult {
        let context = self.context;
        let config = &context.config;
        let reason = BypassReason::NoCache;
        let outcome = Outcome::Bypassed(reason);
        let mut request = self.take_request();
        let is_conditional = add_validators(&stored, &mut request.head.headers);
        insert_outcome(&mut request.head.extensions, outcome);

        let asked = stored.clone();
        let conditional = |request| Box::pin(send_conditional(request, asked)) as _;
        let send = || send_counted(context, request, reason, self.monitored, conditional);
        let response = match with_permit(&config.call(self.started), send).await {
            Ok(response) => response?,
            Err(reason) => return Ok(self.refuse_queued(reason)),
        };

        let (mut response, forwarded) = if is_conditional && response.status() == StatusCode::NOT_MODIFIED {
            (confirmed(config, stored, &response.into_parts().0), Forwarded::Confirmed)
        } else {
            (response.map(ReplyBody::untouched), Forwarded::Stale)
        };
        if let Some(cache_status) = &config.cache_status {
            cache_status.append(response.headers_mut(), outcome, Duration::ZERO, forwarded);
        }
        let response = with_outcome(response, outcome, Duration::ZERO, None);
        Ok(not_modified_if_matches(&self.conditions, response))
    }

    /// Sends the request to an inner layer, which decides about it and counts it.
    fn delegate(&mut self) -> PendingReply<'a> {
        self.monitored.delegate();
        let request = self.take_as_sent();
        pass_on(self.context, &self.key, request)
    }

    /// Returns the response for a request above a limit, or `None` if the layer lets it bypass.
    fn refuse_overload(&mut self, reason: BypassReason) -> Option<Reply> {
        let refusal = overloaded(&self.context.config, reason)?;
        self.monitored.set(|| RequestOutcome::Refused(reason.text()));
        Some(refusal)
    }

    /// Returns the response for a request that has not received a permit.
    fn refuse_queued(&mut self, reason: Uncoordinated) -> Reply {
        self.refuse_overload(reason.into()).expect("only `Overload::Refuse` refuses a request")
    }

    /// A warm-up never bypasses, because its response would not be stored.
    fn refuse_warm_up(&mut self, reason: BypassReason) -> Reply {
        self.monitored.set(|| RequestOutcome::Refused(reason.text()));
        refused(reason)
    }

    /// Makes the request one for this part, with these `Range` and `If-Range` headers in place of those of its client.
    pub(super) fn ask_for_part(&mut self, range: HeaderMap, part: PartRequest) {
        self.request.as_mut().expect(HAS_REQUEST).head.headers.extend(range);
        self.key = part.id.key(&part.base);
        self.conditions = self.conditions.without_headers();
        self.part = Some(Arc::new(part));
    }

    pub(super) fn head(&self) -> &Parts {
        &self.request.as_ref().expect(HAS_REQUEST).head
    }

    pub(super) fn conditions_and_headers(&self) -> (&RequestConditions, &HeaderMap) {
        (&self.conditions, &self.head().headers)
    }

    fn take_request(&mut self) -> Box<InnerRequest> {
        self.request.take().expect(HAS_REQUEST)
    }

    /// Takes the request with the conditions of its client, which a leader would not send.
    fn take_as_sent(&mut self) -> Box<InnerRequest> {
        let mut request = self.take_request();
        mem::take(&mut self.conditions).restore(&mut request.head.headers, Instant::now());
        request
    }
}
