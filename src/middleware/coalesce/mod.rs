//! Answers a request from the cache, or together with others for the same key.
//!
//! [`hit`] needs no flight. Everything else is a [`miss`], whose request is submitted to a flight. If it leads, [`leader`] sends it,
//! [`sharing`] decides who may receive the response, and [`storing`] turns that into the result of the flight.

mod broadcast;
pub(super) mod bypass;
mod delegate;
mod follow;
pub(super) mod hit;
mod leader;
mod lookup;
pub(super) mod miss;
mod own_refresh;
pub(super) mod public;
mod queued;
pub(super) mod ranges;
pub(super) mod respond;
mod revalidate;
mod scout;
pub(super) mod shadowed;
pub(super) mod sharing;
pub(super) mod storing;
mod submission;
pub(super) mod verify;
