//! Bodies: limits, spools, and the body types that services see.

mod disk;
#[expect(clippy::disallowed_methods, reason = "measures how long a client waits")]
pub(super) mod follower;
pub(super) mod frames;
#[expect(clippy::disallowed_methods, reason = "measures how long a body takes")]
pub(super) mod recorder;
pub(super) mod reply_body;
pub(super) mod request_body;
pub(super) mod response_body;
#[expect(clippy::disallowed_methods, reason = "measures how long a body is silent")]
mod source;
pub(super) mod spool;
pub(super) mod storage;
#[expect(clippy::disallowed_methods, reason = "a body is observed until a deadline")]
pub(super) mod tap;
#[cfg(test)]
pub(super) mod test_body;
