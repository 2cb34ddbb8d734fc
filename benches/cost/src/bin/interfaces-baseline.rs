//! The interfaces of the older commit.

#[path = "../interfaces/library.rs"]
mod cache;
#[path = "../interfaces/mod.rs"]
mod interfaces;

use baseline as singleflight;

fn main() {
    interfaces::main();
}
