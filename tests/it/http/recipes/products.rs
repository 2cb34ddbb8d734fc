use axum::{Router, extract::Path, http::StatusCode, routing::put};
use tower_singleflight::{Invalidation, SingleflightLayer};

/// `pages` tag their responses with `CacheTags`. `save` updates a product, and commits.
pub fn with_products<F>(pages: Router, layer: SingleflightLayer, save: fn(u64, String) -> F) -> Router
where
    F: Future<Output = std::io::Result<()>> + Send + 'static,
{
    // The rule has no targets, because the handler invalidates.
    let layer = layer.invalidation(Invalidation::new().route("PUT /products/{id}", []));
    let cache = layer.handle();
    let update = async move |Path(id): Path<u64>, text: String| {
        let saved = cache.write_tags([format!("product:{id}")], save(id, text)).await;
        saved.map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)
    };
    pages.route("/products/{id}", put(update)).layer(layer)
}
