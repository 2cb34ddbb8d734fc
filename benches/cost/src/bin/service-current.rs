//! The small service with the layer and the groups of the checkout.

macro_rules! connect {
    ($url:expr) => {
        current::backend::Redis::connect($url, "shop").await?
    };
}

macro_rules! cached {
    ($router:ident, $backend:ident) => {{
        let layer = current::SingleflightLayer::new($backend.clone(), stringify!($router));
        $router.layer(layer.ttl(std::time::Duration::from_secs(5)))
    }};
}

#[path = "../service.rs"]
mod service;

use current::Group;
use service::main;
