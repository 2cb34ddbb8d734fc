//! Inspection of a lock.

use std::{sync::Arc, time::Duration};

use super::{config::Config, error::LockError};
use crate::{
    backend::lock::StoredLock,
    protocol::{lease::Fence, quorum::QuorumVotes},
};

/// Details of a held lock.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LockInfo {
    /// The [metadata](crate::Mutex::metadata) of the holder.
    pub metadata: Option<String>,
    /// The time after which the lock is free if it is not extended.
    pub expires_in: Duration,
    /// The holder's highest fencing token on any node.
    pub fence: Fence,
    /// The indices of the nodes that are known to hold the lock.
    pub nodes: Vec<usize>,
}

/// Asks the nodes for the holder. A node that does not answer could hold the lock for any token.
pub(super) async fn inspect(config: &Arc<Config>) -> Result<Option<LockInfo>, LockError> {
    let nodes = config.nodes.len();
    let quorum = QuorumVotes::new(nodes).quorum();
    let mut request = config.ask(|node, key| node.inspect(key));
    let (mut locks, mut answers) = (Vec::new(), 0);
    while let Some((node, answer)) = request.next_answer().await {
        let Some(answer) = answer else { continue };
        answers += 1;
        locks.extend(answer.map(|lock| (node, lock)));
        // Stops when no further answer can change the result.
        let held = most_common_holder(&locks).len();
        if held >= quorum || held + nodes - answers < quorum {
            break;
        }
    }
    let held = most_common_holder(&locks);
    // The remaining nodes are too few: the lock is free.
    if held.len() + nodes - answers < quorum {
        return Ok(None);
    }
    if answers < quorum {
        return Err(LockError::Quorum(request.error()));
    }
    Ok((!held.is_empty()).then(|| LockInfo::new(&held, quorum)))
}

/// Returns the locks with the token that most nodes hold the lock for.
fn most_common_holder(locks: &[(usize, StoredLock)]) -> Vec<&(usize, StoredLock)> {
    let with_token = |token| locks.iter().filter(|(_, other)| other.token == token).collect::<Vec<_>>();
    locks.iter().map(|(_, lock)| with_token(lock.token.clone())).max_by_key(Vec::len).unwrap_or_default()
}

impl LockInfo {
    fn new(held: &[&(usize, StoredLock)], quorum: usize) -> Self {
        let mut leases: Vec<_> = held.iter().map(|(_, lock)| lock.left).collect();
        // The lock ends when fewer nodes than a quorum hold it.
        leases.sort_unstable_by(|one, other| other.cmp(one));
        let mut nodes: Vec<_> = held.iter().map(|(node, _)| *node).collect();
        nodes.sort_unstable();
        Self {
            metadata: held[0].1.metadata.as_deref().map(str::to_owned),
            expires_in: leases[quorum.min(leases.len()) - 1],
            fence: held.iter().map(|(_, lock)| lock.fence).max().unwrap_or_default(),
            nodes,
        }
    }
}
