//! What surrounds the crate in tests and benchmarks: a database, a backend with faults, and scenarios that run on any backend.

pub mod calls;
mod database;
pub mod faulty_backend;
pub mod forge;
pub mod job;
pub mod ladder;
pub mod lagging;

pub use self::database::{Connection, Database};
