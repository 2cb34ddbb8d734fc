//! Bodies: limits, buffers, and the body types that services see.

pub(super) mod buffer;
pub(super) mod empty;
mod frames;
mod open_body;
pub(super) mod recorder;
mod relay;
pub(super) mod request_body;
pub(super) mod response_body;
#[cfg(test)]
pub(super) mod test_body;
