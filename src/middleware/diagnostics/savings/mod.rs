//! Notices a cache that saves next to nothing, and names the main cause.

mod diagnosis;
mod probe;
mod sample;
mod window;
mod writes;

pub(crate) use self::{probe::Probe, window::Savings, writes::Reach};
