//! Files in which every test is a long load, and takes several seconds of CPU.

mod harm;
mod overload;
pub(crate) mod savings;
