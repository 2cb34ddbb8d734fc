//! The invariants of the protocol, checked over every interleaving of a small fleet.
//!
//! The model contains one [`Slot`](crate::protocol::store::Slot), two replicas with their [`Flight`](crate::protocol::flight::Flight)s, two or
//! three callers, and the network between them. Requests, replies and notices arrive in any order and with any delay. A
//! driver executes the commands of a flight as the real one does. Each configuration is explored completely, with a limited
//! number of faults. After its horizon there are no new callers and no faults, and everything must end.
//!
//! The checker keeps a ledger: the leader and its deadline, the inboxes that must be notified, and the work
//! behind each value. It compares every step with the ledger:
//!
//! | invariant | violated if |
//! |---|---|
//! | I1 | a record is stored, or refused, against the owner and fence in the ledger |
//! | I2 | `renew`, `complete` or `abort` of another owner changes the slot, or reports success |
//! | I3 | `begin` grants a lease while another one in the ledger is valid |
//! | I4 | a caller or a flight remains when nothing more can happen; a world is reachable from itself; or a living leader is replaced although no request is late |
//! | I5 | a record that is not fresh reaches a caller that joined after it was stored, apart from the delay of the reply or notice |
//! | I6 | I4, with every notice lost (`deaf`) |
//! | I7 | work runs twice; `NotShared` reaches another caller; or a caller is refused, released or poisoned without a reason |
//! | I9 | a fence is issued twice, or the fence of the record decreases |
//! | I10 | a failure is stored, or reaches a caller that joined after the work began, or before others have tried |
//! | stored | a result is stored that no caller needs, or is not stored although a replica waits for it |
//! | I11 | a result older than an invalidation is stored, or reaches a caller that arrived after it. Where the store did not answer its flight in time: after the notice |
//! | I12 | a caller that was confirmed for a flight of another replica does not receive its result after an invalidation has superseded it, although no message is late (`punctual`) |
//! | I14 | work starts beside a job, or a job whose caller has left is cancelled before its time limit or outlives it |
//! | hedge | a hedge starts although no caller has left, or for a strict caller; or a flight with one fence runs more than two executions at a time |
//! | notices | an operation notifies other inboxes than those in the ledger |
//! | once, value, strict | a caller is answered twice; a value has no work; a strict caller must run its work, or another caller is refused |
//!
//! I8 is enforced by the compiler: the two clocks are two types.

mod answer;
mod driver;
mod event;
mod mutants;
mod mutation;
mod runs;
mod step;
mod store;
mod world;
