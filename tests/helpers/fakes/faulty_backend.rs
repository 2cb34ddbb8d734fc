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
        ProcessState, Purge, Reason, Record, Renewed, Watch, Watches,
        permits::{PermitStore, Reply, Report},
        transport::{Address, Offered, Port, Sent, Transport},
    },
};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Link {
    #[default]
    Up,
    /// Commands never return.
    Hung,
    /// Commands fail after this time.
    FailsAfter(Duration),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Begin,
    Renew,
    Purge,
    Other,
}

/// The faults that a simulation draws at random. Each method defaults to no fault.
pub trait Network: Clone + Send + Sync + 'static {
    /// Carries a command to the store, where it runs, and carries its reply back.
    fn round_trip<T: Send>(
        &self,
        command: impl Future<Output = Result<T, BackendError>> + Send,
    ) -> impl Future<Output = Result<T, BackendError>> + Send {
        command
    }

    /// Returns whether the client has sent a `begin` twice, and receives the second reply.
    fn repeats_begin(&self) -> bool {
        false
    }

    /// Returns the notices that reach the replica.
    fn relay(&self, _key: &Key, notices: Watch) -> Watch {
        notices
    }

    /// Hands a packet of a streamed body to the store.
    fn send<'a>(&'a self, store: &'a Memory, key: &'a Key, to: Address, number: u64, packet: Bytes) -> Sent<'a, bool> {
        store.send(key, to, number, packet)
    }
}

impl Network for () {}

#[derive(Clone)]
pub struct FaultyBackend<N = ()> {
    pub network: N,
    process_state: ProcessState,
    state: Arc<Mutex<State>>,
}

/// The faults that a test switches on and off.
#[derive(Default)]
pub struct State {
    pub memory: Memory,
    pub link: Link,
    pub loses_notices: bool,
    /// The time that each byte of a streamed body takes.
    pub time_per_byte: Duration,
    pub upkeep_interval: Duration,
    /// The time and the lease of each begin and renewal.
    pub asked: Vec<(Instant, Duration)>,
    delay: Option<Box<dyn Fn(Operation) -> Duration + Send>>,
    can_purge: bool,
    has_extras: bool,
}

impl FaultyBackend {
    /// Returns another replica on the store of `memory`, which shares streams and permits.
    pub fn on(memory: &Memory) -> Self {
        Self::over(memory.replica(), ()).with_extras()
    }

    /// Returns a custom backend that can purge, and whose commands arrive after `delay`.
    pub fn slow(memory: Memory, delay: impl Fn(Operation) -> Duration + Send + 'static) -> Self {
        let backend = Self::over(memory, ());
        backend.state().delay = Some(Box::new(delay));
        backend.state().can_purge = true;
        backend
    }
}

impl<N: Network> FaultyBackend<N> {
    /// Returns a custom backend that can do only what [`Backend`] requires.
    pub fn over(memory: Memory, network: N) -> Self {
        let process_state = memory.process_state().clone();
        Self { network, process_state, state: Arc::new(Mutex::new(State { memory, ..State::default() })) }
    }

    /// Shares streams and permits with other replicas, as only the built-in backends do.
    pub fn with_extras(self) -> Self {
        self.state().has_extras = true;
        self
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    async fn memory(&self, operation: Operation) -> Result<Memory, BackendError> {
        let delay = self.state().delay.as_ref().map(|delay| delay(operation));
        if let Some(delay) = delay {
            sleep(delay).await;
        }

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

impl<N: Network> Backend for FaultyBackend<N> {
    fn process_state(&self) -> &ProcessState {
        &self.process_state
    }

    async fn begin(&self, key: &Key, begin: Begin) -> Result<Begun, BackendError> {
        self.state().asked.push((Instant::now(), begin.lease));
        let memory = self.memory(Operation::Begin).await?;
        let mut begun = self.network.round_trip(memory.begin(key, begin)).await?;
        if self.network.repeats_begin() {
            begun = memory.begin(key, begin).await?;
        }

        let loses_notices = self.state().loses_notices;
        let relay = |watch| if loses_notices { Watches::default().arm(key) } else { self.network.relay(key, watch) };
        Ok(begun.map(|found| found, relay))
    }

    async fn renew(&self, key: &Key, owner: Owner, lease: Duration) -> Result<Renewed, BackendError> {
        self.state().asked.push((Instant::now(), lease));
        self.network.round_trip(self.memory(Operation::Renew).await?.renew(key, owner, lease)).await
    }

    async fn complete(&self, key: &Key, owner: Owner, fence: Fence, done: Record) -> Result<Completed, BackendError> {
        self.network.round_trip(self.memory(Operation::Other).await?.complete(key, owner, fence, done)).await
    }

    async fn abort(&self, key: &Key, owner: Owner, reason: Reason) -> Result<(), BackendError> {
        self.network.round_trip(self.memory(Operation::Other).await?.abort(key, owner, reason)).await
    }

    async fn invalidate(&self, key: &Key) -> Result<(), BackendError> {
        self.network.round_trip(self.memory(Operation::Other).await?.invalidate(key)).await
    }

    async fn put(&self, key: &Key, record: Record) -> Result<(), BackendError> {
        self.network.round_trip(self.memory(Operation::Other).await?.put(key, record)).await
    }

    async fn purge(&self, purge: Purge) -> Result<(), BackendError> {
        if !self.state().can_purge {
            return Err(BackendError::new(ErrorKind::Config, "this backend has no purges"));
        }
        self.network.round_trip(self.memory(Operation::Purge).await?.purge(purge)).await
    }

    async fn get(&self, key: &Key) -> Result<Option<Found>, BackendError> {
        self.network.round_trip(self.memory(Operation::Other).await?.get(key)).await
    }

    fn into_any_backend(self) -> AnyBackend {
        AnyBackend::new(self.clone(), self)
    }
}

impl<N: Network> Extras for FaultyBackend<N> {
    /// So it shares pages with a plain `Memory`, and no seed depends on the id of the executable.
    fn is_in_process(&self) -> bool {
        true
    }

    fn upkeep_interval(&self) -> Duration {
        self.state().upkeep_interval
    }

    fn transport(&self) -> Option<Arc<dyn Transport>> {
        self.state().has_extras.then(|| Arc::new(self.clone()) as _)
    }

    fn permit_store(&self) -> Option<Arc<dyn PermitStore>> {
        self.state().has_extras.then(|| Arc::new(self.clone()) as _)
    }
}

impl<N: Network> PermitStore for FaultyBackend<N> {
    fn port(&self) -> Port {
        self.state().memory.port()
    }

    fn report<'a>(&'a self, limit: &'a Key, port: u64, report: &'a Report) -> Sent<'a, Reply> {
        Box::pin(async move { self.memory(Operation::Other).await?.report(limit, port, report).await })
    }
}

impl<N: Network> Transport for FaultyBackend<N> {
    fn listen<'a>(&'a self, key: &'a Key) -> Sent<'a, Port> {
        Box::pin(async move { self.memory(Operation::Other).await?.listen(key).await })
    }

    fn offer<'a>(&'a self, key: &'a Key, fence: Fence, head: Record, served: usize) -> Sent<'a, Offered> {
        Box::pin(async move {
            let memory = self.memory(Operation::Other).await?;
            self.network.round_trip(async { memory.offer(key, fence, head, served).await }).await
        })
    }

    fn send<'a>(&'a self, key: &'a Key, to: Address, number: u64, packet: Bytes) -> Sent<'a, bool> {
        Box::pin(async move {
            let time = self.state().time_per_byte * u32::try_from(packet.len()).unwrap();
            if !time.is_zero() {
                sleep(time).await;
            }
            self.network.send(&self.memory(Operation::Other).await?, key, to, number, packet).await
        })
    }

    fn fetch<'a>(&'a self, key: &'a Key, at: Address, number: u64) -> Sent<'a, Option<Bytes>> {
        Box::pin(async move { self.memory(Operation::Other).await?.fetch(key, at, number).await })
    }

    fn discard<'a>(&'a self, key: &'a Key, at: Address, numbers: Vec<u64>) -> Sent<'a, ()> {
        Box::pin(async move { self.memory(Operation::Other).await?.discard(key, at, numbers).await })
    }
}
