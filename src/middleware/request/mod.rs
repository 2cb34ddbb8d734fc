//! Requests: which ones are coalesced, and which of them are equal.

pub(super) mod audience;
pub(super) mod body_key;
pub(super) mod build;
pub(super) mod classify;
mod client_class;
pub(super) mod conditions;
pub(super) mod effect;
pub(super) mod gateway;
pub(super) mod grpc_key;
pub(super) mod grpc_message;
pub(super) mod header_kind;
#[expect(clippy::disallowed_methods, reason = "a verdict about a header expires")]
pub(super) mod header_sets;
pub(super) mod identity;
pub(super) mod key;
mod keyed_headers;
pub(super) mod methods;
pub(super) mod nesting;
pub(super) mod outline;
pub(super) mod paths;
pub(super) mod pattern;
mod platforms;
pub(super) mod position;
pub(super) mod probe;
pub(super) mod public;
pub(super) mod query;
mod route_id;
pub(super) mod route_name;
pub(super) mod route_pattern;
pub(super) mod sender;
pub(super) mod sent_headers;
pub(super) mod spelling;
pub(super) mod target;
