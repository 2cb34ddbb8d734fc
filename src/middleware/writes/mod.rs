//! Requests that change something: they invalidate cached responses, and the response to a `POST` may be stored.

mod affected;
mod call;
pub(super) mod change;
mod ending;
mod held_end;
#[expect(clippy::disallowed_methods, reason = "measures for how long a write is open")]
mod open;
#[cfg(feature = "idempotency")]
pub(super) mod outliving;
mod posted;
mod reach;
mod target;
