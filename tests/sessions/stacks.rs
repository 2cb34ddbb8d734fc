//! The recipes of the guides, with the real third-party crates.

mod clients;
mod errors;
mod grpc;
mod grpc_web;
mod loaders;
mod old_axum;
mod prometheus;
mod routers;
mod sessions;
mod settings;
