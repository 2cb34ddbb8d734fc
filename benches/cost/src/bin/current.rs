//! The requests with the checkout. Each version has its own program, so that neither affects how the other is optimized.

#[path = "../requests.rs"]
mod requests;

use current as singleflight;

fn main() {
    requests::main();
}
