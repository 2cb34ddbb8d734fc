//! The promises of "Stability" in `docs/guarantees.md` that only running code can show. `api/` checks the others, and `./test release` runs both.
//!
//! What these tests expect is what the release does. If one fails, change the crate, or list the break in `breaks.rs`.

mod acl;
mod audiences;
mod breaks;
mod commands;
mod data;
mod examples;
mod fixture;
mod fleet;
mod groups;
mod idempotency;
mod invalidation;
mod journal;
mod lasting;
mod metrics;
mod nesting;
mod observe;
mod permits;
mod process;
mod purges;
mod release;
mod samples;
mod settings;
mod shadow;
mod streams;
mod unfinished;
mod upgrade;
mod writers;
