//! Concurrent reads of small records as one `MGET`.
//!
//! Each command costs a system call, a timer and a reply. No read waits for the reply to another one: a batch contains the reads of
//! the tasks that were ready to run at the same time.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use redis::Value;
use tokio::{
    sync::{mpsc, oneshot},
    task::yield_now,
};

use super::{Connection, reply::body};
use crate::backend::redis::{data::purge_copy::PurgeCopy, error::Failure, local::Local};

/// The number of reads in flight that are sent alone. They save the detour through another task.
const MAX_ALONE: usize = 4;

/// The greatest number of records in a batch.
const MAX_RECORDS: usize = 32;

/// The size above which the bytes of a record cost more than its command.
const MAX_SIZE: usize = 8 * 1024;

/// The name of a record, and the caller that waits for it.
type QueuedRead = (String, oneshot::Sender<Result<Value, Failure>>);

/// The reads of records from one server.
pub(crate) struct BatchedReads {
    in_flight: AtomicUsize,
    /// `None` on a cluster, where a command reads only keys of one slot.
    queue: Option<mpsc::UnboundedSender<QueuedRead>>,
}

/// One read in flight, until it is dropped.
pub(crate) struct ReadGuard<'a>(&'a BatchedReads);

impl BatchedReads {
    /// Starts a task, which ends when this value is dropped.
    pub(crate) fn new(connection: &Arc<Connection>, local: &Local) -> Self {
        let queue = (!local.is_cluster()).then(|| {
            let (queue, reads) = mpsc::unbounded_channel();
            tokio::spawn(collect(reads, Arc::clone(connection), Arc::clone(&local.purges)));
            queue
        });
        Self { in_flight: AtomicUsize::new(0), queue }
    }

    /// Counts a read.
    pub(crate) fn start(&self) -> ReadGuard<'_> {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        ReadGuard(self)
    }
}

impl ReadGuard<'_> {
    /// Reads a record of this size in a batch. Returns `None` if the caller should read it alone.
    pub(crate) async fn in_batch(&self, size: usize, name: &str) -> Option<Result<Value, Failure>> {
        if size > MAX_SIZE || self.0.in_flight.load(Ordering::Relaxed) <= MAX_ALONE {
            return None;
        }
        let (caller, reply) = oneshot::channel();
        self.0.queue.as_ref()?.send((name.to_owned(), caller)).ok()?;
        reply.await.ok()
    }
}

impl Drop for ReadGuard<'_> {
    fn drop(&mut self) {
        self.0.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

async fn collect(mut reads: mpsc::UnboundedReceiver<QueuedRead>, connection: Arc<Connection>, purges: Arc<PurgeCopy>) {
    while let Some(first) = reads.recv().await {
        if reads.len() < MAX_RECORDS {
            // Other tasks that are ready add their reads.
            yield_now().await;
        }
        let others = std::iter::from_fn(|| reads.try_recv().ok());
        let batch = [first].into_iter().chain(others).take(MAX_RECORDS).collect();
        tokio::spawn(send(batch, Arc::clone(&connection), Arc::clone(&purges)));
    }
}

/// Reads the records and the head of the list of purges, and answers all callers.
async fn send(batch: Vec<QueuedRead>, connection: Arc<Connection>, purges: Arc<PurgeCopy>) {
    let mut command = redis::cmd("MGET");
    for name in batch.iter().map(|(name, _)| name).chain(&purges.head) {
        command.arg(name);
    }

    let gaps = purges.gaps();
    let failure = match connection.command(&command).await {
        Ok(Value::Array(mut records)) if records.len() == batch.len() + 1 => {
            purges.compare(records.pop().and_then(body), gaps);
            for ((_, caller), record) in batch.into_iter().zip(records) {
                // An error means that the caller has left.
                let _ = caller.send(Ok(record));
            }
            return;
        }
        Ok(reply) => Failure::unexpected_reply(&reply),
        Err(failure) => failure,
    };

    for (_, caller) in batch {
        let _ = caller.send(Err(failure.clone()));
    }
}
