use std::time::Duration;

use tower_singleflight::{
    ExecutionLimit, Group, SingleflightLayer,
    backend::{BackendError, Redis},
};

pub fn protected(url: &str) -> Result<(SingleflightLayer, Group<String>), BackendError> {
    let redis = Redis::connect_lazy(url, "shop")?;
    // The layer and the group of all replicas together run at most 20 misses concurrently.
    let postgres = ExecutionLimit::named("postgres", 20);

    let ttl = Duration::from_secs(60);
    let pages = SingleflightLayer::new(redis.clone(), "pages").ttl(ttl).max_executions(postgres.clone());
    let users = Group::new(redis, "users").ttl(ttl).max_executions(postgres);
    Ok((pages, users))
}
