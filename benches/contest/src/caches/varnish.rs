//! The replica behind Varnish, which names the tags of each page in a header. varnish.vcl has the rest.

use axum::{middleware::map_response, response::Response};
use tower_singleflight::CacheTags;

use super::{Routes, purge::ALL};

pub fn origin(routes: Routes) -> Routes {
    routes.layer(map_response(async |mut response: Response| {
        if let Some(tags) = response.extensions_mut().remove::<CacheTags>() {
            let tags = tags.iter().chain([ALL]).collect::<Vec<_>>().join(" ");
            response.headers_mut().insert("xkey", tags.parse().unwrap());
        }
        response
    }))
}
