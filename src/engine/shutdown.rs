//! Callers whose work was cancelled, which a runtime does when it shuts down.

use tokio::task::yield_now;

/// A worker looks for a shutdown once per `event_interval`, which is 61 polls by default.
const YIELDS: usize = 256;

/// Precedes a panic about a cancelled task. If the caller's own runtime is shutting down, it is cancelled here, and does not panic.
pub(crate) async fn yield_to_shutdown() {
    for _ in 0..YIELDS {
        yield_now().await;
    }
}

/// Panics in a caller that has neither a value nor an error.
pub(crate) async fn work_is_gone() -> ! {
    yield_to_shutdown().await;
    panic!("the task of this work is gone: its tokio runtime was shut down, or a codec panicked")
}
