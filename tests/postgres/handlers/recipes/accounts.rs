//! "Several locks" in `docs/locks.md`.

use std::collections::BTreeSet;

use tower_singleflight::{LockError, Mutex, MutexGuard, backend::Redis};

pub(crate) async fn lock_accounts(redis: &Redis, ids: &[u64]) -> Result<Vec<MutexGuard>, LockError> {
    let mut guards = Vec::new();
    for id in BTreeSet::from_iter(ids) {
        guards.push(Mutex::new(redis.clone(), format!("account:{id}")).lock().await?);
    }
    Ok(guards)
}
