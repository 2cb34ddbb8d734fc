//! Requests: which ones are coalesced, and which of them are equal.

pub(super) mod body_key;
pub(super) mod classify;
pub(super) mod conditions;
pub(super) mod grpc_key;
pub(super) mod header_kind;
pub(super) mod identity;
pub(super) mod key;
mod pattern;
pub(super) mod query;
pub(super) mod scan;
pub(super) mod target;
