//! Coalesces a request with others for the same key.

mod broadcast;
pub(super) mod bypass;
mod flight;
mod follow;
pub(super) mod hit;
mod leader;
mod lookup;
pub(super) mod pending_request;
pub(super) mod ranges;
pub(super) mod respond;
mod revalidate;
pub(super) mod shadowed;
pub(super) mod sharing;
mod steps;

pub(super) use self::steps::{coalesce, hit_or_flight};
