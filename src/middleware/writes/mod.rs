//! Requests that change something: they invalidate cached responses, and the response to a `POST` may be stored.

mod affected;
mod call;
pub(super) mod change;
mod ending;
mod outer_commit;
#[cfg(feature = "idempotency")]
pub(super) mod outliving;
mod posted;
mod target;
