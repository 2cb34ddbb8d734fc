//! Settings for invalidation by requests.

use std::{fmt, sync::Arc};

use http::{Uri, request::Parts};

/// Configures which cached responses a successful `POST`, `PUT`, `PATCH` or `DELETE` invalidates.
///
/// By default, a write invalidates its own URI on all replicas. It also invalidates the `Location` of a 201 and the
/// `Content-Location` of a 2xx, if they are on the same host. Only a 2xx or 3xx response triggers invalidation (RFC 9111 §4.4).
/// `MOVE` and `COPY` also invalidate their `Destination`.
///
/// If the response to the write lists [tags](crate::middleware::SingleflightLayer::tags) in a `Cache-Group-Invalidation` header (RFC 9875),
/// the responses with those tags are purged too, provided they have the same host and layer name.
///
/// If the client disconnects and [a limit](crate::middleware::Limits::max_detached) cancels the call, the outcome of the write is unknown.
/// The URI is then invalidated anyway, at most once per second.
///
/// ```
/// # use tower_singleflight::{Invalidation, SingleflightLayer, backend::Memory};
/// // `PUT /items/7` also invalidates the list `/items`.
/// let invalidation = Invalidation::new().also(|request| request.uri.path().rsplit_once('/').map(|(list, _)| list.to_owned()));
/// let layer = SingleflightLayer::new(Memory::new(), "items").invalidation(invalidation);
/// ```
#[derive(Clone)]
#[must_use]
pub struct Invalidation {
    pub(crate) is_enabled: bool,
    pub(crate) collections: bool,
    also: Option<Arc<Also>>,
}

/// The closure of [`Invalidation::also`].
type Also = dyn Fn(&Parts) -> Vec<Uri> + Send + Sync;

impl Default for Invalidation {
    fn default() -> Self {
        Self { is_enabled: true, collections: false, also: None }
    }
}

impl Invalidation {
    /// Returns the defaults.
    pub fn new() -> Self {
        Self::default()
    }

    /// Disables automatic invalidation on writes. [`Handle::invalidate`](crate::middleware::Handle::invalidate) still works.
    pub fn none() -> Self {
        Self { is_enabled: false, collections: false, also: None }
    }

    /// Also invalidates everything below a path that `DELETE`, `MOVE` or `COPY` removes or replaces, as for WebDAV collections.
    ///
    /// This requires status 201, 202, 204 or 207, or a 200 with `Content-Length: 0`, and never applies to `/`. Responses get a
    /// [tag](crate::middleware::SingleflightLayer::tags) for each of their parent paths, so on Redis Cluster a hit needs a second round trip.
    ///
    /// # Panics
    ///
    /// If called on [`none`](Self::none).
    pub fn collections(self) -> Self {
        assert!(self.is_enabled, "`Invalidation::none` disables `collections`: use `Invalidation::new`");
        Self { collections: true, ..self }
    }

    /// Invalidates additional URIs, written as clients request them. A URI without a host takes the host of the request.
    ///
    /// Inside axum's `Router::nest`, the request's URI lacks the prefix, so read `OriginalUri` from its extensions. Strings that
    /// are not valid URIs are ignored.
    ///
    /// # Panics
    ///
    /// If called on [`none`](Self::none).
    pub fn also<I>(self, uris: impl Fn(&Parts) -> I + Send + Sync + 'static) -> Self
    where
        I: IntoIterator<Item: TryInto<Uri>>,
    {
        assert!(self.is_enabled, "`Invalidation::none` disables `also`: use `Invalidation::new`");
        let also = move |head: &Parts| uris(head).into_iter().filter_map(|uri| uri.try_into().ok()).collect();
        Self { also: Some(Arc::new(also)), ..self }
    }

    /// Returns the further URIs that a request invalidates.
    pub(crate) fn further_uris(&self, head: &Parts) -> Vec<Uri> {
        self.also.as_ref().map_or_else(Vec::new, |also| also(head))
    }
}

impl fmt::Debug for Invalidation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Invalidation").field("is_enabled", &self.is_enabled).finish_non_exhaustive()
    }
}
