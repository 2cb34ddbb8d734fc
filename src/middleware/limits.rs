//! Limits of time and memory.

use std::{path::Path, sync::Arc, time::Duration};

use crate::engine::Options;

/// Timeouts and memory limits for a layer.
///
/// Memory use and waiting requests are counted together for all layers that use clones of the same backend handle.
///
/// Some tables have a fixed size. A replica remembers the `Vary` headers of 4096 URIs, 8192 header values per layer, 4096
/// uncacheable keys, and the refresh backoff of 16 384 keys. Forgetting an entry costs an extra round trip, wait or execution.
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

/// What happens to a request that exceeds a limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Overload {
    /// The request bypasses the layer and goes to the inner service (fail open).
    #[default]
    Bypass,
    /// The request is rejected with 503, or `UNAVAILABLE` for gRPC, without calling the inner service (load shedding).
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

    /// Sets how long a request waits for another request's response. Default: no limit.
    ///
    /// After the timeout, the request counts as an [overload](Self::overload): it is either rejected or also sent to the inner
    /// service. Each replica sends one such extra request per key at a time, and the first response serves everyone still
    /// waiting. With [`max_executions`](super::SingleflightLayer::max_executions), no extra request is sent, and this timeout
    /// limits the time spent in its queue.
    ///
    /// The timeout ends with the response headers. Joining the stream of another replica can take as long again, or the
    /// backend's `budget` if that is longer.
    ///
    /// # Panics
    ///
    /// If `timeout` is zero.
    pub fn wait_timeout(mut self, timeout: Duration) -> Self {
        self.options.set_wait_timeout(timeout);
        self
    }

    /// Sets how long the inner service may run before it is considered hung. Another request is then sent to it, and the first
    /// response serves everyone waiting. Default: 60 s. That happens much sooner if [clients give up and
    /// retry](crate::docs::how_it_works#when-a-leader-dies-or-hangs).
    ///
    /// Set it above the time that your slowest handler takes, or that handler can run a second time.
    ///
    /// The client whose request hangs keeps waiting for its own response, and the request keeps its permit of `max_executions` until this
    /// time. To end that request, add [a timeout](crate::docs::layers#timeouts).
    ///
    /// A background refresh is cancelled after this time or 60 s, whichever is longer.
    ///
    /// # Panics
    ///
    /// If `time` is zero.
    pub fn max_work(mut self, time: Duration) -> Self {
        self.options.set_max_work(time);
        self
    }

    /// Sets the longest failover delay when a leader dies without closing its connections, for example in a power failure.
    /// Default: 5 s.
    ///
    /// If only the process dies, a waiting replica takes over in less than a second. A live leader keeps renewing its
    /// lease, so the inner service may take longer than this. Leases last longer while a process has thousands of
    /// flights.
    ///
    /// Raise it if your processes can pause for longer, because another replica takes over from a paused leader and
    /// runs the work again.
    ///
    /// # Panics
    ///
    /// If `ttl` is shorter than 10 ms.
    pub fn lease_ttl(mut self, ttl: Duration) -> Self {
        self.options.set_lease_ttl(ttl);
        self
    }

    /// Sets how long requests for a key stop waiting for each other after two uncacheable responses in a row (hit-for-miss). A
    /// shareable response ends this period early. Default: 10 s.
    ///
    /// An inner layer counts separately, and so does each replica while Redis is down.
    pub fn uncacheable_ttl(mut self, ttl: Duration) -> Self {
        self.uncacheable_ttl = ttl;
        self
    }

    /// Sets how long a response body may take, counted from its headers, and still be cached. Default: 5 s.
    ///
    /// A slower body is still [shared](crate::middleware#large-and-streamed-responses). Requests that can only receive a complete
    /// body wait up to this long for it. The same limit applies to a request body that the layer reads for its key.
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
    /// A larger body is still [shared](crate::middleware#large-and-streamed-responses), so you need not raise this limit to
    /// coalesce large responses. A cached body is held in memory in full, in several copies.
    ///
    /// # Panics
    ///
    /// If `bytes` is zero.
    pub fn max_body(mut self, bytes: usize) -> Self {
        assert!(bytes > 0, "`Limits::max_body` must be more than zero");
        self.max_body = bytes as u64;
        self
    }

    /// Sets the total number of bytes that may be buffered for incomplete response bodies. Default: 256 MiB.
    ///
    /// The same amount again may be held for clients that read a shared body more slowly than others, and for responses that are
    /// assembled from [ranges](super::HttpCaching::cache_ranges). A shared body uses at most 8 MiB of that, or 32 MiB without a
    /// disk. Beyond these budgets, a replica needs:
    ///
    /// - 128 KiB plus one chunk per shared body, and 128 KiB per client that reads from disk;
    /// - 64 MiB for data that arrives from Redis, plus 64 KiB per body;
    /// - 16 MiB in Redis for data in transit, plus 32 KiB per body and waiting replica.
    ///
    /// When less than [`max_body`](Self::max_body) remains, new cache misses count as an [overload](Self::overload). A
    /// body that no longer fits is shared but not cached. The allocator may keep memory after a peak, so the process
    /// does not always shrink.
    ///
    /// In a small container, lower this budget and [`max_spooled`](Self::max_spooled), because the defaults allow over
    /// 512 MiB of memory and 1 GiB of temporary files.
    ///
    /// # Panics
    ///
    /// If `bytes` is zero.
    pub fn max_buffered(mut self, bytes: usize) -> Self {
        assert!(bytes > 0, "`Limits::max_buffered` must be more than zero");
        self.max_buffered = bytes;
        self
    }

    /// Sets how many bytes of large bodies a replica spools to temporary files for clients that read slowly or join
    /// late. Default: 1 GiB. Zero disables the files.
    ///
    /// A body whose declared length exceeds the available space is not shared. If space runs out partway through a
    /// body, its fast clients wait for its slow ones, and followers that are blocked for 2 s
    /// [retry](crate::middleware#faults-in-the-middle-of-a-body).
    ///
    /// While space is exhausted, a follower that reads less than 1 MiB in 20 s is detached from the body. If the
    /// leader's client is that slow, all followers are detached instead. A detached response fails unless a new
    /// execution returns the same bytes. Socket buffers make reads bursty, so a client needs about 200 kB/s to be safe.
    pub fn max_spooled(mut self, bytes: usize) -> Self {
        self.max_spooled = bytes;
        self
    }

    /// Sets the directory of the spool files. Default: the system's temporary directory, such as `$TMPDIR`.
    ///
    /// If that directory is backed by memory, as on Cloud Run, choose one on disk or lower [`max_spooled`](Self::max_spooled).
    /// The files have no names and never outlive the process. Each holds up to 64 MiB, and disappears with the last body in it.
    ///
    /// Without a writable directory, the layer uses only memory. A disk that has failed within the last minute counts
    /// as full.
    pub fn spool_dir(mut self, directory: impl AsRef<Path>) -> Self {
        self.spool_dir = Some(directory.as_ref().into());
        self
    }

    /// Sets how long new requests can join a body that is not cached, and still receive it from the beginning. Default: 30 s.
    ///
    /// A later request starts another execution, so an endless feed can start one per window. The window closes early in these
    /// cases:
    ///
    /// - The body ends, its key is invalidated, its replica shuts down, or [`max_work`](Self::max_work) is about to
    ///   pass.
    /// - The lifetime in its headers has passed, or the handler delivers nothing for 3 s. Neither applies to event
    ///   streams, and a body that may still be cached stays open for up to [`body_timeout`](Self::body_timeout).
    /// - The body began shortly after a write, and the lifetime that [`settle`](super::SingleflightLayer::settle)
    ///   allows has passed.
    /// - The beginning of the body no longer fits in memory or on disk, or a body with a single client exceeds 64 MiB.
    /// - Redis carries the body too slowly, or Redis is down and the window has been open for 5 s.
    /// - A caller is waiting that will not read the stream, such as a warm-up or a replica whose clients have all left.
    pub fn join_window(mut self, window: Duration) -> Self {
        self.join_window = window;
        self
    }

    /// Sets how many requests may wait concurrently. Any more count as an [overload](Self::overload). Default: 262 144.
    ///
    /// A single key can use at most 65 536 of these slots. The same number again may wait for a
    /// [`max_executions`](super::SingleflightLayer::max_executions) permit. Requests that only wait for the read of a cached
    /// response do not count. Those that share one execution do, so [shed load](crate::docs::database#load-shedding) with
    /// [`wait_timeout`](Self::wait_timeout) instead.
    ///
    /// # Panics
    ///
    /// If `requests` is zero.
    pub fn max_waiters(mut self, requests: usize) -> Self {
        assert!(requests > 0, "`max_waiters` is zero, so no request would wait: set at least 1");
        self.options.set_max_waiters(requests);
        self
    }

    /// Sets a fixed limit on the requests that keep running after all their clients have disconnected. Any more are cancelled.
    ///
    /// Reads do that only with [`scope`](super::SingleflightLayer::scope). By default, the limit then adapts to the load: up to 256 such
    /// requests continue for up to 60 s, but when another cache miss starts, all but four are cancelled. With a fixed limit they continue
    /// beside new misses, which can prolong an overload. A miss that holds a permit of
    /// [`max_executions`](super::SingleflightLayer::max_executions) continues in any case.
    ///
    /// Refreshes are counted separately, with the same limit. Zero disables early and background refreshes, and the
    /// [parking of slow pages](crate::docs::how_it_works#when-clients-leave).
    pub fn max_detached(mut self, calls: usize) -> Self {
        self.options.set_max_detached(calls);
        self
    }

    /// Sets what happens to requests that exceed a limit. Default: [`Overload::Bypass`].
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
