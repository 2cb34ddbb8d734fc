//! Carries a body from the spool of its leader to a spool on another replica, while it is produced.
//!
//! The leader opens an [`Outlet`] and offers its address with the head of the response. A replica that follows opens a *mirror*, and asks
//! for the body. Each mirror has its own sender, which is one more reader of the leader's spool. `docs/internals/streams.md` has the
//! reasons.

mod head;
#[expect(clippy::disallowed_methods, reason = "measures how long a mirror accepts readers")]
mod mirror;
mod outlet;
#[cfg_attr(test, expect(clippy::disallowed_methods, reason = "the tests need a start"))]
mod pace;
pub(super) mod packet;
#[expect(clippy::disallowed_methods, reason = "measures the silence of a mirror")]
mod sender;

pub(super) use self::{
    head::StreamHead,
    mirror::Mirrors,
    outlet::{Outlet, Outlets},
};
