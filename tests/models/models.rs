//! The module `protocol` of the crate, with its models.

#[allow(dead_code, unused_imports, reason = "the rest of the crate uses what the models do not")]
#[path = "../../src/protocol/mod.rs"]
mod protocol;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
