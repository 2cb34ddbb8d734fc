//! The small service with the layer and the groups of the older commit.

macro_rules! connect {
    ($url:expr) => {
        baseline::backend::Redis::connect($url, "shop").await?
    };
}

macro_rules! cached {
    ($router:ident, $backend:ident) => {{
        let layer = baseline::SingleflightLayer::new($backend.clone(), stringify!($router));
        $router.layer(layer.ttl(std::time::Duration::from_secs(5)))
    }};
}

#[path = "../service.rs"]
mod service;

use baseline::Group;
use service::main;
