//! One request to all nodes of a lock.

use std::{
    collections::VecDeque,
    future::poll_fn,
    mem,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use tokio::time::{Sleep, sleep, timeout};

use super::error::{NodeOutcome, QuorumError};
use crate::{
    backend::{ErrorKind, lock::LockFuture},
    protocol::quorum::{QuorumResult, QuorumVotes, STRAGGLER_TIMEOUT, Vote},
};

/// Requests without an answer, by node.
pub(super) type PendingRequests<T> = Vec<(usize, LockFuture<'static, T>)>;

/// The requests to all nodes, sent at the same time with a common time limit.
pub(super) struct QuorumRequest<T> {
    pending: PendingRequests<T>,
    answers: VecDeque<(usize, Result<T, NodeOutcome>)>,
    timer: Pin<Box<Sleep>>,
    votes: QuorumVotes,
    outcomes: Vec<NodeOutcome>,
}

impl<T> QuorumRequest<T> {
    pub(super) fn new(
        requests: impl IntoIterator<Item = (usize, LockFuture<'static, T>)>,
        node_timeout: Duration,
    ) -> Self {
        let pending: Vec<_> = requests.into_iter().collect();
        let nodes = pending.len();
        Self {
            pending,
            answers: VecDeque::with_capacity(nodes),
            timer: Box::pin(sleep(node_timeout)),
            votes: QuorumVotes::new(nodes),
            outcomes: (0..nodes).map(|_| NodeOutcome::Undecided).collect(),
        }
    }

    /// Counts votes until the result is known. `vote` judges the answer of each node.
    pub(super) async fn decide(&mut self, mut vote: impl FnMut(usize, T) -> Vote) -> QuorumResult {
        loop {
            let result = self.votes.result();
            match result {
                Some(result @ (QuorumResult::Reached | QuorumResult::Refused)) => return result,
                // Answers that have already arrived may turn a failure into a refusal.
                Some(result) if self.answers.is_empty() => return result,
                Some(_) | None => {}
            }
            if !self.count_next(&mut vote).await {
                return result.unwrap_or(QuorumResult::Failed);
            }
        }
    }

    /// Like [`decide`](Self::decide), but waits a moment longer if refusals and failures are [mixed](QuorumResult::Mixed):
    /// the next answers may show that the request was refused.
    pub(super) async fn decide_with_cause(&mut self, mut vote: impl FnMut(usize, T) -> Vote) -> QuorumResult {
        self.decide(&mut vote).await;
        let stragglers =
            async { while self.votes.result() == Some(QuorumResult::Mixed) && self.count_next(&mut vote).await {} };
        let _ = timeout(STRAGGLER_TIMEOUT, stragglers).await;
        self.decide(vote).await
    }

    /// Waits a moment for the nodes that have not answered yet, and passes their answers to `vote` without counting them.
    pub(super) async fn wait_for_stragglers(&mut self, mut vote: impl FnMut(usize, T) -> Vote) {
        let stragglers = async {
            while let Some((node, answer)) = self.next_answer().await {
                if let Some(answer) = answer {
                    vote(node, answer);
                }
            }
        };
        let _ = timeout(STRAGGLER_TIMEOUT, stragglers).await;
    }

    /// Counts the next vote. Returns `false` if all nodes have voted.
    async fn count_next(&mut self, vote: &mut impl FnMut(usize, T) -> Vote) -> bool {
        let Some((node, answer)) = self.next_answer().await else { return false };
        let vote = answer.map_or(Vote::Unknown, |answer| vote(node, answer));
        if vote == Vote::No {
            self.outcomes[node] = NodeOutcome::Refused;
        }
        self.votes.count(vote);
        true
    }

    /// Returns the next node and its answer, with `None` as the answer of a node that failed. Ends when all nodes have
    /// answered or timed out.
    pub(super) async fn next_answer(&mut self) -> Option<(usize, Option<T>)> {
        let (node, answer) = poll_fn(|cx| self.poll_next(cx)).await?;
        let (answer, outcome) = match answer {
            Ok(answer) => (Some(answer), NodeOutcome::Done),
            Err(outcome) => (None, outcome),
        };
        // The outcomes are gone once an error has been returned.
        if let Some(known) = self.outcomes.get_mut(node) {
            *known = outcome;
        }
        Some((node, answer))
    }

    /// Returns whether the request certainly did not reach this node.
    pub(super) fn is_unsent(&self, node: usize) -> bool {
        let is_unsent =
            |outcome: &_| matches!(outcome, NodeOutcome::Failed(error) if error.kind() == ErrorKind::Unavailable);
        let mut uncounted = self.answers.iter().filter(|(other, _)| *other == node);
        is_unsent(&self.outcomes[node]) || uncounted.any(|(_, answer)| answer.as_ref().is_err_and(is_unsent))
    }

    /// Takes the requests without an answer. They must be polled to their end: a server that has forgotten a script asks for
    /// it in its first reply.
    pub(super) fn take_pending(&mut self) -> PendingRequests<T> {
        mem::take(&mut self.pending)
    }

    /// Returns the outcomes of all nodes as an error.
    pub(super) fn error(&mut self) -> QuorumError {
        QuorumError { needed: self.votes.quorum(), nodes: mem::take(&mut self.outcomes) }
    }

    /// Like [`error`](Self::error), for a quorum that was reached too late: nodes that succeeded count as timed out.
    pub(super) fn late_error(&mut self) -> QuorumError {
        for outcome in &mut self.outcomes {
            if matches!(outcome, NodeOutcome::Done) {
                *outcome = NodeOutcome::TimedOut;
            }
        }
        self.error()
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<(usize, Result<T, NodeOutcome>)>> {
        // Polls all requests, even if there are answers: a request is sent when it is first polled.
        let answers = &mut self.answers;
        self.pending.retain_mut(|(node, request)| match request.as_mut().poll(cx) {
            Poll::Ready(answer) => {
                answers.push_back((*node, answer.map_err(NodeOutcome::Failed)));
                false
            }
            Poll::Pending => true,
        });
        if answers.is_empty() && !self.pending.is_empty() {
            ready!(self.timer.as_mut().poll(cx));
            answers.extend(self.pending.drain(..).map(|(node, _)| (node, Err(NodeOutcome::TimedOut))));
        }
        Poll::Ready(answers.pop_front())
    }
}
