//! The HTTP rules for storing and reusing responses: RFC 9111 (caching), RFC 9110 (dates, conditions, ranges), RFC 5861
//! (stale content), RFC 9213 (targeted cache control) and RFC 9875 (groups); and the wire format of gRPC.
//!
//! All functions are pure: clocks, stores and settings are arguments. If an RFC leaves a choice, this module takes the
//! stricter one, and a comment names it.

pub(crate) mod authority;
pub(crate) mod cache_control;
pub(crate) mod conditional;
pub(crate) mod date;
mod directives;
pub(crate) mod downstream;
pub(crate) mod freshness;
pub(crate) mod grpc;
pub(crate) mod headers;
pub(crate) mod normalize;
pub(crate) mod partial;
pub(crate) mod range;
pub(crate) mod reference;
pub(crate) mod revalidation;
pub(crate) mod shareable;
pub(crate) mod status;
pub(crate) mod tags;
mod targeted;
pub(crate) mod validators;
pub(crate) mod vary;
pub(crate) mod write_outcome;
