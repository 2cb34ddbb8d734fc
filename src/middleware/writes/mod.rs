//! Requests that change something: they invalidate cached responses, and the response to a `POST` may be stored.

mod call;
pub(super) mod change;
mod ending;
mod posted;
mod target;
