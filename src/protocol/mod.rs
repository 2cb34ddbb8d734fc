//! The protocols of flights and locks as pure values: no IO, no clock, no randomness, no async.
//!
//! They are described in `docs/internals/protocol.md` and `docs/internals/locks.md`.
//!
//! The feature `models` belongs to the package in `tests/models`, which compiles this module alone with its exhaustive model checks.

mod events;
#[cfg(feature = "models")]
mod explore;
pub mod flight;
pub mod lease;
pub mod lock;
#[cfg_attr(not(feature = "redis"), allow(dead_code, reason = "`Memory` needs no copies"))]
pub mod near;
pub mod purges;
pub mod quorum;
pub mod store;
pub mod time;

#[cfg(feature = "models")]
mod lock_model;
#[cfg(feature = "models")]
mod model;
