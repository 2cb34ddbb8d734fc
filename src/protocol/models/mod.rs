//! The model checks, which [`explore`] every interleaving of a protocol. `./test models` runs them in an optimized build.

mod attempts;
mod explore;
mod flight;
mod lock;
mod near;
mod permits;
mod shared;
