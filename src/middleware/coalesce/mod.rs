//! Coalesces a request with others for the same key.

mod recent;
mod variants;
#[cfg(feature = "admin")]
mod known_variants;
pub(super) mod context;
mod part_index;
mod revalidate;
mod leader_answer;
pub(super) mod pending_request;
mod sharing;
mod leader;
pub(super) mod posted;
mod lookup;
pub(super) mod at_hand;
pub(super) mod bypass;
mod flight;
mod steps;
mod combination;
pub(super) mod ranges;

pub(super) use self::steps::coalesce;
