//! Coalesces a request with others for the same key.

mod broadcast;
pub(super) mod bypass;
pub(super) mod context;
mod flight;
mod follow;
#[cfg(feature = "admin")]
mod known_variants;
mod leader;
pub(super) mod lookup;
pub(super) mod pending_request;
pub(super) mod posted;
mod refusals;
mod revalidate;
pub(super) mod shadowed;
mod sharing;
mod steps;
mod variants;

pub(super) use self::steps::{coalesce, hit_or_flight};
