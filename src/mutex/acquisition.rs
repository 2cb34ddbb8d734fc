//! The acquisition of a lock: attempts, and the waiting time between them.

use std::{
    future::poll_fn,
    mem,
    pin::pin,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use tokio::{task::yield_now, time::sleep_until};

use super::{
    attempts::{Attempts, jitter},
    config::Config,
    context::{LockContext, NodeState},
    error::{LockError, Taken},
    held::{HeldLock, NewHold},
    local_queue::{FailedAttempt, Moment, QueuePermit, next_seq},
    quorum_request::{PendingRequests, QuorumRequest},
};
use crate::{
    backend::{
        Watch,
        lock::{AcquireReply, AcquireRequest, LockMessage},
    },
    protocol::{
        lease::Fence,
        lock::Grant,
        quorum::{GrantWait, LockValidity, QuorumResult, QuorumVotes, RequestedLease, STRAGGLER_TIMEOUT, Vote},
    },
};

/// The maximum factor by which a contender with grants of some nodes waits longer for the others.
const MAX_WAIT_FACTOR: u32 = 16;

/// A caller that acquires a lock. Dropping it removes everything that it may have left on the nodes.
pub(super) struct Acquisition {
    context: LockContext,
    /// Identifies the caller in the queues of the nodes. `None` if it does not wait.
    ticket: Option<u64>,
    messages: Vec<Watch<LockMessage>>,
    nodes: Vec<NodeState>,
    /// The current attempt.
    request: Option<QuorumRequest<AcquireReply>>,
    /// The number of the last attempt, and the time at which it was sent.
    seq: u64,
    sent: Moment,
    /// The greatest fence that the last attempt was granted.
    fence: Fence,
    /// Doubles whenever only some nodes have granted the lock.
    wait_factor: u32,
    /// True if a message requires another attempt.
    must_retry: bool,
    permit: QueuePermit,
}

/// The answers of the nodes to one attempt.
#[derive(Default)]
struct AttemptAnswers {
    fence: Fence,
    /// The rest of each lease of another holder.
    leases: Vec<Duration>,
    taken: Taken,
}

impl Acquisition {
    /// Waits for the other callers of this process, and then for the lock. `last` receives the error of the last attempt.
    pub(super) async fn wait(config: Arc<Config>, last: &mut Option<LockError>) -> Result<Arc<HeldLock>, LockError> {
        let context = LockContext::new(Arc::clone(&config), config.new_token());
        let process = Arc::clone(&context.process);
        *last = Some(LockError::Taken(Taken::default()));
        let mut attempts = Attempts::new(Arc::clone(&config));
        let permit = wait_for_permit(&context, &mut attempts, last).await?;
        if let Some(due) = attempts.due() {
            sleep_until(process.instant(due)).await;
        }

        // A holder with the same token is waited for as well: its release would take the lock away.
        while let Some(taken) = process.holder(&permit.queue) {
            *last = Some(attempts.count(LockError::Taken(taken))?.0);
            process.wait_until_released(&permit.queue).await;
        }
        process.wait_until_released(&permit.queue).await;
        if config.max_attempts.is_some() {
            permit.queue.wait_for_release_replies(config.key.timeout).await;
        }
        last.take_if(|last| matches!(last, LockError::Taken(_)));

        let mut acquisition = Self::new(context, Some(new_ticket()), permit);
        loop {
            let error = match acquisition.attempt().await {
                Ok(hold) => return Ok(acquisition.finish(hold)),
                Err(error) => error,
            };
            // Grants that arrived during the attempt count before anything is undone.
            if let Some(hold) = acquisition.received_grants() {
                return Ok(acquisition.finish(hold));
            }
            acquisition.step_back();

            let sent = acquisition.sent;
            let now = process.now();
            match &error {
                LockError::Quorum(_) if attempts.is_look(sent) => {}
                LockError::Quorum(error) => {
                    acquisition.permit.queue.set_failure(Some(FailedAttempt::new(error, &config.key, sent, now)));
                }
                _ => acquisition.permit.queue.set_failure(None),
            }

            let (error, retry_at) = attempts.after(error, sent, now)?;
            *last = Some(error);
            if let Some(hold) = acquisition.wait_for_grants(retry_at).await {
                return Ok(acquisition.finish(hold));
            }
        }
    }

    /// Makes one attempt without waiting.
    pub(super) async fn try_now(config: Arc<Config>) -> Result<Arc<HeldLock>, LockError> {
        let context = LockContext::new(Arc::clone(&config), config.new_token());
        let Some(permit) = config.queue(&context.process).try_enter() else {
            return Err(LockError::Taken(Taken::default()));
        };
        if let Some(taken) = context.process.holder(&permit.queue) {
            return Err(LockError::Taken(taken));
        }
        context.process.wait_until_released(&permit.queue).await;
        permit.queue.wait_for_release_replies(config.key.timeout).await;
        let mut acquisition = Self::new(context, None, permit);
        let hold = acquisition.attempt().await?;
        Ok(acquisition.finish(hold))
    }

    fn new(context: LockContext, ticket: Option<u64>, permit: QueuePermit) -> Self {
        let (nodes, key) = (&context.config.nodes, &context.config.key);
        // Subscribes before the first attempt: a grant may arrive right after its answer.
        let messages = ticket.map_or_else(Vec::new, |_| nodes.iter().map(|node| node.0.messages(key)).collect());
        let nodes = vec![NodeState::Clean; nodes.len()];
        Self {
            context,
            ticket,
            messages,
            nodes,
            request: None,
            seq: 0,
            sent: Moment::ZERO,
            fence: Fence::NONE,
            wait_factor: 1,
            must_retry: false,
            permit,
        }
    }

    /// Asks all nodes for the lock. The error is [`LockError::Taken`] or [`LockError::Quorum`].
    async fn attempt(&mut self) -> Result<NewHold, LockError> {
        let Self { context, ticket, nodes, request, seq, sent, fence, .. } = self;
        let config = &context.config;
        *seq = next_seq();
        let before = mem::replace(nodes, vec![NodeState::Unknown; config.nodes.len()]);
        let acquire = AcquireRequest {
            token: context.token.text(),
            seq: *seq,
            ttl: config.ttl,
            ticket: *ticket,
            single_node: config.nodes.len() == 1,
            metadata: config.metadata.clone(),
        };
        *sent = context.process.now();
        let request = request.insert(config.ask(move |node, key| node.acquire(key, acquire.clone())));
        let refused = NodeState::after_refusal(*ticket);
        let mut answers = AttemptAnswers::default();
        let mut vote = |node: usize, answer| {
            let vote = answers.add(node, answer);
            nodes[node] = if vote == Vote::Yes { NodeState::Held } else { refused };
            vote
        };
        let result = request.decide(&mut vote).await;
        // Only a node that is known to have queued the caller can grant the lock without another attempt.
        if ticket.is_some() && matches!(result, QuorumResult::Refused | QuorumResult::Mixed) {
            request.wait_for_stragglers(vote).await;
        }
        *fence = answers.fence;
        // A node that has been down for long need not be cleaned up after each attempt.
        for (node, state) in nodes.iter_mut().enumerate() {
            if request.is_unsent(node) {
                *state = before[node].after_unsent_attempt();
            }
        }
        let validity = LockValidity::of_attempt(context.process.now(), *sent, config.lease(config.ttl));
        match (result, validity) {
            (QuorumResult::Reached, Some(validity)) => Ok(self.hold(validity)),
            (QuorumResult::Reached, None) => Err(LockError::Quorum(request.late_error())),
            // Mixed: the nodes that refused would be enough for a quorum if the lock were free there.
            (QuorumResult::Refused | QuorumResult::Mixed, _) => {
                Err(LockError::Taken(answers.taken(config.nodes.len())))
            }
            (QuorumResult::Failed, _) => Err(LockError::Quorum(request.error())),
        }
    }

    /// Reads the messages that arrived during the attempt. Returns the lock if they and the answers are a quorum of grants.
    fn received_grants(&mut self) -> Option<NewHold> {
        let mut cx = Context::from_waker(Waker::noop());
        while let Poll::Ready((node, message)) = poll_next(&mut self.messages, &mut cx) {
            self.must_retry |= match message {
                LockMessage::Granted(grant) => !self.add_grant(node, grant) && Some(grant.ticket) == self.ticket,
                LockMessage::Retry => true,
            };
        }
        let held = self.nodes.iter().filter(|state| **state == NodeState::Held).count();
        if held < QuorumVotes::new(self.nodes.len()).quorum() {
            return None;
        }
        LockValidity::of_attempt(self.context.process.now(), self.sent, self.lease())
            .map(|validity| self.hold(validity))
    }

    fn lease(&self) -> RequestedLease {
        self.context.config.lease(self.context.config.ttl)
    }

    /// Adds a grant to the answers of the last attempt. Returns `false` if it does not count: it belongs to an earlier attempt,
    /// the attempt is being undone on that node, or Redis replicas must acknowledge the lease first.
    fn add_grant(&mut self, node: usize, grant: Grant) -> bool {
        let is_current = (Some(grant.ticket), grant.seq) == (self.ticket, self.seq);
        let is_acknowledged = self.context.config.key.min_replicas == 0;
        let counts = is_current && self.nodes[node] != NodeState::Undoing && is_acknowledged;
        if counts {
            self.nodes[node] = NodeState::Held;
            self.fence = self.fence.max(grant.fence);
        }
        counts
    }

    /// Undoes the last attempt, except on nodes that are known to have queued the caller.
    fn step_back(&mut self) {
        let undone = if self.ticket.is_some() { NodeState::Undoing } else { NodeState::Clean };
        let undo: Vec<_> = self
            .nodes
            .iter_mut()
            .map(|state| if *state == NodeState::Queued { NodeState::Clean } else { mem::replace(state, undone) })
            .collect();
        let pending = self.take_pending();
        self.context.undo(&undo, pending, self.seq, self.ticket);
    }

    fn take_pending(&mut self) -> PendingRequests<AcquireReply> {
        self.request.take().map_or_else(Vec::new, |mut request| request.take_pending())
    }

    /// Waits until a quorum has granted the lock, or until it is time to retry.
    ///
    /// A caller that some nodes have granted the lock waits for the others. That time is random, and grows with every attempt.
    /// Otherwise two contenders could hold a part of the nodes each, release them at the same time, and be granted the other
    /// part, without end.
    async fn wait_for_grants(&mut self, retry_at: Moment) -> Option<NewHold> {
        let process = Arc::clone(&self.context.process);
        let mut wait = GrantWait::new(self.nodes.len(), retry_at);
        let mut extra_wait = Duration::ZERO;
        if mem::take(&mut self.must_retry) {
            wait.retry_now(process.now());
        }
        // Without a delay, this lets the time limit of the caller take effect.
        yield_now().await;
        while process.now() < wait.retry_at().after(extra_wait) {
            let (node, message) = tokio::select! {
                message = poll_fn(|cx| poll_next(&mut self.messages, cx)) => message,
                () = sleep_until(process.instant(wait.retry_at().after(extra_wait))) => break,
            };
            let now = process.now();
            match message {
                // A grant to another caller of this process.
                LockMessage::Granted(grant) if Some(grant.ticket) != self.ticket => {}
                LockMessage::Granted(grant) if self.add_grant(node, grant) => {
                    if wait.add_grant(now, node) {
                        return LockValidity::of_grants(now, self.sent, self.lease())
                            .map(|validity| self.hold(validity));
                    }
                    if extra_wait.is_zero() {
                        extra_wait = jitter(STRAGGLER_TIMEOUT.saturating_mul(self.wait_factor));
                        self.wait_factor = (self.wait_factor * 2).min(MAX_WAIT_FACTOR);
                    }
                }
                LockMessage::Granted(_) | LockMessage::Retry => {
                    wait.retry_now(now);
                    extra_wait = Duration::ZERO;
                }
            }
        }
        None
    }

    /// Takes the state of the nodes, so that dropping `self` does not undo the attempt.
    fn hold(&mut self, validity: LockValidity) -> NewHold {
        NewHold { validity, fence: self.fence, states: mem::take(&mut self.nodes), seq: self.seq, ticket: self.ticket }
    }

    fn finish(self, hold: NewHold) -> Arc<HeldLock> {
        let held = HeldLock::new(self.context.clone(), hold);
        held.enter(&self.permit.queue);
        self.permit.queue.set_failure(None);
        held
    }
}

impl Drop for Acquisition {
    fn drop(&mut self) {
        // After a success, the state of the nodes is empty, and the pending requests belong to the lock.
        let pending = self.take_pending();
        self.context.undo(&self.nodes, pending, self.seq, self.ticket);
    }
}

impl AttemptAnswers {
    fn add(&mut self, node: usize, answer: AcquireReply) -> Vote {
        match answer {
            AcquireReply::Granted(fence) => {
                self.fence = self.fence.max(fence);
                Vote::Yes
            }
            AcquireReply::Taken { left, metadata } => {
                self.leases.push(left);
                self.taken.nodes.push(node);
                self.taken.holder = self.taken.holder.take().or_else(|| metadata.map(|holder| holder.to_string()));
                Vote::No
            }
        }
    }

    fn taken(mut self, nodes: usize) -> Taken {
        self.taken.nodes.sort_unstable();
        Taken { expires_in: GrantWait::time_until_free(nodes, self.leases), ..self.taken }
    }
}

/// Waits for the earlier callers of this process, and inherits their failures. Otherwise, during an outage, each caller would begin its
/// retries only after the previous one has given up.
async fn wait_for_permit(
    context: &LockContext,
    attempts: &mut Attempts,
    last: &mut Option<LockError>,
) -> Result<QueuePermit, LockError> {
    let queue = context.config.queue(&context.process);
    let mut failures = queue.failures();
    let mut permit = pin!(queue.wait());
    loop {
        tokio::select! {
            biased;
            Ok(()) = failures.changed() => {}
            permit = &mut permit => return Ok(permit),
        }

        // Cloned, because the retry policy is code of the user, and must not run under the channel's lock.
        let failure = failures.borrow_and_update().clone();
        match failure {
            Some(failed) if failed.applies_to(&context.config.key, context.config.nodes.len()) => {
                attempts.inherit(&failed)?;
                *last = Some(failed.error());
            }
            Some(_) => {}
            None => {
                attempts.nodes_answered();
                *last = Some(LockError::Taken(Taken::default()));
            }
        }
    }
}

/// Returns the next message of any node.
fn poll_next(messages: &mut [Watch<LockMessage>], cx: &mut Context<'_>) -> Poll<(usize, LockMessage)> {
    for (node, messages) in messages.iter_mut().enumerate() {
        if let Poll::Ready(message) = messages.poll_next(cx) {
            return Poll::Ready((node, message));
        }
    }
    Poll::Pending
}

#[expect(clippy::disallowed_methods, reason = "a ticket must be unique")]
fn new_ticket() -> u64 {
    rand::random()
}
