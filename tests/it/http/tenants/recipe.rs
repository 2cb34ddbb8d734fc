use axum::{Router, extract::Request, http::Extensions, middleware};
use tower_singleflight::{Invalidation, PurgeTags, SingleflightLayer};

/// Your outer middleware derives it from the host, or from whatever else separates tenants in the key.
#[derive(Clone)]
pub struct Tenant(pub String);

pub fn tenant_tag(extensions: &Extensions) -> Option<String> {
    extensions.get().map(|Tenant(id)| format!("tenant:{id}"))
}

/// `routes` receives the layer to clone for routes with their own settings, so that their pages have the tag too.
pub fn cached(layer: SingleflightLayer, routes: impl FnOnce(&SingleflightLayer) -> Router) -> Router {
    let layer = layer
        .ignore_extensions([std::any::type_name::<Tenant>()]) // requests with equal keys have the same tenant
        .invalidation(Invalidation::new().everything())
        .tags(|request, _| tenant_tag(&request.extensions));
    let purge_tenant = async |request: Request, next: middleware::Next| {
        let tag = if request.method().is_safe() { None } else { tenant_tag(request.extensions()) };
        let response = next.run(request).await;
        // Otherwise any stranger who is refused would purge the tenant's pages.
        let tag = if response.status().is_client_error() { None } else { tag };
        (tag.map(|tag| PurgeTags::new([tag])), response)
    };
    routes(&layer).layer(middleware::from_fn(purge_tenant)).layer(layer)
}
