//! The promises of `docs/stability.md` that only running code can show. `api/` checks the others, and `./test compat` runs both.
//!
//! What these tests expect is what the releases did. If one fails, change the crate, and not the test.

#![allow(deprecated, reason = "what has been deprecated since a release must still work")]

mod acl;
mod audiences;
mod audit;
mod commands;
mod data;
mod examples;
mod fleet;
mod groups;
mod hedges;
mod idempotency;
mod invalidation;
mod jitter;
mod journal;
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
