//! Backends that coordinate replicas and store results: the [`Backend`] trait, [`Memory`] for a single process, and [`Redis`] for
//! several. [`MemoryOrRedis`] chooses between the two at runtime. To write your own, see [custom
//! backends](crate::docs::custom_backends).
//!
//! For each key, a backend keeps at most one record (a stored result) and the state of the running flight. All operations are
//! atomic and safe to retry. They map to the usual operations of a singleflight store as follows:
//!
//! | operation | method |
//! |---|---|
//! | get the result and its TTL | [`Backend::get`], or [`Backend::begin`] returning [`Begun::Hit`] |
//! | set the result | [`Backend::put`] |
//! | try to lock | [`Backend::begin`] returning [`Begun::Lead`] |
//! | extend the lock | [`Backend::renew`] |
//! | unlock | [`Backend::abort`] |
//! | set the result and unlock | [`Backend::complete`] |
//! | delete | [`Backend::invalidate`] |
//! | delete by tag | [`Backend::purge`] |
//!
//! [`Begun::Hit`]: Begun
//! [`Begun::Lead`]: Begun

mod at_hand;
#[cfg(feature = "idempotency")]
#[doc(hidden)]
pub mod attempts;
mod backoff;
#[expect(clippy::disallowed_methods, reason = "compares the monotonic clock with the wall clock")]
pub(crate) mod clock;
#[cfg(any(test, feature = "contract"))]
#[cfg_attr(docsrs, doc(cfg(feature = "contract")))]
#[allow(clippy::unwrap_used, reason = "these are tests")]
pub mod contract;
mod erased;
mod error;
mod extras;
#[cfg(test)]
pub(crate) mod hooked;
mod interface;
#[expect(clippy::disallowed_methods, reason = "measures the time since a renewal")]
mod kept_lease;
mod ledger;
pub(crate) mod lock;
mod memory;
mod memory_or_redis;
#[cfg(feature = "redis")]
#[expect(clippy::disallowed_methods, reason = "measures the age of copies")]
mod near_cache;
#[expect(clippy::disallowed_methods, reason = "measures the time since a change")]
mod near_wait;
#[doc(hidden)]
pub mod outage;
#[expect(clippy::disallowed_methods, reason = "measures the delay of a timer")]
mod patient_timer;
#[doc(hidden)]
pub mod permits;
mod process_state;
mod purges;
mod record;
#[cfg(feature = "redis")]
pub mod redis;
mod tag_case;
#[doc(hidden)]
pub mod transport;
mod watch;
#[expect(clippy::disallowed_methods, reason = "measures the age of receipts")]
pub(crate) mod write_log;
#[expect(clippy::disallowed_methods, reason = "continues the clock of the store")]
mod written;

#[cfg(feature = "redis")]
use self::interface::BUDGET;
#[cfg(feature = "redis")]
pub(crate) use self::memory_or_redis::is_memory;
use self::purges::KnownPurges;
#[cfg(feature = "redis")]
pub use self::redis::Redis;
pub use self::{
    at_hand::AtHand,
    error::{BackendError, ErrorKind},
    interface::{Backend, Begun},
    memory::Memory,
    memory_or_redis::MemoryOrRedis,
    process_state::ProcessState,
    record::{Found, Record},
    watch::{Notice, Watch, Watches},
};
pub(crate) use self::{
    backoff::Backoff,
    ledger::Ledger,
    patient_timer::{PatientTimer, patient_timeout},
    record::FreshTime,
    tag_case::TagCase,
    written::Written,
};
#[doc(hidden)]
pub use self::{
    erased::AnyBackend,
    extras::{Extras, Handover, Superseded},
    kept_lease::{KeptLease, LeaderSign},
};
pub(crate) use crate::protocol::{
    near::BOUND as MAX_NEAR_CACHE_LAG,
    validity::{Provenance, Stamp, Subject, Use, Validity, Windows, WriteNumber},
    writes::{Write, WriteKind},
};
pub use crate::{
    monitor::TraceId,
    protocol::{
        lease::{Begin, Completed, Fence, Lifetimes, Owner, Reason, Renewed, Uncacheable},
        purges::{Purge, PurgeNumber, Tag, Tags},
    },
};
