use axum::Router;
use tower_singleflight::{Handle, Invalidation, SingleflightLayer};

/// `routes` has both the reads and the writes. Returns it with the handle through which jobs invalidate.
pub fn invalidating(routes: Router, layer: SingleflightLayer) -> (Router, Handle) {
    let invalidation = Invalidation::new()
        .route("PUT /articles/{slug}", ["/articles", "/articles/{slug}"])
        // A login changes no page.
        .route("POST /login", []);
    let layer = layer.invalidation(invalidation);
    (routes.layer(layer.clone()), layer.handle())
}
