//! Settings for invalidation by requests.

use std::{fmt, sync::Arc};

use http::{Uri, request::Parts};

/// The cached responses that a successful `POST`, `PUT`, `PATCH` or `DELETE` invalidates.
///
/// By default it invalidates its own URI, the URI in `Location` of a 201, and the URI in `Content-Location` of a 2xx, if they have
/// the same host, on all replicas. Only a 2xx or 3xx response invalidates (RFC 9111 §4.4). `MOVE` and `COPY` also invalidate their
/// `Destination`.
///
/// It also purges the responses with a [tag](super::SingleflightLayer::tags) in its header `Cache-Group-Invalidation` (RFC 9875), if they
/// have the same host and layer name.
///
/// If the client leaves and the call is cancelled by [a limit](super::Limits::max_detached), its result is not known. The URI is
/// then invalidated as well, once a second at most.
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
    pub(super) is_enabled: bool,
    pub(super) collections: bool,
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

    /// Disables invalidation by requests. [`Handle::invalidate`](super::Handle::invalidate) still works.
    pub fn none() -> Self {
        Self { is_enabled: false, collections: false, also: None }
    }

    /// Also invalidates all paths below one that `DELETE`, `MOVE` or `COPY` removes or replaces, as in WebDAV.
    ///
    /// It needs the status 201, 202, 204 or 207, or a 200 with `Content-Length: 0`, and never applies to `/`. Responses get a
    /// [tag](super::SingleflightLayer::tags) for each of their parent paths, so on a cluster a hit needs a second exchange.
    ///
    /// # Panics
    ///
    /// After [`none`](Self::none).
    pub fn collections(self) -> Self {
        assert!(self.is_enabled, "`Invalidation::none` disables `collections`: use `Invalidation::new`");
        Self { collections: true, ..self }
    }

    /// Invalidates further URIs, as clients request them. A URI without a host has the host of the request.
    ///
    /// Below axum's `Router::nest` the URI in the request lacks the prefix: use `OriginalUri` from its extensions.
    /// A string that is not a URI is ignored.
    ///
    /// # Panics
    ///
    /// After [`none`](Self::none).
    pub fn also<I>(self, uris: impl Fn(&Parts) -> I + Send + Sync + 'static) -> Self
    where
        I: IntoIterator<Item: TryInto<Uri>>,
    {
        assert!(self.is_enabled, "`Invalidation::none` disables `also`: use `Invalidation::new`");
        let also = move |head: &Parts| uris(head).into_iter().filter_map(|uri| uri.try_into().ok()).collect();
        Self { also: Some(Arc::new(also)), ..self }
    }

    /// Returns the further URIs that a request invalidates.
    pub(super) fn further_uris(&self, head: &Parts) -> Vec<Uri> {
        self.also.as_ref().map_or_else(Vec::new, |also| also(head))
    }
}

impl fmt::Debug for Invalidation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Invalidation").field("is_enabled", &self.is_enabled).finish_non_exhaustive()
    }
}
