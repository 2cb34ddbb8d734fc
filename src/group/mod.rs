//! [`Group`]: singleflight and caching for any keyed work, across all replicas. [The guide](crate::docs::group) covers common
//! tasks.
//!
//! ```
//! # #[cfg(feature = "json")]
//! # #[tokio::main(flavor = "current_thread")] async fn main() {
//! use std::{convert::Infallible, time::Duration};
//! use tower_singleflight::{Group, backend::Memory};
//!
//! let users: Group<String, u64> = Group::new(Memory::new(), "users").keyed().ttl(Duration::from_secs(30));
//! let user = users.run(7, || async { Ok::<_, Infallible>("Ada".to_owned()) }).await.unwrap();
//! assert_eq!(user, "Ada");
//! # }
//! # #[cfg(not(feature = "json"))] fn main() {}
//! ```
//!
//! | call | use |
//! |---|---|
//! | [`run`](Group::run) | Runs the work once for all callers of a key, even if its caller leaves. With a [TTL](Group::ttl), later callers receive the cached value. |
//! | [`run_borrowed`](Group::run_borrowed) | The same for work that borrows its data, and stops when its caller leaves. |
//! | [`run_sharing_errors`](Group::run_sharing_errors) | Like `run`, and the waiting callers also receive the error of that execution. |
//! | [`run_many`](Group::run_many) | Batch-loads the missing values for many IDs with one query. |
//! | [`run_strict`](Group::run_strict) | Returns an error instead of running the work twice, for [jobs that run once](crate::docs::locks#a-nightly-job). |
//! | [`run_with_source`](Group::run_with_source) | Also returns the [`Source`] of the value. |
//! | [`write`](Group::write), [`write_many`](Group::write_many), [`write_tags`](Group::write_tags) | Runs a database write and invalidates its keys or tags, even if the caller is cancelled. |
//! | [`get`](Group::get), [`put`](Group::put), [`invalidate`](Group::invalidate) | Read, replace and delete cached values on all replicas. |
//!
//! `run` returns an error only to the caller whose work failed. One waiting caller then retries with its own work, and after a
//! second error all of them do.
//!
//! While Redis is unavailable, `run` fails open and coalesces the work within each process, whereas `run_strict` returns an
//! error.

mod config;
mod key;
mod key_type;
#[expect(clippy::disallowed_methods, reason = "measures how long a caller has waited for a read")]
mod run;
mod settings;
#[cfg(all(test, feature = "json"))]
#[expect(clippy::disallowed_methods, reason = "the tests measure on a paused clock")]
mod tests;
mod unshared;

pub use self::{
    key::GroupKey,
    key_type::{AnyKey, KeyOf},
    run::{Group, StrictError},
};
pub use crate::engine::{ExecutionLimit, Mode, RecentWrite, Shared, Source, Uncoordinated, UnknownMode};
