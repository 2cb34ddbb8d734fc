use std::{fmt, sync::Arc};

#[cfg(feature = "redis")]
use crate::backend::Redis;
use crate::backend::{Memory, MemoryOrRedis, lock::LockBackend};

/// A server that stores locks: a [`Redis`](crate::backend::Redis) handle or a [`Memory`].
///
/// Locks reuse the handle's existing connections.
#[derive(Clone)]
pub struct Node(pub(super) Arc<dyn LockBackend>);

/// The nodes of a [`Mutex`](crate::Mutex): one, or several independent ones.
///
/// Created from one handle, or from an array or a `Vec` of handles.
#[derive(Clone, Debug)]
pub struct Nodes(pub(super) Arc<[Node]>);

impl Nodes {
    /// Returns the positions of two nodes that are clones of one handle. Such a node would vote twice.
    pub(super) fn duplicate(&self) -> Option<(usize, usize)> {
        let same = |one: usize, other: usize| self.0[one].0.process_state().is(self.0[other].0.process_state());
        let count = self.0.len();
        (0..count).find_map(|one| (one + 1..count).find(|other| same(one, *other)).map(|other| (one, other)))
    }
}

#[cfg(feature = "redis")]
impl From<Redis> for Node {
    fn from(redis: Redis) -> Self {
        Self(Arc::new(redis))
    }
}

impl From<Memory> for Node {
    fn from(memory: Memory) -> Self {
        Self(Arc::new(memory))
    }
}

impl From<MemoryOrRedis> for Node {
    fn from(backend: MemoryOrRedis) -> Self {
        match backend {
            MemoryOrRedis::Memory(memory) => memory.into(),
            #[cfg(feature = "redis")]
            MemoryOrRedis::Redis(redis) => redis.into(),
        }
    }
}

impl<N: Into<Node>> From<N> for Nodes {
    fn from(node: N) -> Self {
        Self(Arc::new([node.into()]))
    }
}

impl<N: Into<Node>, const COUNT: usize> From<[N; COUNT]> for Nodes {
    fn from(nodes: [N; COUNT]) -> Self {
        Self(nodes.into_iter().map(Into::into).collect())
    }
}

impl<N: Into<Node>> From<Vec<N>> for Nodes {
    fn from(nodes: Vec<N>) -> Self {
        Self(nodes.into_iter().map(Into::into).collect())
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").finish_non_exhaustive()
    }
}
