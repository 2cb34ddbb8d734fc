use tokio_util::task::TaskTracker;
use tower_singleflight::Handle;

/// Runs a mutation and purges its tags in a task, so that a client that leaves cannot cancel the purge.
pub async fn mutate<T: Send + 'static>(
    tasks: &TaskTracker,
    cache: Handle,
    tags: Vec<String>,
    mutation: impl Future<Output = T> + Send + 'static,
) -> T {
    let task = tasks.spawn(async move {
        let result = mutation.await;
        // Even a failed mutation may have committed. A failed purge is retried in the background.
        let _ = cache.purge_tags(tags).await;
        result
    });
    task.await.expect("the mutation has panicked")
}
