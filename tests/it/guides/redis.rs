use std::time::Duration;

use tower_singleflight::backend::{BackendError, Redis};

/// Create one handle per process, and clone it. "shop" is your namespace in Redis.
pub fn connect(url: &str) -> Result<Redis, BackendError> {
    Redis::builder("shop").budget(Duration::from_millis(250)).connect_lazy(url)
}
