//! The input and the result of the work, and the answers to its callers.

use std::{any::Any, pin::Pin, sync::Arc, time::Duration};

use tokio::{
    sync::{oneshot, watch},
    time::Instant,
};

use super::{mode::Mode, nesting::limit_own_ttl, recent_write::RecentWrite, window::Window};
use crate::{
    backend::{Fence, Found, FreshTime, Provenance, Stamp, Subject, Tag, Tags, TraceId},
    key::Key,
    monitor::{ExecutionResult, MonitoredExecution, RequestOutcome, WorkTrace},
    protocol::flight::Uncoordinated,
};

/// The work of one caller. It runs at most once, in a separate task or within the caller.
pub(crate) type Work<T> = Box<dyn FnOnce(Start<T>) -> Pin<Box<dyn Future<Output = WorkResult<T>> + Send>> + Send>;

/// Returns the tags of a value.
pub(super) type TagsOf<T> = dyn Fn(&T) -> Vec<Tag> + Send + Sync;

/// Tells a value that knows its own lifetime the fresh time of its record, before a caller receives it.
pub(crate) type SetFreshTime<T> = fn(&mut T, FreshTime);

pub(super) type Panic = Box<dyn Any + Send>;

/// An error that the waiting callers of this process receive. Its type is known to the work and its callers only.
pub(crate) type SharedError = Arc<dyn Any + Send + Sync>;

/// The input of the work.
pub(crate) struct Start<T> {
    /// The value that is still stored, and no longer fresh.
    pub(crate) previous: Option<StoredValue<T>>,
    /// The callers have received the previous value, and the work refreshes it.
    pub(crate) refreshes: bool,
    /// The reason why the work runs without coordination.
    pub(crate) uncoordinated: Option<Uncoordinated>,
    /// The fence of the flight, unless the work runs without coordination.
    pub(crate) fence: Option<Fence>,
    /// Set if the work begins in the window of a write to its key, or to a tag of its key.
    pub(crate) recent_write: Option<RecentWrite>,
    /// The writes that preceded the work.
    pub(crate) window: Window,
    pub(crate) announce: Announce,
    /// The work can set the id of its trace here.
    pub(crate) trace: Option<WorkTrace>,
    /// For a refresh: closes when later callers find its result.
    pub(crate) stored: Option<oneshot::Receiver<()>>,
}

impl<T> Start<T> {
    /// Returns whether the work runs outside a flight, for one caller only.
    pub(crate) fn is_alone(&self) -> bool {
        self.fence.is_none() && self.uncoordinated.is_none()
    }

    /// Returns the input of work that runs outside a flight.
    pub(crate) fn without_flight() -> Self {
        Self {
            previous: None,
            refreshes: false,
            uncoordinated: None,
            fence: None,
            recent_write: None,
            window: Window::default(),
            announce: Box::new(|_| Served(None)),
            trace: None,
            stored: None,
        }
    }
}

/// A stored value.
#[derive(Clone)]
pub(crate) struct StoredValue<T> {
    pub(crate) value: T,
    /// The time at which it was stored, on the clock of this process.
    pub(crate) stored_at: Instant,
    /// It was stored for waiting callers only. It may be older than an invalidation.
    pub(crate) for_waiters: bool,
    /// The age up to which it is fresh.
    pub(crate) fresh: Duration,
    /// The time after that for which it is returned stale.
    pub(crate) stale: Duration,
    /// It comes from the cache for outages.
    pub(crate) is_outage_copy: bool,
    pub(crate) fence: Fence,
    /// It should be refreshed, so that no caller waits when it expires.
    pub(crate) expires_soon: bool,
    /// The duration of the work.
    pub(crate) cost: Duration,
    pub(crate) tags: Tags,
    pub(crate) provenance: Provenance,
    /// The trace of the work that returned it.
    pub(crate) trace: Option<TraceId>,
}

impl<T> StoredValue<T> {
    pub(crate) fn subject<'a>(&'a self, key: Option<&'a Key>) -> Subject<'a, Key> {
        Subject::Result(&self.tags, self.provenance, key)
    }

    /// Returns whether it is fresh, and no write has shortened its lifetime.
    pub(crate) fn is_untouched(&self) -> bool {
        self.source().fresh_age().is_some() && !self.tags.is_provisional()
    }

    /// Returns the value for the current task, whose own result it may make provisional.
    #[expect(clippy::disallowed_methods, reason = "measures its age")]
    pub(crate) fn into_shared(self) -> Shared<T> {
        let fresh = FreshTime { length: self.fresh, is_provisional: self.tags.is_provisional() };
        limit_own_ttl(fresh.derived(self.stored_at.elapsed()));
        Shared { source: self.source(), value: self.value }
    }

    /// Returns the source for a caller that receives it now, fresh or stale.
    #[expect(clippy::disallowed_methods, reason = "measures its age")]
    pub(crate) fn source(&self) -> Source {
        let age = self.stored_at.elapsed();
        Source::stored(age, age >= self.fresh, self.is_outage_copy)
    }
}

/// Reports that the work has answered its caller and continues.
///
/// An announcement is for all callers, in place of the result. A later call with `None` ends that.
pub(crate) type Announce = Box<dyn Fn(Option<Announcement>) -> Served + Send + Sync>;

/// The callers that waited at the time of an announcement.
pub(crate) struct Served(pub(super) Option<oneshot::Receiver<()>>);

impl Served {
    /// Returns whether the flight gives the announcement to its callers. It does not if other work has announced first.
    pub(crate) fn is_accepted(&self) -> bool {
        self.0.is_some()
    }

    /// Waits until each of them has an answer or has left. Some must be confirmed first, and strict callers take no announcement.
    pub(crate) async fn all(self) {
        if let Some(waiting) = self.0 {
            let _ = waiting.await;
        }
    }
}

/// An intermediate result of the work.
#[derive(Clone)]
pub(crate) struct Announcement {
    /// Its type is known to the work and its callers only. For the offer of another replica, it is the [`Found`] head.
    pub(crate) value: Arc<dyn Any + Send + Sync>,
    pub(super) tags: Tags,
    pub(super) provenance: Provenance,
}

impl Announcement {
    /// Returns an announcement of an execution, with the tags of its result.
    pub(crate) fn new(value: impl Any + Send + Sync, tags: &[Tag], window: &Window) -> Self {
        Self { value: Arc::new(value), tags: window.tags(tags.to_vec()), provenance: window.provenance() }
    }

    pub(super) fn of_offer(head: Found) -> Self {
        Self { tags: head.tags.clone(), provenance: Provenance::Flight(head.fence), value: Arc::new(head) }
    }

    /// Returns the head, if another replica has offered this.
    pub(crate) fn offer(&self) -> Option<&Found> {
        self.value.downcast_ref()
    }
}

/// The result of the work.
#[derive(Debug)]
pub(crate) enum WorkResult<T> {
    /// A result to share and store.
    Value {
        /// The result.
        value: T,
        /// The time for which it is a hit.
        fresh: Duration,
        /// The time after that for which it is returned stale.
        stale: Duration,
        /// The time after that for which it is stored, as input of later work.
        keep: Duration,
        /// The duration of earlier work that this work only confirmed. The next execution may take as long again.
        earlier_cost: Duration,
    },
    /// A result for waiting callers only. A stored value that is still returned stale stays in place.
    ForWaiters(T),
    /// A failure. Waiting callers may receive the value, if there is one.
    Failed(Option<T>),
    /// A failure that the waiting callers of this process have asked to receive.
    Error(SharedError),
    /// A result that no other caller may receive.
    Uncacheable {
        /// The time for which callers do not wait for each other, if this happens twice in a row.
        ttl: Duration,
        /// The stored value is no longer valid.
        evicts: bool,
    },
    /// All waiting callers have received the announcement, and there is nothing to store. Later callers start new work.
    Streamed,
    /// No result. The work belongs to another flight or has ended with its caller, and the next caller runs its own work.
    Declined,
    /// No result. All callers run their own work, because something else coalesces it.
    Delegated,
}

impl<T> WorkResult<T> {
    /// Sets the result of the execution that returned this.
    pub(crate) fn report(&self, execution: &mut MonitoredExecution) {
        execution.set(match self {
            Self::Value { .. } | Self::ForWaiters(_) | Self::Streamed => ExecutionResult::Shared,
            Self::Failed(_) | Self::Error(_) => ExecutionResult::Failed,
            Self::Uncacheable { .. } => ExecutionResult::Uncacheable,
            Self::Declined | Self::Delegated => return execution.delegate(),
        });
    }
}

/// The answer of a flight to one caller.
pub(crate) enum Answer<T> {
    /// A value.
    Value(T, Source),
    /// The caller's own work has answered it and continues as long as the caller keeps its handle. It runs without
    /// coordination if there is a reason.
    Running(Option<Uncoordinated>),
    /// The announcement of another caller's work, which continues as long as a caller keeps its handle. The caller has its own work
    /// back, in case the announced work breaks off.
    Announced(Announcement, Work<T>),
    /// The caller's own work ran, and its result is not shared. The caller has received it from the work.
    NotShared,
    /// The caller's own work panicked.
    Panicked(Panic),
    /// The caller may run its own work without coordination. If the reason is a failure of another caller's work that has shared its
    /// error, the caller can return that error instead.
    Uncoordinated(Work<T>, Uncoordinated, Option<SharedError>),
    /// The caller is strict, and its work could be a second execution.
    Refused(Uncoordinated),
}

/// The result of a flight may have been invalidated or purged before a caller arrived. The engine joins the next flight with its work.
pub(crate) struct Outdated<T> {
    pub(super) work: Work<T>,
    pub(super) arrival: Arrival,
}

/// What one flight has for a caller.
pub(super) type Delivery<T> = Result<Answer<T>, Outdated<T>>;

/// The writes that had returned before a caller arrived.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arrival {
    pub(crate) stamp: Stamp,
    /// The store was asked since. Until then, messages about further purges may have been on their way.
    pub(crate) is_complete: bool,
}

/// A stored value with its age. The engine returns only fresh values as hits.
#[derive(Clone)]
pub(crate) struct Hit<T> {
    pub(crate) value: T,
    /// The time since it was stored.
    pub(crate) age: Duration,
    pub(crate) fence: Fence,
    /// See [`FreshTime::derived`].
    pub(crate) derived_ttl: Option<Duration>,
}

impl<T> Hit<T> {
    /// Returns the value for the current task, whose own result it may make provisional.
    pub(crate) fn into_shared(self) -> Shared<T> {
        limit_own_ttl(self.derived_ttl);
        Shared { value: self.value, source: Source::Hit { age: self.age } }
    }
}

/// The result of the read with which a caller tries to avoid a flight.
#[derive(Clone)]
pub(crate) enum Read<T> {
    Fresh(Hit<T>),
    /// The value is fresh, and the caller offers its work for an early refresh.
    ExpiresSoon(Hit<T>),
    Missed(MissedRead),
    /// Nothing is known about the record.
    Skipped,
}

impl<T> Read<T> {
    /// Returns a copy, unless the read has found a value.
    pub(super) fn as_miss<U>(&self) -> Option<Read<U>> {
        match self {
            Self::Fresh(_) | Self::ExpiresSoon(_) => None,
            Self::Missed(miss) => Some(Read::Missed(miss.clone())),
            Self::Skipped => Some(Read::Skipped),
        }
    }
}

/// A read without a usable value. The flight that follows does not send it again.
#[derive(Clone, Default)]
pub(crate) struct MissedRead {
    /// The part of the backend's budget that the read has used.
    pub(super) spent: Duration,
    /// If the backend has not answered in time, a channel that closes when the read ends.
    pub(super) late_read: Option<watch::Receiver<()>>,
}

/// A value together with where it came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shared<T> {
    /// The value.
    pub value: T,
    /// The source of the value.
    pub source: Source,
}

/// Where a value came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Source {
    /// This caller was the leader: it ran the work, and the result was shared.
    Led,
    /// The work of another caller in this process.
    JoinedHere,
    /// The work of a caller on another replica.
    JoinedElsewhere,
    /// A fresh cache hit.
    Hit {
        /// The time since it was stored.
        age: Duration,
    },
    /// A stale cached value, served while one caller refreshes it, or [in place of an error](crate::Group::stale_if_error).
    Stale {
        /// The time since it was stored.
        age: Duration,
    },
    /// This caller's own work, which ran without coordination.
    Uncoordinated(Uncoordinated),
    /// This caller's own work, because the group is in this [mode](crate::Group::mode).
    Bypassed(Mode),
    /// A copy from the [outage cache](crate::backend::redis::RedisBuilder::outage_cache), because the backend did not answer.
    OutageHit {
        /// The time since it was stored.
        age: Duration,
        /// The value was past its TTL, but within a stale window.
        stale: bool,
    },
}

impl Source {
    /// Returns the source of a stored value.
    pub(crate) fn stored(age: Duration, stale: bool, is_outage_copy: bool) -> Self {
        match stale {
            _ if is_outage_copy => Self::OutageHit { age, stale },
            true => Self::Stale { age },
            false => Self::Hit { age },
        }
    }

    /// Returns the age, if the value is stored and fresh.
    pub(crate) fn fresh_age(self) -> Option<Duration> {
        if let Self::Hit { age } | Self::OutageHit { age, stale: false } = self { Some(age) } else { None }
    }
}

impl From<Source> for RequestOutcome {
    fn from(source: Source) -> Self {
        match source {
            Source::Led => Self::Led,
            Source::JoinedHere => Self::Joined,
            Source::JoinedElsewhere => Self::Followed,
            Source::Hit { .. } => Self::Hit,
            Source::Stale { .. } => Self::Stale,
            Source::OutageHit { stale, .. } => Self::OutageHit { stale },
            Source::Uncoordinated(reason) => Self::Bypassed(reason.label()),
            Source::Bypassed(mode) => Self::Bypassed(mode.text()),
        }
    }
}
