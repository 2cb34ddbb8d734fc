use axum::Router;
use tokio::sync::watch;
use tower_singleflight::{Mode, SingleflightLayer};

/// `flag` follows a feature flag that all replicas watch. Start with `Mode::Shadow`; `Mode::Off` is the kill switch.
pub fn roll_out(routes: Router, layer: SingleflightLayer, mut flag: watch::Receiver<Mode>) -> Router {
    let layer = layer.mode(*flag.borrow_and_update());
    let handle = layer.handle(); // after `mode`, which gives the layer its own switch
    tokio::spawn(async move {
        while flag.changed().await.is_ok() {
            handle.set_mode(*flag.borrow_and_update());
        }
    });
    routes.layer(layer) // `routes` has its own timeouts, because one outside the layer ends no write
}
