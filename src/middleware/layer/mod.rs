//! What an application holds: the two layers with their settings, and the handle.

pub(super) mod grpc;
pub(super) mod handle;
pub(super) mod http;
#[cfg(feature = "admin")]
#[expect(clippy::disallowed_methods, reason = "shows the age of responses")]
pub(super) mod inspect;
