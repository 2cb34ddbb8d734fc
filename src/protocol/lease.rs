//! The values that replicas and their store exchange about one key.

use core::{fmt, time::Duration};

/// A fencing token. It orders all flights of one key: a later flight has the greater fence.
///
/// The store issues it, as its current time in microseconds or one more than the key's last fence, whichever is greater. An old
/// flight therefore cannot overwrite the result of a newer one, even if the store has lost the state of the key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Fence(pub u64);

impl Fence {
    /// Less than every fence that a store issues.
    pub const NONE: Self = Self(0);

    /// Returns the next fence.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl fmt::Display for Fence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Identifies one attempt to lead: 128 bits that are unique for every attempt.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Owner(pub u128);

impl fmt::Debug for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Owner({:032x})", self.0)
    }
}

/// The address at which one replica receives notices: 96 random bits, new for every connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Inbox(pub [u8; 12]);

impl fmt::Debug for Inbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Inbox(")?;
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))?;
        f.write_str(")")
    }
}

/// The lifetimes of a record, counted from when it was stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Lifetimes {
    /// The record is a hit for this long. With zero, only callers that already wait receive it.
    pub fresh: Duration,
    /// After that, the record is returned stale for this long, while one caller refreshes it.
    pub stale: Duration,
    /// The store keeps the record for at least this long, as the input of later work.
    pub keep: Duration,
}

impl Lifetimes {
    /// Returns how long the record may be returned, fresh or stale.
    pub fn usable(&self) -> Duration {
        self.fresh.saturating_add(self.stale)
    }

    /// Returns how long the store keeps the record.
    pub fn total(&self) -> Duration {
        self.keep.max(self.usable())
    }

    /// Returns the lifetimes that remain after this much time has passed.
    #[must_use]
    pub fn after(self, passed: Duration) -> Self {
        Self {
            fresh: self.fresh.saturating_sub(passed),
            stale: self.stale.saturating_sub(passed.saturating_sub(self.fresh)),
            keep: self.keep.saturating_sub(passed),
        }
    }
}

/// A stored record without its payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RecordInfo {
    /// The fence of the flight that stored it.
    pub fence: Fence,
    /// The time since it was stored.
    pub age: Duration,
    /// Its lifetimes.
    pub lifetimes: Lifetimes,
}

impl RecordInfo {
    /// Returns whether the record is a hit.
    pub fn is_fresh(&self) -> bool {
        self.age < self.lifetimes.fresh
    }

    /// Returns for how much longer the record may be returned, fresh or stale.
    pub fn usable_for(&self) -> Duration {
        self.lifetimes.usable().saturating_sub(self.age)
    }

    /// Returns whether the record may be returned, fresh or stale.
    pub fn is_usable(&self) -> bool {
        !self.usable_for().is_zero()
    }
}

/// A request to lead or follow the flight of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Begin {
    /// The attempt. It is new for every begin, and the same for its retries.
    pub owner: Owner,
    /// The length of the lease.
    pub lease: Duration,
    /// The greatest fence that the caller has followed, or [`Fence::NONE`]. A record with this fence or a greater one is a
    /// hit at any age.
    pub followed: Fence,
    /// The fence of a fresh record that the caller refreshes before it expires, or [`Fence::NONE`]. This record is no hit.
    pub refreshes: Fence,
    /// `false` if the caller is only checking whether its leader is still alive. A backend can then skip transferring the record,
    /// at the cost of another round trip if there is a hit.
    pub expects_record: bool,
}

/// The answer of the store to a [`Begin`].
///
/// `R` is a record. `W` receives the notices about the flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Begun<R = RecordInfo, W = ()> {
    /// The caller receives this record.
    Hit(R),
    /// The caller leads: it runs the work under this fence.
    Lead {
        /// The fence of the new flight.
        fence: Fence,
        /// The number of failures in a row before this flight.
        failures: u32,
        /// The last results could not be shared. Other callers do not wait for this flight.
        is_uncacheable: bool,
        /// The record that is still stored. If it is usable, it may be returned while the work runs.
        previous: Option<R>,
        /// Receives a notice if the key is invalidated.
        watch: W,
    },
    /// Another caller leads.
    Follow {
        /// The fence of the running flight.
        fence: Fence,
        /// The time until the lease ends, unless it is renewed.
        left: Duration,
        /// Receives a notice when the flight ends.
        watch: W,
    },
    /// Another caller refreshes this record. It may be returned meanwhile.
    Stale(R),
    /// The results of this key cannot be shared, and another caller checks if this has changed. For this long, callers run
    /// their work without coordination.
    Uncacheable(Duration),
    /// Too many leaders in a row died or failed. Each replica runs the work without coordination.
    Poisoned,
}

impl<R, W> Begun<R, W> {
    /// Converts the record and the watch.
    pub fn map<S, V>(self, record: impl FnOnce(R) -> S, watch: impl FnOnce(W) -> V) -> Begun<S, V> {
        match self {
            Self::Hit(found) => Begun::Hit(record(found)),
            Self::Lead { fence, failures, is_uncacheable, previous, watch: armed } => {
                Begun::Lead { fence, failures, is_uncacheable, previous: previous.map(record), watch: watch(armed) }
            }
            Self::Follow { fence, left, watch: armed } => Begun::Follow { fence, left, watch: watch(armed) },
            Self::Stale(found) => Begun::Stale(record(found)),
            Self::Uncacheable(time) => Begun::Uncacheable(time),
            Self::Poisoned => Begun::Poisoned,
        }
    }
}

/// A message of the store to the replicas that take part in a flight. `R` is a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Notice<R = ()> {
    /// The flight with this fence has stored its result. A small record is part of the notice.
    Landed(Fence, Option<R>),
    /// The flight ended without a result, or notices may have been lost: begin again.
    Retry,
    /// The result of this key cannot be shared. For this long, callers run their work without coordination.
    Uncacheable(Duration),
    /// The key was invalidated. Later callers must not receive the result of this flight.
    Invalidated,
}

impl<R> Notice<R> {
    /// The notice of [`Reason::ERROR`].
    pub(crate) const ERROR: Self = Self::Uncacheable(Duration::ZERO);

    /// Converts the record.
    pub fn map<S>(self, record: impl FnOnce(Option<R>) -> Option<S>) -> Notice<S> {
        match self {
            Self::Landed(fence, found) => Notice::Landed(fence, record(found)),
            Self::Retry => Notice::Retry,
            Self::Uncacheable(time) => Notice::Uncacheable(time),
            Self::Invalidated => Notice::Invalidated,
        }
    }
}

/// The reason why a leader ends its flight without a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Reason {
    /// The work failed. The store counts the failure, and waiting replicas begin again.
    Retry,
    /// No caller needs the result any more. The store counts no failure, and waiting replicas begin again.
    Abandon,
    /// The result cannot be shared.
    Uncacheable(Uncacheable),
}

impl Reason {
    /// The work failed with an error that cannot be shared. Waiting replicas begin again, and know that.
    ///
    /// This enum cannot grow. A store that takes it for an uncacheable result sends the same notice for every second one.
    pub(crate) const ERROR: Self = Self::Uncacheable(Uncacheable { ttl: Duration::ZERO, waited: true, evicts: false });
}

/// A result that cannot be shared.
///
/// One such result proves nothing about the key, because it may depend on the request. The store waits for a second one in
/// a row. Until then, waiting replicas begin again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Uncacheable {
    /// The time for which callers do not wait for each other, after the second result.
    pub ttl: Duration,
    /// Other callers of the leader's replica waited for the result.
    pub waited: bool,
    /// The stored record is no longer valid.
    pub evicts: bool,
}

/// The store's reply to a renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Renewed {
    /// The lease has its full length again.
    Held,
    /// Another caller leads, or the flight was invalidated or evicted.
    Lost,
}

/// The store's reply to a completion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Completed {
    /// The record is stored, by this request or by an earlier attempt of it.
    Stored,
    /// The record is not stored, because of a newer flight or an invalidation.
    Superseded,
}

/// The state of a superseded flight that replicas had followed. `R` is a record. `W` receives the notices about the flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Superseded<R = (), W = ()> {
    /// Its work still runs. Its leader is heard from again within this time.
    Running(Duration, W),
    /// Its work has returned this result.
    Landed(R),
}

/// The time for which the result of a superseded flight is kept, for followers that need to read it.
pub const HANDED_OVER: Duration = Duration::from_secs(5);

/// The rest of the lease of a leader that no longer receives notices.
///
/// It has probably died. A living one connects again, and then renews its lease at once.
pub const ABSENCE: Duration = Duration::from_millis(300);

/// The age of a flight from which it can have a hedge. A client who leaves sooner says little about the work.
pub const HEDGE_AFTER: Duration = Duration::from_millis(750);

/// The time after an abandoned flight in which the next one counts as its retry.
pub const RETRY_WITHIN: Duration = Duration::from_secs(1);

/// The number of dead leaders in a row that [poisons](Begun::Poisoned) a key.
pub const DEAD_LEADERS: u32 = 3;

/// The number of failures in a row after which replicas no longer follow.
pub const FAILURES: u32 = 3;
