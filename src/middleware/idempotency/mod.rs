//! [`IdempotencyLayer`]: a retried `POST` takes effect once, on any replica.
//!
//! The [guide](crate::docs::idempotency) lists all responses, and says what Redis cannot promise.

mod handle;
mod layer;
#[expect(clippy::disallowed_methods, reason = "an owner is random, and renewals follow the clock")]
mod lease;
mod problem;
mod record;
mod request;
#[expect(clippy::disallowed_methods, reason = "measures how long a duplicate waits")]
mod service;
mod transaction;
mod unread;

pub use self::{
    handle::{IdempotencyHandle, KeyState},
    layer::IdempotencyLayer,
    request::IdempotencyKey,
    service::{Idempotency, IdempotentBody},
};
