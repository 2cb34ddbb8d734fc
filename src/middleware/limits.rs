//! Limits of time and memory.

use std::{path::Path, sync::Arc, time::Duration};

use crate::group::Options;

/// Limits of time and memory for a layer.
///
/// The limits of memory and of waiting requests count for all layers over clones of one backend.
///
/// ```
/// # use std::time::Duration;
/// # use tower_singleflight::{Limits, SingleflightLayer, backend::Memory};
/// let limits = Limits::new().wait_timeout(Duration::from_secs(2)).max_body(64 << 10);
/// let layer = SingleflightLayer::new(Memory::new(), "catalog").limits(limits);
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct Limits {
    pub(super) options: Options,
    pub(super) uncacheable_ttl: Duration,
    pub(super) body_timeout: Duration,
    pub(super) max_body: u64,
    pub(super) max_buffered: usize,
    pub(super) max_spooled: usize,
    pub(super) spool_dir: Option<Arc<Path>>,
    pub(super) join_window: Duration,
    pub(super) overload: Overload,
}

/// The handling of a request that exceeds a limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Overload {
    /// The request bypasses: it is sent to the inner service.
    #[default]
    Bypass,
    /// The request is refused with 503, or `UNAVAILABLE` for gRPC. The inner service is not called.
    Refuse {
        /// The value of `Retry-After`, rounded up to whole seconds.
        retry_after: Duration,
    },
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            options: Options::default(),
            uncacheable_ttl: Duration::from_secs(10),
            body_timeout: Duration::from_secs(5),
            max_body: 1 << 20,
            max_buffered: 256 << 20,
            max_spooled: 1 << 30,
            spool_dir: None,
            join_window: Duration::from_secs(30),
            overload: Overload::default(),
        }
    }
}

impl Limits {
    /// Returns the defaults.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets how long a request waits for the response of another one. Default: no limit.
    ///
    /// After that, it is an [overload](Self::overload): it is refused, or sent to the inner service as well. A replica sends one
    /// such extra request per key at a time, and the first response serves all that still wait. With
    /// [`max_executions`](super::SingleflightLayer::max_executions) there is no extra request, and this limits the time in its queue.
    ///
    /// # Panics
    ///
    /// If `timeout` is zero.
    pub fn wait_timeout(mut self, timeout: Duration) -> Self {
        self.options.set_wait_timeout(timeout);
        self
    }

    /// Sets after which time the inner service counts as hanging. Another request is then sent to it as well, and the first
    /// response serves all that wait. Default: 60 s.
    ///
    /// The client whose request hangs still waits for its own response. A timeout outside the layer ends that.
    ///
    /// # Panics
    ///
    /// If `time` is zero.
    pub fn max_work(mut self, time: Duration) -> Self {
        self.options.set_max_work(time);
        self
    }

    /// Sets how long other requests wait if the host of the leader vanishes, for example in a power failure. Default: 5 s.
    ///
    /// If only the process dies, they wait for less than a second. A living leader renews its lease, however long the inner
    /// service takes.
    ///
    /// # Panics
    ///
    /// If `ttl` is shorter than 10 ms.
    pub fn lease_ttl(mut self, ttl: Duration) -> Self {
        self.options.set_lease_ttl(ttl);
        self
    }

    /// Sets how long requests for a key do not wait for each other after two uncacheable responses in a row. A response that
    /// can be shared ends this time. Default: 10 s.
    pub fn uncacheable_ttl(mut self, ttl: Duration) -> Self {
        self.uncacheable_ttl = ttl;
        self
    }

    /// Sets how long after its headers a response body may take to be cached. Default: 5 s.
    ///
    /// A slower body is still [shared](crate::docs::streams). Requests that can only receive a complete body wait this long for it.
    ///
    /// # Panics
    ///
    /// If `timeout` is zero.
    pub fn body_timeout(mut self, timeout: Duration) -> Self {
        assert!(!timeout.is_zero(), "`Limits::body_timeout` must be more than zero");
        self.body_timeout = timeout;
        self
    }

    /// Sets the maximum size of a cached response body. Default: 1 MiB.
    ///
    /// A larger one is still [shared](crate::docs::streams), so do not raise this for that. A cached body is in memory as a whole.
    ///
    /// # Panics
    ///
    /// If `bytes` is zero.
    pub fn max_body(mut self, bytes: usize) -> Self {
        assert!(bytes > 0, "`Limits::max_body` must be more than zero");
        self.max_body = bytes as u64;
        self
    }

    /// Sets how many bytes of incomplete response bodies are buffered at a time. Default: 256 MiB.
    ///
    /// As much again can be kept for clients that read a common body more slowly than others, and for responses that are combined
    /// from [ranges](super::HttpCaching::cache_ranges).
    ///
    /// When less than [`max_body`](Self::max_body) is left, new cache misses are an [overload](Self::overload).
    ///
    /// # Panics
    ///
    /// If `bytes` is zero.
    pub fn max_buffered(mut self, bytes: usize) -> Self {
        assert!(bytes > 0, "`Limits::max_buffered` must be more than zero");
        self.max_buffered = bytes;
        self
    }

    /// Sets how many bytes of large bodies a replica keeps in a temporary file, for clients that are slower or later than others.
    /// Default: 1 GiB. With zero, it uses no file.
    ///
    /// A body that declares a greater length than there is room for is not shared. Without room for one that is under way, its fast clients
    /// wait for its slow ones.
    pub fn max_spooled(mut self, bytes: usize) -> Self {
        self.max_spooled = bytes;
        self
    }

    /// Sets the directory of that file. Default: the system's temporary directory, such as `$TMPDIR`.
    ///
    /// Choose a disk if that directory is in memory. The file has no name, and never outlives the process.
    pub fn spool_dir(mut self, directory: impl AsRef<Path>) -> Self {
        self.spool_dir = Some(directory.as_ref().into());
        self
    }

    /// Sets for how long further requests can join a body that is not cached, and receive it from its start. Default: 30 s.
    ///
    /// A later request starts another execution. The time also ends with the body, and shortly before [`max_work`](Self::max_work).
    pub fn join_window(mut self, window: Duration) -> Self {
        self.join_window = window;
        self
    }

    /// Sets how many requests may wait at the same time. Further ones are an [overload](Self::overload). Default: 262 144.
    ///
    /// Requests for one key use at most 65 536 of them. As many again may wait for a permit of
    /// [`max_executions`](super::SingleflightLayer::max_executions).
    ///
    /// # Panics
    ///
    /// If `requests` is zero.
    pub fn max_waiting(mut self, requests: usize) -> Self {
        self.options.set_max_waiters(requests);
        self
    }

    /// Sets how many requests may continue after all their clients have left. Further ones are cancelled. Default: 256.
    ///
    /// Refreshes of cached responses, and requests that may change something, each have a count with the same limit.
    pub fn max_detached(mut self, calls: usize) -> Self {
        self.options.max_detached = calls;
        self
    }

    /// Sets the handling of requests above a limit. Default: [`Overload::Bypass`].
    pub fn overload(mut self, overload: Overload) -> Self {
        self.options.refuses_late = matches!(overload, Overload::Refuse { .. });
        self.overload = overload;
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic = "`lease_ttl`"]
    fn zero_lease_ttl_panics() {
        let _ = Limits::new().lease_ttl(Duration::ZERO);
    }

    #[test]
    #[should_panic = "`wait_timeout`"]
    fn zero_wait_timeout_panics() {
        let _ = Limits::new().wait_timeout(Duration::ZERO);
    }

    #[test]
    #[should_panic = "`Limits::max_body`"]
    fn zero_max_body_panics() {
        let _ = Limits::new().max_body(0);
    }

    #[test]
    #[should_panic = "`Limits::body_timeout`"]
    fn zero_body_timeout_panics() {
        let _ = Limits::new().body_timeout(Duration::ZERO);
    }
}
