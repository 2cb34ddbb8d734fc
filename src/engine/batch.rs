//! Loads the missing values of a batch of ids with one query.

use std::{
    collections::HashMap,
    hash::Hash,
    mem,
    panic::resume_unwind,
    sync::{Arc, OnceLock},
    time::Duration,
};

use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch},
    task::{JoinError, JoinHandle},
    time::Instant,
};

use super::{nesting::LedKeys, shutdown::yield_to_shutdown};
use crate::{backend::patient_timeout, monitor::in_current_span};

/// The number of ids that a batch reads or stores at a time. The commands of other callers wait behind no more than these.
const WINDOW: usize = 512;

/// The place of an id in the window while its value is stored. It is free when the last clone is dropped.
#[derive(Clone, Debug, Default)]
pub(crate) struct BatchPlace {
    window: Arc<OnceLock<OwnedSemaphorePermit>>,
    /// `None` if its query needs no permit.
    query: Option<QueryStart>,
}

/// The time at which a query has received its permit.
#[derive(Clone, Debug, Default)]
pub(crate) struct QueryStart(Arc<OnceLock<Instant>>);

impl BatchPlace {
    /// Returns since when its query works, if that had to queue. It is now while the query still waits.
    pub(super) fn query_start(&self) -> Option<Instant> {
        Some(self.query.as_ref()?.0.get().copied().unwrap_or_else(Instant::now))
    }
}

impl QueryStart {
    pub(crate) fn set(&self) {
        self.0.get_or_init(Instant::now);
    }
}

/// The reason why work that runs apart from its flight, such as the query of a batch, returned no value for a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NotLoaded {
    /// The query succeeded without a value for the id.
    Absent,
    /// The work failed.
    Failed,
    /// The query had started without the id, and another one beside it would multiply the load on a failing database. Or the caller
    /// of borrowed work has left.
    Late,
}

/// Marks one id of a batch as undecided while its flight waits for an answer of the store.
///
/// A query starts when no id is undecided, and then contains every id that this caller has to load.
#[derive(Debug)]
pub(crate) struct BatchTicket {
    undecided: Arc<watch::Sender<usize>>,
    is_undecided: bool,
    /// Its place in the window, until the store has answered for the first time.
    reading: Option<OwnedSemaphorePermit>,
    pub(crate) place: BatchPlace,
}

impl BatchTicket {
    pub(super) fn set_undecided(&mut self, is_undecided: bool) {
        self.reading.take_if(|_| !is_undecided);
        if self.is_undecided != is_undecided {
            self.is_undecided = is_undecided;
            self.undecided.send_modify(|count| if is_undecided { *count += 1 } else { *count -= 1 });
        }
    }
}

impl Drop for BatchTicket {
    fn drop(&mut self) {
        self.set_undecided(false);
    }
}

/// An id that the caller of a batch has to load. Dropping the reply reports a failed query.
struct Request<K, T> {
    id: K,
    reply: oneshot::Sender<Result<T, NotLoaded>>,
    led: LedKeys,
    place: BatchPlace,
}

/// Sends ids to the task that loads them.
pub(crate) struct Loader<K, T>(mpsc::UnboundedSender<Request<K, T>>);

impl<K, T> Clone for Loader<K, T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<K, T> Loader<K, T> {
    /// Requests `id` immediately. The returned future waits for the query.
    pub(crate) fn load(&self, id: K, place: BatchPlace) -> impl Future<Output = Result<T, NotLoaded>> + Send + use<K, T>
    where
        T: Send,
    {
        let (reply, loaded) = oneshot::channel();
        // If the task is gone, the reply is dropped with the request.
        let _ = self.0.send(Request { id, reply, led: LedKeys::current(), place });
        async { loaded.await.unwrap_or(Err(NotLoaded::Failed)) }
    }
}

/// The query of one batch.
pub(crate) struct Query<E> {
    undecided: Arc<watch::Sender<usize>>,
    window: Arc<Semaphore>,
    failures: mpsc::UnboundedReceiver<Result<E, JoinError>>,
    task: JoinHandle<()>,
    start: Option<QueryStart>,
}

impl<E: Send + 'static> Query<E> {
    /// Starts a task that calls `load` once, with the requested ids. It ends when every [`Loader`] is dropped. If the store
    /// accepts no value for `patience`, the caller no longer waits for it.
    pub(crate) fn start<K, T, F, Fut, V>(load: F, patience: Duration, start: Option<QueryStart>) -> (Self, Loader<K, T>)
    where
        K: Clone + Eq + Hash + Send + 'static,
        T: Send + 'static,
        F: FnOnce(Vec<K>) -> Fut + Send + 'static,
        Fut: Future<Output = Result<V, E>> + Send + 'static,
        V: IntoIterator<Item = (K, T)> + 'static,
    {
        let (requests, received) = mpsc::unbounded_channel();
        let (failed, failures) = mpsc::unbounded_channel();
        let (undecided, count) = watch::channel(0);
        let window = Arc::new(Semaphore::new(WINDOW));
        let replies = Replies { window: Arc::clone(&window), patience, failures: failed };
        let task = tokio::spawn(in_current_span(run(received, count, load, replies)));
        (Self { undecided: Arc::new(undecided), window, failures, task, start }, Loader(requests))
    }

    /// Returns the ticket of an id that is undecided until its flight reports otherwise.
    pub(crate) fn ticket(&self) -> BatchTicket {
        let mut ticket = BatchTicket {
            undecided: Arc::clone(&self.undecided),
            is_undecided: false,
            reading: None,
            place: BatchPlace { query: self.start.clone(), ..BatchPlace::default() },
        };
        ticket.set_undecided(true);
        ticket
    }

    /// Like [`ticket`](Self::ticket), as soon as the window has room for another id. Each id leaves it within the budget of the store.
    pub(crate) async fn next_ticket(&self) -> BatchTicket {
        let reading = Arc::clone(&self.window).acquire_owned().await.ok();
        let mut ticket = self.ticket();
        ticket.reading = reading;
        ticket
    }

    /// Resumes a panic of the query, which stale values must not hide as they hide an error.
    pub(crate) async fn resume_panic(mut self) {
        if let Ok(Err(panicked)) = self.failures.try_recv() {
            resume(panicked).await;
        }
    }

    /// Returns the error of the query, or resumes its panic.
    pub(crate) async fn into_error(mut self) -> E {
        match self.failures.recv().await {
            Some(Ok(error)) => error,
            Some(Err(panicked)) => resume(panicked).await,
            None => resume(self.task.await.expect_err("a failed query reports its error")).await,
        }
    }
}

/// Continues the panic of a task in its caller.
pub(crate) async fn resume(error: JoinError) -> ! {
    match error.try_into_panic() {
        Ok(panic) => resume_unwind(panic),
        Err(_) => {
            yield_to_shutdown().await;
            panic!("the tokio runtime was shut down while a batch was loaded")
        }
    }
}

async fn run<K, T, F, Fut, V, E>(
    mut requests: mpsc::UnboundedReceiver<Request<K, T>>,
    mut undecided: watch::Receiver<usize>,
    load: F,
    replies: Replies<E>,
) where
    K: Clone + Eq + Hash + Send + 'static,
    T: Send + 'static,
    F: FnOnce(Vec<K>) -> Fut + Send + 'static,
    Fut: Future<Output = Result<V, E>> + Send + 'static,
    V: IntoIterator<Item = (K, T)> + 'static,
    E: Send + 'static,
{
    if let Some(first) = requests.recv().await {
        // An error means that the batch has no undecided id, because all its tickets are dropped.
        let _ = undecided.wait_for(|count| *count == 0).await;
        let mut missing = vec![first];
        while let Ok(next) = requests.try_recv() {
            missing.push(next);
        }
        let led = LedKeys::merged(missing.iter_mut().map(|request| mem::take(&mut request.led)));
        let query = load(missing.iter().map(|request| request.id.clone()).collect());
        let values = tokio::spawn(led.carry(in_current_span(async { Ok(query.await?.into_iter().collect()) })));
        tokio::spawn(replies.send(missing, values));
    }
    while let Some(late) = requests.recv().await {
        let _ = late.reply.send(Err(NotLoaded::Late));
    }
}

/// The way of results back to their ids.
struct Replies<E> {
    window: Arc<Semaphore>,
    patience: Duration,
    failures: mpsc::UnboundedSender<Result<E, JoinError>>,
}

impl<E> Replies<E> {
    /// Sends each id its value. A failure is recorded before the replies are dropped.
    async fn send<K: Eq + Hash, T>(self, missing: Vec<Request<K, T>>, values: JoinHandle<Result<HashMap<K, T>, E>>) {
        let Self { window, patience, failures } = self;
        let mut values = match values.await {
            Ok(Ok(values)) => Some(values),
            Ok(Err(error)) => failures.send(Ok(error)).ok().and(None),
            Err(panicked) => failures.send(Err(panicked)).ok().and(None),
        };

        // The flight of each id then tells the store, whether it has a value or not.
        for Request { id, reply, place, .. } in missing {
            match patient_timeout(patience, Arc::clone(&window).acquire_owned()).await {
                Some(Ok(permit)) => drop(place.window.set(permit)),
                _ => window.close(),
            }
            if let Some(values) = &mut values {
                let _ = reply.send(values.remove(&id).ok_or(NotLoaded::Absent));
            }
        }
    }
}
