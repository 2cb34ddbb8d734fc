//! The layer for gRPC.

mod advice;
mod calls;
mod deadlines;
mod differences;
mod failures;
mod message_keys;
mod misspelt;
mod rules;
mod settings;
mod streams;
pub(crate) mod support;
mod tonic;
mod uploads;
mod writes;
