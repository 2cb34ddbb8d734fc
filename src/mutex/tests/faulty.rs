//! A node with controllable faults, which counts its requests.

use std::{
    future::{pending, ready},
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::time::sleep;

use super::super::{Node, Nodes};
use crate::{
    backend::{
        BackendError, ErrorKind, Fence, Memory, ProcessState, Watch,
        lock::{AcquireReply, AcquireRequest, LockBackend, LockFuture, LockKey, LockMessage, StoredLock, TokenText},
    },
    protocol::lock::{Extended, Release},
    sync::lock,
};

/// The behaviour of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    #[default]
    Up,
    /// Returns an error at once.
    Failing,
    /// Ignores requests and does not answer.
    Hung,
    /// Executes requests and does not answer.
    Mute,
    /// Executes requests after this delay.
    Late(Duration),
    /// Executes requests after this delay if they are still polled, like a server that has forgotten a script.
    AsksBack(Duration),
}

#[derive(Clone, Debug)]
pub struct Faulty {
    pub memory: Memory,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    mode: Mode,
    asked: Asked,
    drops_messages: bool,
}

/// The number of requests of each kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Asked {
    pub acquire: usize,
    pub extend: usize,
    pub release: usize,
    pub raise: usize,
}

impl Faulty {
    pub fn new() -> Self {
        Self::on(Memory::new())
    }

    pub fn with(mode: Mode) -> Self {
        let node = Self::new();
        node.set(mode);
        node
    }

    pub fn on(memory: Memory) -> Self {
        Self { memory, state: Arc::default() }
    }

    pub fn three() -> [Self; 3] {
        [Self::new(), Self::new(), Self::new()]
    }

    /// Returns the node as another process sees it.
    pub fn replica(&self) -> Self {
        Self { memory: self.memory.replica(), state: Arc::clone(&self.state) }
    }

    pub fn set(&self, mode: Mode) {
        lock(&self.state).mode = mode;
    }

    /// Drops all messages to waiting callers.
    pub fn drop_messages(&self) {
        lock(&self.state).drops_messages = true;
    }

    pub fn asked(&self) -> Asked {
        lock(&self.state).asked
    }

    fn treat<'a, T: Send + 'static>(
        &'a self,
        key: &LockKey,
        count: impl FnOnce(&mut Asked),
        operate: impl for<'b> FnOnce(&'b Memory, &'b LockKey) -> LockFuture<'b, T> + Send + 'static,
    ) -> LockFuture<'a, T> {
        count(&mut lock(&self.state).asked);
        let mode = lock(&self.state).mode;
        let memory = self.memory.clone();
        let key = key.clone();
        // A request is sent when it is first polled, not when it is created.
        let request = async move { operate(&memory, &key).await };
        match mode {
            Mode::Up => Box::pin(request),
            Mode::Failing => {
                let error = BackendError::new(ErrorKind::Unavailable, "the node is down");
                Box::pin(ready(Err(error.with_source("it was unplugged"))))
            }
            Mode::Hung => Box::pin(pending()),
            Mode::Mute => Box::pin(async move {
                request.await?;
                pending().await
            }),
            Mode::AsksBack(delay) => Box::pin(async move {
                sleep(delay).await;
                request.await
            }),
            // The request is executed even if its future is dropped.
            Mode::Late(delay) => Box::pin(async move {
                let work = async move {
                    sleep(delay).await;
                    request.await
                };
                tokio::spawn(work).await.expect("the request does not panic")
            }),
        }
    }
}

impl LockBackend for Faulty {
    fn process_state(&self) -> &ProcessState {
        LockBackend::process_state(&self.memory)
    }

    fn messages(&self, key: &LockKey) -> Watch<LockMessage> {
        match lock(&self.state).drops_messages {
            false => self.memory.messages(key),
            true => Memory::new().messages(key),
        }
    }

    fn acquire<'a>(&'a self, key: &'a LockKey, request: AcquireRequest) -> LockFuture<'a, AcquireReply> {
        self.treat(key, |asked| asked.acquire += 1, move |memory, key| memory.acquire(key, request))
    }

    fn extend<'a>(
        &'a self,
        key: &'a LockKey,
        token: TokenText,
        seq: Option<u64>,
        ttl: Duration,
    ) -> LockFuture<'a, Extended> {
        self.treat(key, |asked| asked.extend += 1, move |memory, key| memory.extend(key, token, seq, ttl))
    }

    fn release<'a>(&'a self, key: &'a LockKey, release: Release<TokenText>) -> LockFuture<'a, bool> {
        self.treat(key, |asked| asked.release += 1, move |memory, key| memory.release(key, release))
    }

    fn raise<'a>(&'a self, key: &'a LockKey, token: TokenText, fence: Fence) -> LockFuture<'a, bool> {
        self.treat(key, |asked| asked.raise += 1, move |memory, key| memory.raise(key, token, fence))
    }

    fn inspect<'a>(&'a self, key: &'a LockKey) -> LockFuture<'a, Option<StoredLock>> {
        self.treat(key, |_| {}, move |memory, key| memory.inspect(key))
    }
}

impl From<Faulty> for Node {
    fn from(node: Faulty) -> Self {
        Self(Arc::new(node))
    }
}

/// Returns the same nodes as another process sees them.
pub(super) fn elsewhere<const N: usize>(nodes: &[Faulty; N]) -> Nodes {
    nodes.each_ref().map(Faulty::replica).into()
}
