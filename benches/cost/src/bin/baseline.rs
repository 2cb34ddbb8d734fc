//! The requests with the older commit. Each version has its own program, so that neither affects how the other is optimized.

#[path = "../requests.rs"]
mod requests;

use baseline as singleflight;

fn main() {
    requests::main();
}
