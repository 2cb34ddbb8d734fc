//! Random histories of operations, and their results on a model. `tests/it` compares `Memory` with them, and `tests/live` compares Redis.
//!
//! They need the crate with the feature `contract`, so both include them as a module instead of through the package `support`.

pub mod flights;
mod lock_ops;
pub mod locks;
pub mod tags;
