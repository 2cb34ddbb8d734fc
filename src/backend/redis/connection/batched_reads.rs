//! Concurrent reads of small records as one `MGET`, which is followed by the reads of their variant epochs in the same round trip.
//!
//! Each command costs a system call, a timer and a reply. No read waits for the reply to another one: a batch contains the reads of
//! the tasks that were ready to run at the same time.

use std::{
    iter::once,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use redis::{Cmd, Value};
use tokio::{
    sync::{mpsc, oneshot},
    task::yield_now,
};

use super::{Connection, nil_for_other_type, reply::body};
use crate::backend::redis::{data::purge_copy::PurgeCopy, error::Failure, local::Local};

/// The number of reads in flight that are sent alone. They save the detour through another task.
const MAX_ALONE: usize = 4;

/// The greatest number of records in a batch.
const MAX_RECORDS: usize = 32;

/// The size above which the bytes of a record cost more than its command.
const MAX_SIZE: usize = 8 * 1024;

/// A record, and for a variant the reply to the read of its epoch.
pub(crate) type RecordReply = (Value, Option<Value>);

struct QueuedRead {
    name: String,
    read_epoch: Option<Cmd>,
    caller: oneshot::Sender<Result<RecordReply, Failure>>,
}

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
    pub(crate) async fn in_batch(
        &self,
        size: usize,
        name: &str,
        read_epoch: Option<&Cmd>,
    ) -> Option<Result<RecordReply, Failure>> {
        if size > MAX_SIZE || self.0.in_flight.load(Ordering::Relaxed) <= MAX_ALONE {
            return None;
        }
        let (caller, reply) = oneshot::channel();
        self.0
            .queue
            .as_ref()?
            .send(QueuedRead { name: name.to_owned(), read_epoch: read_epoch.cloned(), caller })
            .ok()?;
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

/// Sends a batch, and answers all its callers. An error of a channel means that its caller has left.
async fn send(mut batch: Vec<QueuedRead>, connection: Arc<Connection>, purges: Arc<PurgeCopy>) {
    match read(&mut batch, &connection, &purges).await {
        Ok(replies) => batch.into_iter().zip(replies).for_each(|(read, reply)| drop(read.caller.send(Ok(reply)))),
        Err(failure) => batch.into_iter().for_each(|read| drop(read.caller.send(Err(failure.clone())))),
    }
}

/// Reads the records and the head of the list of purges, and then the epochs.
async fn read(
    batch: &mut [QueuedRead],
    connection: &Connection,
    purges: &PurgeCopy,
) -> Result<Vec<RecordReply>, Failure> {
    let mut read_records = redis::cmd("MGET");
    for name in batch.iter().map(|read| &read.name).chain(&purges.head) {
        read_records.arg(name);
    }
    let are_variants: Vec<_> = batch.iter().map(|read| read.read_epoch.is_some()).collect();
    let commands: Vec<_> =
        once(read_records).chain(batch.iter_mut().filter_map(|read| read.read_epoch.take())).collect();

    let gaps = purges.gaps();
    let mut replies = connection.commands(commands).await?.into_iter().map(nil_for_other_type);
    let mut next = || replies.next().unwrap_or(Ok(Value::Nil));
    let mut records = match next()? {
        Value::Array(records) if records.len() == batch.len() + 1 => records,
        reply => return Err(Failure::unexpected_reply(&reply)),
    };
    purges.compare(records.pop().and_then(body), gaps);

    let with_epoch = |(record, is_variant): (_, bool)| Ok((record, is_variant.then(&mut next).transpose()?));
    records.into_iter().zip(are_variants).map(with_epoch).collect()
}
