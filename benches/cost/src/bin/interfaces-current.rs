//! The interfaces of the checkout.

#[path = "../interfaces/library.rs"]
mod cache;
#[path = "../interfaces/mod.rs"]
mod interfaces;

use current as singleflight;

fn main() {
    interfaces::main();
}
