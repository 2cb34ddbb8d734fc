//! [`Mutex`]: a distributed lock. [The guide](crate::docs::locks) covers common tasks.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use tower_singleflight::{Mutex, backend::Memory};
//!
//! let mutex = Mutex::new(Memory::new(), "stock:7");
//! let left = mutex.with_lock(async || 41).await?;
//! assert_eq!(left, 41);
//!
//! let guard = mutex.lock().await?;
//! assert!(mutex.try_lock().await.is_err());
//! guard.unlock().await?;
//! # Ok(()) }
//! ```
//!
//! Use it for work that must not run at the same time as other work. For a job that must run only once, such as a nightly report, use
//! [`Group::run_strict`](crate::Group::run_strict).
//!
//! # Guarantees
//!
//! - At most one holder is [valid](MutexGuard::is_valid) at a time, provided that no node loses a lock it has granted, and that
//!   clock rates differ by no more than the [drift factor](Mutex::drift_factor).
//! - Callers acquire the lock in FIFO order, and releasing it wakes the next one. Dead and cancelled waiters are skipped.
//! - If the holder's process dies, the lock becomes free when its [TTL](Mutex::ttl) expires.
//! - With three or more independent nodes, the lock survives the loss of a minority of them ([Redlock]).
//!
//! A process that is paused for longer than the TTL may still write after it has lost the lock. A [fencing
//! token](MutexGuard::fence) lets the protected resource reject such writes.
//!
//! `docs/internals/locks.md` in the repository describes the protocol and its assumptions.
//!
//! [Redlock]: https://redis.io/docs/latest/develop/clients/patterns/distributed-locks/

mod acquisition;
mod attempts;
mod config;
mod context;
mod error;
mod guard;
mod held;
mod info;
mod inline_task;
mod local_queue;
mod lock;
mod node;
mod quorum_request;
mod retry;
#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the tests measure time on a paused clock")]
mod tests;
mod token;

pub use self::{
    error::{LockError, NodeOutcome, QuorumError, Taken, TokenError},
    guard::MutexGuard,
    info::LockInfo,
    lock::Mutex,
    node::{Node, Nodes},
    retry::Retry,
    token::Token,
};
pub use crate::protocol::lease::Fence;
