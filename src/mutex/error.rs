//! Errors of locks.

use std::{error::Error as StdError, fmt, time::Duration};

use thiserror::Error;

use crate::backend::{BackendError, ErrorKind};

/// An error returned by a lock operation.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum LockError {
    /// Another holder has the lock.
    #[error("the lock is {0}")]
    Taken(Taken),
    /// The lease expired before it was extended. Another holder may have the lock by now.
    #[error(
        "the lock has expired before it was extended; set a longer ttl if Redis was unreachable or the process was paused, use \
         spawn_blocking if code blocks the runtime, or turn on auto_renew if it is off"
    )]
    Expired,
    /// The nodes no longer hold the lock for this token, although its lease had not expired. Either the lock was deleted or the
    /// nodes lost their data.
    #[error("the lock was lost before its lease ended: it was deleted, or the nodes lost their data")]
    NotHeld,
    /// Too few nodes completed the operation, for reasons other than another holder.
    ///
    /// This error does not tell whether the lock is free.
    #[error("{0}")]
    Quorum(QuorumError),
    /// The lock was not acquired within the caller's timeout.
    #[error("the lock was not acquired within {waited:?}")]
    TimedOut {
        /// The timeout.
        waited: Duration,
        /// The error of the last attempt, or the local holder that the caller waited for.
        #[source]
        last: Option<Box<LockError>>,
    },
    /// The operation ended before its result was known: the retry policy gave up, or the runtime is shutting down.
    #[error("the lock operation was cancelled: the retry policy gave up, or the runtime is shutting down")]
    Cancelled,
}

/// Details of a lock that another holder has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Taken {
    /// The [metadata](crate::Mutex::metadata) of the holder.
    pub holder: Option<String>,
    /// The time after which the lock could be free if it is neither released nor extended. `None` if it is unknown, because
    /// other tasks of this process wait for the lock.
    pub expires_in: Option<Duration>,
    /// The indices of the nodes that refused. Empty if the holder is in this process, because no node was asked.
    pub nodes: Vec<usize>,
}

impl fmt::Display for Taken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("taken")?;
        if let Some(holder) = &self.holder {
            write!(f, " by {holder}")?;
        }
        if let Some(left) = self.expires_in {
            write!(f, ", for at most {} ms unless it is extended", left.as_millis())?;
        }
        Ok(())
    }
}

/// The per-node outcomes of an operation that did not reach a quorum.
#[derive(Debug)]
#[non_exhaustive]
pub struct QuorumError {
    /// The number of nodes in a quorum.
    pub needed: usize,
    /// The outcome of each node, in the order of the nodes.
    pub nodes: Vec<NodeOutcome>,
}

impl QuorumError {
    /// Returns the same error for another caller.
    pub(super) fn duplicate(&self) -> Self {
        let nodes = self.nodes.iter().map(|outcome| match outcome {
            NodeOutcome::Done => NodeOutcome::Done,
            NodeOutcome::Refused => NodeOutcome::Refused,
            NodeOutcome::TimedOut => NodeOutcome::TimedOut,
            NodeOutcome::Failed(error) => NodeOutcome::Failed(error.duplicate()),
            NodeOutcome::Undecided => NodeOutcome::Undecided,
        });
        Self { needed: self.needed, nodes: nodes.collect() }
    }

    /// Returns whether every further attempt fails until a setting is changed.
    pub(super) fn is_misconfigured(&self) -> bool {
        let is_misconfigured =
            |outcome: &&NodeOutcome| matches!(outcome, NodeOutcome::Failed(error) if error.kind() == ErrorKind::Config);
        self.nodes.iter().filter(is_misconfigured).count() > self.nodes.len() - self.needed
    }
}

/// Has no source: `Display` contains the errors of all nodes.
impl StdError for QuorumError {}

/// The outcome of a request to one node.
#[derive(Debug)]
#[non_exhaustive]
pub enum NodeOutcome {
    /// The node completed the request.
    Done,
    /// The node refused: another holder has the lock, or the caller does not hold it.
    Refused,
    /// The node did not answer within a tenth of the [TTL](crate::Mutex::ttl).
    TimedOut,
    /// The node could not be reached, or returned an error.
    Failed(BackendError),
    /// The operation ended before the node answered.
    Undecided,
}

impl fmt::Display for QuorumError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let [outcome] = &self.nodes[..] {
            return write!(f, "the node of the lock {outcome}");
        }
        let done = self.nodes.iter().filter(|outcome| matches!(outcome, NodeOutcome::Done)).count();
        write!(f, "{done} of {} nodes succeeded, and {} were needed: ", self.nodes.len(), self.needed)?;
        for (node, outcome) in self.nodes.iter().enumerate() {
            write!(f, "{}node {node} {outcome}", if node > 0 { ", " } else { "" })?;
        }
        Ok(())
    }
}

impl fmt::Display for NodeOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Done => f.write_str("succeeded"),
            Self::Refused => f.write_str("refused"),
            Self::TimedOut => f.write_str("did not answer in time"),
            Self::Failed(error) => {
                write!(f, "failed ({error}")?;
                let mut source = error.source();
                while let Some(cause) = source {
                    write!(f, ": {cause}")?;
                    source = cause.source();
                }
                f.write_str(")")
            }
            Self::Undecided => f.write_str("had not answered yet"),
        }
    }
}

/// The reason why a string is not a valid [`Token`](super::Token).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum TokenError {
    /// The string is empty.
    #[error("the token is empty; use a unique text")]
    Empty,
    /// The string is too long to be sent with every request.
    #[error("the token has {length} bytes; use at most {max}")]
    TooLong {
        /// The length in bytes.
        length: usize,
        /// The maximum length in bytes.
        max: usize,
    },
}
