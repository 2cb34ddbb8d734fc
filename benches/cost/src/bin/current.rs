//! The requests with the checkout. Each version has its own program, so that neither affects how the other is optimized.

#[path = "../requests.rs"]
mod requests;

use current as singleflight;

fn main() {
    requests::main();
}

/// The share is so small that no hit is sampled.
fn with_verify(layer: singleflight::SingleflightLayer) -> singleflight::SingleflightLayer {
    layer.verify(1e-9)
}
