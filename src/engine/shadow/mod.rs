//! Shadow mode: finds out what would be shared, while each caller runs its own work.
//!
//! Beside each request, a task takes part in a real flight, under a variant of the request's key. The result of that flight is not the
//! request's own result, but its [`Fingerprint`]. So the prediction follows the same protocol as the mode "on", across replicas, with its
//! lifetimes, refreshes, invalidations and purges. No request waits for it.
//!
//! A layer or group supplies all that it knows about a request through [`Observed`].

mod fingerprint;
mod overlaps;
mod prediction;
mod races;
mod sample;
mod trial;
mod unordered;

pub(crate) use self::{
    fingerprint::{Fingerprint, Hashes},
    prediction::Shadow,
    sample::Sample,
    trial::{Forecast, Observed, Reporter, Sharing, shadow_key},
    unordered::{may_be_unordered, unordered_hash},
};
