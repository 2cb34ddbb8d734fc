//! The shared state of one lock operation.

use std::{sync::Arc, time::Duration};

use tokio::{
    runtime::Handle,
    sync::{SetOnce, oneshot},
    task::AbortHandle,
    time::{sleep, timeout},
};

use super::{
    config::Config,
    error::LockError,
    local_queue::{PendingRelease, ProcessLocks, next_seq},
    quorum_request::{PendingRequests, QuorumRequest},
    token::Token,
};
use crate::{
    backend::{
        Backoff,
        clock::Clock,
        lock::{AcquireReply, TokenText},
    },
    protocol::{
        lock::Release,
        quorum::{QuorumResult, Vote},
    },
};

/// The delay before a node that failed is asked again. It doubles with every failure.
const FIRST_RETRY: Duration = Duration::from_millis(50);

/// The longest delay between two requests. A request that was sent on a connection that has been replaced arrives within this
/// time.
const MAX_RETRY: Duration = Duration::from_millis(500);

/// The settings, the token and the process state of an operation. Background tasks have their own clone.
#[derive(Clone)]
pub(super) struct LockContext {
    pub(super) config: Arc<Config>,
    pub(super) process: Arc<ProcessLocks>,
    pub(super) token: Token,
    /// Set before the lock is released.
    pub(super) released: Arc<SetOnce<()>>,
    runtime: Handle,
}

impl LockContext {
    /// # Panics
    ///
    /// Outside a tokio runtime.
    pub(super) fn new(config: Arc<Config>, token: Token) -> Self {
        let state = config.nodes[0].0.process_state();
        let process = state.get_or_else(|| ProcessLocks::new(Clock::new(state.has_remote_clock)));
        Self { config, process, token, released: Arc::default(), runtime: Handle::current() }
    }

    /// Spawns `work` on the current runtime, or on the one that requested the lock if there is none.
    pub(super) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) -> AbortHandle {
        let current = Handle::try_current();
        current.as_ref().unwrap_or(&self.runtime).spawn(work).abort_handle()
    }

    /// Spawns work that must end before the process does, because other processes wait for the lock.
    pub(super) fn spawn_cleanup(&self, work: impl Future<Output = ()> + Send + 'static) {
        let tokens: Vec<_> = self.config.nodes.iter().map(|node| node.0.process_state().unfinished.token()).collect();
        self.spawn(async move {
            work.await;
            drop(tokens);
        });
    }
}

/// The state that a contender may have on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NodeState {
    /// None.
    Clean,
    /// A ticket in the queue.
    Queued,
    /// The lock.
    Held,
    /// Anything: a request may still arrive.
    Unknown,
    /// Anything, and a background task is removing it.
    Undoing,
}

/// Releases locks, and removes everything that an attempt may have left on the nodes.
///
/// All of this runs in background tasks, except for the part of a release that the caller of `unlock` waits for. A node that
/// does not answer is asked again until its lease has expired.
impl NodeState {
    /// Returns the state on a node that has refused the lock. A contender that waits is queued there.
    pub(super) fn after_refusal(ticket: Option<u64>) -> Self {
        if ticket.is_some() { Self::Queued } else { Self::Clean }
    }

    /// Returns the state on a node that the next attempt did not reach. A grant to the earlier attempt does not count for the
    /// next one: its lease began too early.
    pub(super) fn after_unsent_attempt(self) -> Self {
        if self == Self::Held { Self::Unknown } else { self }
    }
}

impl LockContext {
    /// Removes everything that the attempt with this `seq` may have left.
    pub(super) fn undo(
        &self,
        states: &[NodeState],
        mut pending: PendingRequests<AcquireReply>,
        seq: u64,
        ticket: Option<u64>,
    ) {
        let release = Release { token: self.token.text(), seq, undo: true, ticket };
        for (node, state) in unclean(states) {
            let position = pending.iter().position(|(other, _)| *other == node);
            let acquire = position.map(|position| pending.swap_remove(position).1);
            let context = self.clone();
            let release = release.clone();
            self.spawn_cleanup(async move {
                // A server that has forgotten the script asks for it. The repeated request must not arrive after the undo.
                if let Some(acquire) = acquire {
                    let _ = timeout(context.config.key.timeout.min(MAX_RETRY), acquire).await;
                }
                let ttl = context.config.ttl;
                context.clean_node(node, state, ttl, release).await;
            });
        }

        self.finish(pending);
    }

    /// Polls requests to their end in the background, or until the lock is released.
    ///
    /// A request whose connection breaks is sent again. After the release, that would take the lock for a whole lease.
    pub(super) fn finish<T: Send + 'static>(&self, pending: PendingRequests<T>) {
        for (_, request) in pending {
            let node_timeout = self.config.key.timeout;
            let released = Arc::clone(&self.released);
            self.spawn_cleanup(async move {
                tokio::select! {
                    biased;
                    _ = released.wait() => {}
                    _ = timeout(node_timeout, request) => {}
                }
            });
        }
    }

    /// Leaves the queues of all nodes, and keeps the lock.
    pub(super) fn leave_queues(&self, states: &[NodeState], ticket: Option<u64>) {
        let queued: Vec<_> =
            states.iter().map(|state| if *state == NodeState::Held { NodeState::Clean } else { *state }).collect();
        // The empty token holds no lock.
        self.clean(&queued, self.config.ttl, Release { token: "".into(), seq: next_seq(), undo: false, ticket });
    }

    /// Releases the lock, whose longest lease is `ttl`. The result is sent as soon as it is known; the returned work continues
    /// until all nodes are clean or the lease has expired.
    pub(super) fn release(
        self,
        mut states: Vec<NodeState>,
        seq: u64,
        ticket: Option<u64>,
        ttl: Duration,
        pending: PendingRelease,
    ) -> (impl Future<Output = ()> + Send + 'static, oneshot::Receiver<Result<(), LockError>>) {
        let _ = self.released.set(());
        let (sender, receiver) = oneshot::channel();
        let work = async move {
            let release = Release { token: self.token.text(), seq, undo: false, ticket };
            let mut request = {
                let release = release.clone();
                self.config.ask(move |node, key| node.release(key, release.clone()))
            };
            let result = request.decide(|node, released| count_release(&mut states[node], released)).await;
            drop(pending);
            // The receiver is gone if the guard was dropped.
            let _ = sender.send(release_result(result, &mut request));
            while let Some((node, answer)) = request.next_answer().await {
                if let Some(released) = answer {
                    count_release(&mut states[node], released);
                }
            }

            self.clean(&states, ttl, release);
        };
        (work, receiver)
    }

    fn clean(&self, states: &[NodeState], ttl: Duration, release: Release<TokenText>) {
        for (node, state) in unclean(states) {
            self.spawn_cleanup(self.clone().clean_node(node, state, ttl, release.clone()));
        }
    }

    async fn clean_node(self, node: usize, mut state: NodeState, ttl: Duration, release: Release<TokenText>) {
        let node = &self.config.nodes[node];
        let deadline = self.process.now().after(ttl);
        let mut backoff = Backoff::new(FIRST_RETRY, MAX_RETRY);
        loop {
            match timeout(self.config.key.timeout, node.0.release(&self.config.key, release.clone())).await {
                Ok(Ok(released)) if released || state != NodeState::Unknown => return,
                // The acquisition may still arrive. One more release removes it.
                Ok(Ok(_)) => {
                    state = NodeState::Held;
                    backoff = Backoff::new(MAX_RETRY, MAX_RETRY);
                }
                _ if self.process.now() >= deadline => return,
                _ => {}
            }
            sleep(backoff.pause()).await;
        }
    }
}

fn unclean(states: &[NodeState]) -> impl Iterator<Item = (usize, NodeState)> {
    states.iter().copied().enumerate().filter(|(_, state)| *state != NodeState::Clean)
}

/// Updates the state of a node that has answered a release.
fn count_release(state: &mut NodeState, released: bool) -> Vote {
    if released || *state != NodeState::Unknown {
        *state = NodeState::Clean;
    }
    if released { Vote::Yes } else { Vote::No }
}

fn release_result(result: QuorumResult, request: &mut QuorumRequest<bool>) -> Result<(), LockError> {
    match result {
        QuorumResult::Reached => Ok(()),
        QuorumResult::Refused => Err(LockError::NotHeld),
        QuorumResult::Failed | QuorumResult::Mixed => Err(LockError::Quorum(request.error())),
    }
}
