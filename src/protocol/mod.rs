//! The protocols of flights, locks, permits and idempotency keys as pure values: no IO, no clock, no randomness, no async.
//!
//! They are described in `protocol.md`, `locks.md`, `permits.md` and `idempotency.md` of `docs/internals`.
//!
//! The feature `models` belongs to the package in `tests/models`, which compiles this module beside its exhaustive model checks. It adds
//! a few methods with which they inspect or break a private state.

#[cfg(any(feature = "idempotency", feature = "models"))]
pub mod attempts;
mod events;
pub mod flight;
pub mod lease;
pub mod lock;
#[cfg_attr(not(feature = "redis"), allow(dead_code, reason = "`Memory` needs no copies"))]
pub mod near;
pub mod permits;
pub mod purges;
pub mod quorum;
#[cfg_attr(not(feature = "redis"), allow(dead_code, reason = "`Memory` needs no guess"))]
pub mod records;
pub mod store;
pub mod time;
pub mod validity;
#[cfg_attr(not(feature = "redis"), allow(dead_code, reason = "`Memory` ends with its only writer"))]
pub mod writers;
pub mod writes;
