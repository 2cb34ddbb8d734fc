//! The layer for gRPC.

mod calls;
mod deadlines;
mod failures;
mod settings;
mod streams;
pub(crate) mod support;
mod tonic;
