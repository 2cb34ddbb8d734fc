//! A replica whose link to a [`Memory`] fails as a link to Redis can, on a paused clock.

use std::{
    future::pending,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use tokio::time::{Instant, sleep};
use tower_singleflight::{
    Key,
    backend::{
        AnyBackend, Backend, BackendError, Begin, Begun, Completed, ErrorKind, Extras, Fence, Found, Memory, Owner,
        ProcessState, Reason, Record, Renewed, Watches,
        permits::{PermitStore, Reply, Report},
        transport::{Address, Offered, Port, Sent, Transport},
    },
};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Link {
    #[default]
    Up,
    /// Commands never return.
    Hung,
    /// Commands fail after this time.
    FailsAfter(Duration),
}

#[derive(Clone)]
pub(crate) struct FaultyBackend {
    process_state: ProcessState,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
pub(crate) struct State {
    pub(crate) memory: Memory,
    pub(crate) link: Link,
    pub(crate) loses_notices: bool,
    /// The time that each byte of a streamed body takes.
    pub(crate) time_per_byte: Duration,
    pub(crate) upkeep_interval: Duration,
    /// The time and the lease of each begin and renewal.
    pub(crate) asked: Vec<(Instant, Duration)>,
}

impl FaultyBackend {
    /// Returns another replica on the store of `memory`.
    pub(crate) fn on(memory: &Memory) -> Self {
        let memory = memory.replica();
        let process_state = memory.process_state().clone();
        Self { process_state, state: Arc::new(Mutex::new(State { memory, ..State::default() })) }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    async fn memory(&self) -> Result<Memory, BackendError> {
        let link = self.state().link;
        match link {
            Link::Up => Ok(self.state().memory.clone()),
            Link::Hung => pending().await,
            Link::FailsAfter(time) => {
                sleep(time).await;
                Err(BackendError::new(ErrorKind::Unavailable, "the link is down"))
            }
        }
    }
}

impl Backend for FaultyBackend {
    fn process_state(&self) -> &ProcessState {
        &self.process_state
    }

    async fn begin(&self, key: &Key, begin: Begin) -> Result<Begun, BackendError> {
        self.state().asked.push((Instant::now(), begin.lease));
        let begun = self.memory().await?.begin(key, begin).await?;
        let loses_notices = self.state().loses_notices;
        Ok(begun.map(|found| found, |watch| if loses_notices { Watches::default().arm(key) } else { watch }))
    }

    async fn renew(&self, key: &Key, owner: Owner, lease: Duration) -> Result<Renewed, BackendError> {
        self.state().asked.push((Instant::now(), lease));
        self.memory().await?.renew(key, owner, lease).await
    }

    async fn complete(&self, key: &Key, owner: Owner, fence: Fence, done: Record) -> Result<Completed, BackendError> {
        self.memory().await?.complete(key, owner, fence, done).await
    }

    async fn abort(&self, key: &Key, owner: Owner, reason: Reason) -> Result<(), BackendError> {
        self.memory().await?.abort(key, owner, reason).await
    }

    async fn invalidate(&self, key: &Key) -> Result<(), BackendError> {
        self.memory().await?.invalidate(key).await
    }

    async fn put(&self, key: &Key, record: Record) -> Result<(), BackendError> {
        self.memory().await?.put(key, record).await
    }

    async fn get(&self, key: &Key) -> Result<Option<Found>, BackendError> {
        self.memory().await?.get(key).await
    }

    fn into_any_backend(self) -> AnyBackend {
        AnyBackend::new(self.clone(), self)
    }
}

impl Extras for FaultyBackend {
    fn upkeep_interval(&self) -> Duration {
        self.state().upkeep_interval
    }

    fn transport(&self) -> Option<Arc<dyn Transport>> {
        Some(Arc::new(self.clone()))
    }

    fn permit_store(&self) -> Option<Arc<dyn PermitStore>> {
        Some(Arc::new(self.clone()))
    }
}

impl PermitStore for FaultyBackend {
    fn port(&self) -> Port {
        self.state().memory.port()
    }

    fn report<'a>(&'a self, limit: &'a Key, port: u64, report: &'a Report) -> Sent<'a, Reply> {
        Box::pin(async move { self.memory().await?.report(limit, port, report).await })
    }
}

impl Transport for FaultyBackend {
    fn listen<'a>(&'a self, key: &'a Key) -> Sent<'a, Port> {
        Box::pin(async move { self.memory().await?.listen(key).await })
    }

    fn offer<'a>(&'a self, key: &'a Key, fence: Fence, head: Record, served: usize) -> Sent<'a, Offered> {
        Box::pin(async move { self.memory().await?.offer(key, fence, head, served).await })
    }

    fn send<'a>(&'a self, key: &'a Key, to: Address, number: u64, packet: Bytes) -> Sent<'a, bool> {
        Box::pin(async move {
            let time = self.state().time_per_byte * u32::try_from(packet.len()).unwrap();
            sleep(time).await;
            self.memory().await?.send(key, to, number, packet).await
        })
    }

    fn fetch<'a>(&'a self, key: &'a Key, at: Address, number: u64) -> Sent<'a, Option<Bytes>> {
        Box::pin(async move { self.memory().await?.fetch(key, at, number).await })
    }

    fn discard<'a>(&'a self, key: &'a Key, at: Address, numbers: Vec<u64>) -> Sent<'a, ()> {
        Box::pin(async move { self.memory().await?.discard(key, at, numbers).await })
    }
}
