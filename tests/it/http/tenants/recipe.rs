use axum::{Extension, Router, extract::Request, middleware, response::IntoResponse};
use tower_singleflight::{CacheTags, Invalidation, PurgeTags, SingleflightLayer};

/// Your outer middleware derives it from the host, or from whatever else separates tenants in the key.
#[derive(Clone)]
pub struct Tenant(pub String);

pub fn cached(routes: Router, layer: SingleflightLayer) -> Router {
    let tag_tenant = async |Extension(Tenant(id)), request: Request, next: middleware::Next| {
        let tags = [format!("tenant:{id}")];
        if request.method().is_safe() {
            (CacheTags::new(tags), next.run(request).await).into_response()
        } else {
            (PurgeTags::new(tags), next.run(request).await).into_response()
        }
    };
    routes.layer(middleware::from_fn(tag_tenant)).layer(layer.invalidation(Invalidation::new().everything()))
}
