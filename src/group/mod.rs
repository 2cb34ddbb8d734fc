//! [`Group`]: singleflight and caching for any keyed work, across all replicas. [The guide](crate::docs::group) covers common
//! tasks.
//!
//! ```
//! # #[cfg(feature = "json")]
//! # #[tokio::main(flavor = "current_thread")] async fn main() {
//! use std::{convert::Infallible, time::Duration};
//! use tower_singleflight::{Group, backend::Memory};
//!
//! let users: Group<String> = Group::new(Memory::new(), "users").ttl(Duration::from_secs(30));
//! let user = users.run(7, || async { Ok::<_, Infallible>("Ada".to_owned()) }).await.unwrap();
//! assert_eq!(user, "Ada");
//! # }
//! # #[cfg(not(feature = "json"))] fn main() {}
//! ```
//!
//! | call | use |
//! |---|---|
//! | [`run`](Group::run) | Runs the work once for all callers of a key. With a [TTL](Group::ttl), later callers receive the cached value. |
//! | [`run_borrowed`](Group::run_borrowed) | Like `run`, for work that borrows from its caller, and ends when that caller leaves. |
//! | [`run_sharing_errors`](Group::run_sharing_errors) | Like `run`, and the waiting callers also receive the error of that execution. |
//! | [`run_many`](Group::run_many) | Batch-loads the missing values for many IDs with one query. |
//! | [`run_strict`](Group::run_strict) | Returns an error instead of running the work twice, for [jobs that run once](crate::docs::locks). |
//! | [`run_with_source`](Group::run_with_source) | Also returns the [`Source`] of the value. |
//! | [`write`](Group::write), [`write_many`](Group::write_many) | Runs a database write and invalidates its keys, even if the caller is cancelled. |
//! | [`get`](Group::get), [`put`](Group::put), [`invalidate`](Group::invalidate) | Read, replace and delete cached values on all replicas. |
//!
//! `run` returns an error only to the caller whose work failed. One waiting caller then retries with its own work, and after a
//! second error all of them do.
//!
//! While Redis is unavailable, `run` fails open and coalesces the work within each process, whereas `run_strict` returns an
//! error.

mod answer;
#[expect(clippy::disallowed_methods, reason = "notes the start of a query")]
mod batch;
mod budget;
mod config;
#[expect(clippy::disallowed_methods, reason = "the engine supplies the clock and the random owners of the protocol")]
mod engine;
#[expect(clippy::disallowed_methods, reason = "measures how long a read takes")]
mod hit;
mod jitter;
mod key;
mod limit;
mod mode;
#[expect(clippy::disallowed_methods, reason = "relates the age of a note to this clock")]
mod notes;
mod options;
mod recent;
mod recent_write;
mod rollout;
#[expect(clippy::disallowed_methods, reason = "measures how long a caller has waited for a read")]
mod run;
mod settings;
#[expect(clippy::disallowed_methods, reason = "a flight takes as long as the work of its request")]
mod shadow;
mod shutdown;
#[cfg(all(test, feature = "json"))]
#[expect(clippy::disallowed_methods, reason = "the tests measure on a paused clock")]
mod tests;
mod unshared;
mod used_tags;

#[cfg(feature = "admin")]
pub(crate) use self::engine::retries::{is_retried, purge};
#[cfg(feature = "idempotency")]
pub(crate) use self::shutdown::yield_to_shutdown;
pub(crate) use self::{
    answer::{Announce, Announcement, Answer, Hit, Read, Served, Start, StoredValue, Work, WorkResult},
    budget::{Budget, Reservation},
    engine::{
        Engine,
        call::{Call, CallKind},
        limiter::Limiter,
        local_flight::WaiterHandle,
        nesting::filling_cache,
        permitted::{HeldPermit, name_permit, release_permit, with_permit, with_spare_permit},
        retries::PurgeStatus,
        window::Window,
    },
    jitter::Jitter,
    mode::ModeSwitch,
    notes::{Notes, Unanswered},
    options::{MIN_LEASE_TTL, Options},
    recent::Recent,
    rollout::Rollout,
    shadow::{
        Fingerprint, Forecast, Hashes, Observed, Reporter, Sample, Shadow, Sharing, may_be_unordered, shadow_key,
        unordered_hash,
    },
    used_tags::UsedTags,
};
pub use self::{
    answer::{Shared, Source, Uncoordinated},
    key::GroupKey,
    limit::ExecutionLimit,
    mode::{Mode, UnknownMode},
    recent_write::RecentWrite,
    run::{Group, StrictError},
};
pub(crate) use crate::protocol::flight::{Ancestors, UNKNOWN_FLIGHT, is_refreshed_by};
