//! Coalesces a request with others for the same key.

mod broadcast;
pub(super) mod bypass;
mod combination;
pub(super) mod context;
mod flight;
mod follow;
pub(super) mod hit;
#[cfg(feature = "admin")]
mod known_variants;
mod leader;
mod lookup;
mod part_index;
pub(super) mod pending_request;
pub(super) mod posted;
pub(super) mod ranges;
mod recent;
mod refusals;
mod revalidate;
pub(super) mod shadowed;
mod sharing;
mod steps;
mod variants;

pub(super) use self::steps::coalesce;
