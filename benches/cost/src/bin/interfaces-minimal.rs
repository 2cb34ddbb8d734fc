//! The same operations with a minimal hand-written cache.

#[path = "../interfaces/minimal.rs"]
mod cache;
#[path = "../interfaces/mod.rs"]
mod interfaces;

fn main() {
    interfaces::main();
}
