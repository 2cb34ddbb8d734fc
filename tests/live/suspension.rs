//! A machine that is suspended. Its monotonic clock stands still, as that of a paused runtime does.

use std::{thread, time::Duration};

use tokio::time::{pause, resume};
use tower_singleflight::{LockError, Mutex};

use crate::support::{PATIENCE, Server, fleet::APP, locks::lock_keys, patient};

/// Fails if a guard goes by the monotonic clock alone, so that it is valid beside the next holder.
#[tokio::test]
async fn guard_is_invalid_after_a_suspension_that_outlasts_its_lease() {
    let server = Server::start();
    let redis = patient(APP).connect(&server.url()).await.unwrap();
    let guard = Mutex::new(redis, "stock").ttl(Duration::from_secs(5)).lock().await.unwrap();
    let [lock, _] = lock_keys(APP, "stock");

    {
        let mut lost = Box::pin(guard.lost());
        let mut is_lost = async || tokio::select! { biased; () = &mut lost => true, () = async {} => false };
        assert!(!is_lost().await);

        pause();
        while server.ask(&["EXISTS", &lock]) {
            thread::park_timeout(PATIENCE / 1000);
        }
        resume();
        assert!(is_lost().await && !guard.is_valid());
    }
    assert!(guard.valid_until() <= tokio::time::Instant::now());
    assert!(matches!(guard.unlock().await, Err(LockError::Expired)));
}
