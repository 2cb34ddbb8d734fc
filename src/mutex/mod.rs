//! [`Mutex`]: a lock for several processes. [The guide](crate::docs::locks) explains it by task.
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
//! - At most one holder is [valid](MutexGuard::is_valid) at a time, if no node loses a lock that it has granted, and clocks run at the
//!   same speed except for the [drift](Mutex::drift_factor).
//! - Callers receive the lock in FIFO order. Its release wakes the next one.
//! - If the process of the holder dies, the lock is free when its [TTL](Mutex::ttl) ends.
//! - With three or more independent nodes, the lock survives the loss of a minority of them ([Redlock]).
//!
//! A process that is paused for longer than the TTL may still write. A [fence](MutexGuard::fence) lets the target refuse that.
//!
//! [Redlock]: https://redis.io/docs/latest/develop/clients/patterns/distributed-locks/

mod acquisition;
mod cleanup;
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
mod settings;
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
