//! The time after a write, in which the database may not show it yet.
//!
//! A write opens a *window* for its key or tag. A result whose work begins in that window is *provisional*: it is fresh for about as
//! long as the write is old. So a result is stale for about twice the real replication lag, and a hot key costs one execution each time
//! the age of the write doubles.
//!
//! Some writes also *expire* the results from before them, instead of removing them.

mod doubt;
mod effects;
mod history;
mod open;
#[cfg(test)]
mod tests;

pub use self::{
    doubt::Doubt,
    effects::{DEFAULT_WINDOW, Expiry, Write, WriteKind, Writes, derived_fresh_time, expire},
    history::History,
    open::{MARK_LIFETIME, OPEN_LEASE, OpenTags, OpenWrites, mark},
};
