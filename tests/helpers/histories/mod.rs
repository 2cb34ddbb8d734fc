//! Random histories of operations, and their results on a model. The tier `it` compares `Memory` with them, and `live` compares Redis.
//!
//! They need the crate with the feature `contract`, so both tiers include them as a module instead of through the package `support`.

pub mod flights;
mod lock_ops;
pub mod locks;
pub mod tags;
