//! The promises of `docs/stability.md` that `cargo-semver-checks` cannot see. `./test compat` runs both.
//!
//! What these tests expect is what the release did. If one fails, change the crate, and not the test.

#![allow(deprecated, reason = "what has been deprecated since the release must still work")]

mod acl;
mod commands;
mod data;
mod examples;
mod fleet;
mod metrics;
mod process;
mod samples;
#[path = "../live/support/mod.rs"]
#[allow(dead_code, reason = "the live tests use the other helpers")]
mod support;
