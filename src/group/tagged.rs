//! Tags of a group's values.

use super::run::Group;
use crate::backend::{BackendError, Purge, Tag};

impl<T: Clone + Send + Sync + 'static> Group<T> {
    /// Sets the tags of a value. Default: none.
    ///
    /// [`purge_tag`](Self::purge_tag) removes all values with a tag. Layers and groups on one backend share their tags.
    ///
    /// ```
    /// # #[cfg(feature = "json")]
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # use std::{convert::Infallible, time::Duration};
    /// # use tower_singleflight::{Group, backend::Memory};
    /// // The value of an order contains the numbers of its products.
    /// let orders = Group::<Vec<u64>>::new(Memory::new(), "orders")
    ///     .ttl(Duration::from_secs(60))
    ///     .tags(|products| products.iter().map(|id| format!("product:{id}")).collect::<Vec<_>>());
    ///
    /// orders.run("order 1", || async { Ok::<_, Infallible>(vec![7, 8]) }).await?;
    /// orders.purge_tag("product:7").await?;
    /// assert_eq!(orders.get("order 1").await?, None);
    /// # Ok(()) }
    /// # #[cfg(not(feature = "json"))] fn main() {}
    /// ```
    #[must_use]
    pub fn tags<I>(mut self, tags: impl Fn(&T) -> I + Send + Sync + 'static) -> Self
    where
        I: IntoIterator<Item: AsRef<str>>,
    {
        let tags = move |value: &T| tags(value).into_iter().map(|name| Tag::new(name.as_ref())).collect();
        self.engine = self.engine.with_tags(tags);
        self
    }

    /// Purges all values with a [tag](Self::tags), on all replicas and in all groups and layers of the application. The result of
    /// work already in flight is not shared with later callers if it has the tag.
    ///
    /// A purge takes one round trip to Redis, however many values it affects.
    ///
    /// # Errors
    ///
    /// The same as for [`invalidate`](Self::invalidate).
    ///
    /// # Panics
    ///
    /// Outside a tokio runtime.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the purge continues.
    pub async fn purge_tag(&self, tag: impl AsRef<str>) -> Result<(), BackendError> {
        self.purge_tags([tag]).await
    }

    /// Like [`purge_tag`](Self::purge_tag), but purges several tags in one operation.
    ///
    /// # Errors
    ///
    /// The same as for [`invalidate`](Self::invalidate).
    ///
    /// # Panics
    ///
    /// Outside a tokio runtime.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the purge continues.
    pub async fn purge_tags(&self, tags: impl IntoIterator<Item: AsRef<str>>) -> Result<(), BackendError> {
        let tags = tags.into_iter().map(|tag| Tag::new(tag.as_ref())).collect();
        self.engine.purge(Purge::Tags(tags)).await
    }

    /// Purges all values and responses of the application, on all replicas and in all groups and layers. Locks are kept, and so
    /// are the jobs and results of [`run_strict`](Self::run_strict).
    ///
    /// # Errors
    ///
    /// The same as for [`invalidate`](Self::invalidate).
    ///
    /// # Panics
    ///
    /// Outside a tokio runtime.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the purge continues.
    pub async fn purge_all(&self) -> Result<(), BackendError> {
        self.engine.purge(Purge::All).await
    }
}
