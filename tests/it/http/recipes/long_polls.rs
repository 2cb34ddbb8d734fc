use tower_singleflight::SingleflightLayer;

/// Without `bypass`, each long poll of a guest is a miss, and holds a permit while it waits.
pub fn for_long_polls(layer: &SingleflightLayer) -> SingleflightLayer {
    layer.clone().limit_bypassed(false).key(|key| key.bypass())
}
