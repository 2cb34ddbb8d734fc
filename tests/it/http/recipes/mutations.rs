use tower_singleflight::Handle;

/// Purges the tags of a mutation, even if it fails or its client leaves during the commit.
pub async fn mutate<T, E>(cache: &Handle, tags: &[&str], mutation: impl Future<Output = Result<T, E>>) -> Result<T, E> {
    cache.write_tags(tags, mutation).await
}
