//! The programs of `tests/default` at the release, with the default features. `tests/compat/run` checks that they are unchanged.

#![allow(deprecated, reason = "programs of the release may use what has been deprecated since")]

mod group;
mod http;
mod locks;
