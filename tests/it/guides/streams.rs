use axum::Router;
use tower_singleflight::{BodyKey, SingleflightLayer};

/// `feeds` answer a `GET` with an event stream. `completions` answer a `POST` with one, and must not write.
pub fn shared(layer: SingleflightLayer, downloads: Router, feeds: Router, completions: Router) -> Router {
    let streams = layer.clone().share_streams(true);
    let by_prompt = streams.clone().body_key(BodyKey::digest());

    let downloads = downloads.layer(layer); // large bodies need no setting
    downloads.merge(feeds.layer(streams)).merge(completions.layer(by_prompt))
}
