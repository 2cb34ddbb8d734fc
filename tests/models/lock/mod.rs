//! The promises of a lock, checked over every interleaving of two contenders and one, two or three nodes.
//!
//! # The model
//!
//! - Every node is a real [`Lock`](crate::protocol::lock::Lock) with its own clock. Every contender uses real
//!   [`QuorumVotes`](crate::protocol::quorum::QuorumVotes) and a real [`LockValidity`](crate::protocol::quorum::LockValidity).
//! - An attempt asks all nodes. A failed attempt is undone on all nodes that did not refuse it. A holder extends, shortens and
//!   releases the lock, with one request at a time.
//! - A contender uses the same token for all its attempts, which is the worst case for late requests.
//! - A refused contender that waits is queued. A release grants it the lock with a message, which arrives at any time or never.
//!   An inbox may be unreachable. A quorum of grants to the last attempt is a lock, counted from the time of the attempt.
//! - A waiting contender may try again or give up at any time.
//! - A connection keeps the order of its requests. A request that takes longer than a tick belongs to a replaced connection, and
//!   may arrive after any newer one. One that is sent again arrives twice, and only the first answer has a receiver.
//! - A request that is not sent, because the connection is down, has no answer and no effect. Its sender knows this.
//!
//! Every configuration is explored completely. It limits the faults, the attempts, the extensions and the time. A lease takes
//! three ticks, one of which is reserved for drift. One clock may advance one tick too far: the greatest allowed drift.
//!
//! # The promises
//!
//! The checker records the holders itself, and compares every step with its record:
//!
//! | promise | broken when |
//! |---|---|
//! | L1 | two contenders hold the lock at the same time |
//! | L2 | the fence of a holder is not greater than that of an earlier one. On several nodes this applies to fences that were raised while their holder was valid |
//! | L3 | a release, an undo or an extension changes the lock of another holder, or a late request changes the effect of a newer one |
//! | L4 | a validity that has ended begins again, or one begins after its end |
//! | L5 | a free lock is held again without an acquisition |
//! | L6 | in a final state, a contender is stuck, a node is held although nothing went wrong, state never expires, or the lock cannot be acquired |
//!
//! The model assumes that clocks drift by no more than the reserved time, and that a node does not lose a lock that it has
//! granted.

mod contender;
mod event;
mod mutants;
mod mutation;
mod node;
mod runs;
mod step;
mod waiter;
mod world;
