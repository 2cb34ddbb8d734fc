use std::time::Duration;

use tower_singleflight::{SingleflightLayer, backend::Backend};

pub fn cache(redis: impl Backend) -> SingleflightLayer {
    SingleflightLayer::new(redis, "catalog")
        .ttl(Duration::from_secs(5)) // serve each response from the cache for 5 s,
        .stale_while_revalidate(Duration::from_secs(30)) // then stale, while one replica refreshes it,
        .stale_if_error(Duration::from_secs(600)) // or in place of an error
}
