//! A limit of concurrent executions for the whole fleet, as pure values. `docs/internals/permits.md` describes the protocol.
//!
//! The store has a [`Pool`] per limit, and each replica a [`Share`]. A replica reports its whole state: how many permits it holds, and who is
//! first in its queue. The pool gives each free permit to the replica with the longest wait, and tells it by message. Grants are a
//! running total, so a message or a report that is lost or repeated changes nothing that the next one does not mend.

mod messages;
mod overload;
mod pool;
mod queue;
mod share;
#[cfg(test)]
mod tests;

pub use self::{
    messages::{Claim, Grant, Leases, Reply, Report},
    pool::Pool,
    queue::{Demand, Lane, Priority, Ticket},
    share::Share,
};
