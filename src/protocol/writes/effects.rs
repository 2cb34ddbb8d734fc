//! The kinds of writes, and what they do to the lifetimes of earlier and later results.

use core::time::Duration;

use crate::protocol::{
    lease::{Lifetimes, RecordInfo},
    time,
};

pub(super) type Instant = time::Instant<time::Store>;

/// The window of an accepted write, and of one of unknown outcome, unless `settle` is longer.
pub const DEFAULT_WINDOW: Duration = Duration::from_secs(5);

/// The time for which results stay fresh after a write of unknown outcome. Any client can cause one, so this bounds what it costs.
/// `write.lua` has the same value.
pub const GRACE: Duration = Duration::from_secs(1);

/// Added to the fresh time of a provisional result. With less, the first executions after a write would follow each other too closely.
const MARGIN: Duration = Duration::from_millis(200);

/// Without any lifetime, a result would look like one for waiting callers only, which replaces no error.
const SHORTEST: Duration = Duration::from_micros(1);

/// What a write does to the results from before it. The numbers are those of `write.lua`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum WriteKind {
    /// Removes them.
    Removed = 1,
    /// Removes them, and takes effect later, as after a 202.
    Accepted = 2,
    /// Ends their fresh time.
    Expired = 3,
    /// Ends their stale window, and after [`GRACE`] their fresh time. It may have changed nothing.
    Unknown = 4,
}

/// What the writes that do not remove a result have done to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expiry {
    /// The end of its fresh time.
    pub at: Instant,
    /// Whether it may still be served while it is refreshed. It replaces errors in any case.
    pub keeps_stale: bool,
}

impl Expiry {
    /// Returns the effect of both.
    pub(in crate::protocol) fn and(self, other: Self) -> Self {
        Self { at: self.at.min(other.at), keeps_stale: self.keeps_stale && other.keeps_stale }
    }
}

impl WriteKind {
    /// All kinds, in the order of their numbers.
    pub const ALL: [Self; 4] = [Self::Removed, Self::Accepted, Self::Expired, Self::Unknown];

    /// The kinds that keep the older results.
    pub const EXPIRING: [Self; 2] = [Self::Expired, Self::Unknown];

    /// Returns whether no caller may receive the older results any longer.
    pub fn removes(self) -> bool {
        matches!(self, Self::Removed | Self::Accepted)
    }

    /// Returns how the older results expire after a write `at` this time, unless it removes them.
    pub fn expiry(self, at: Instant) -> Option<Expiry> {
        match self {
            Self::Removed | Self::Accepted => None,
            Self::Expired => Some(Expiry { at, keeps_stale: true }),
            Self::Unknown => Some(Expiry { at: at.after(GRACE), keeps_stale: false }),
        }
    }
}

/// A write, with the setting of its writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Write {
    /// Its effect.
    pub kind: WriteKind,
    /// The longest lag of the database.
    pub settle: Duration,
}

impl Write {
    /// An invalidation without a window.
    pub const REMOVAL: Self = Self { kind: WriteKind::Removed, settle: Duration::ZERO };

    /// Returns the time for which later results are provisional.
    pub fn window(self) -> Duration {
        match self.kind {
            WriteKind::Removed | WriteKind::Expired => self.settle,
            WriteKind::Accepted | WriteKind::Unknown => self.settle.max(DEFAULT_WINDOW),
        }
    }
}

/// The last write of each kind to a key or tag. Zero stands for none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Writes {
    /// In the order of [`WriteKind`].
    last: [Instant; 4],
}

impl Default for Writes {
    fn default() -> Self {
        Self { last: [Instant::ZERO; 4] }
    }
}

impl Writes {
    pub(super) fn last(&self, kind: WriteKind) -> Option<Instant> {
        Some(self.last[kind as usize - 1]).filter(|at| *at > Instant::ZERO)
    }

    /// Returns the time of the last write of any kind.
    pub fn newest(&self) -> Instant {
        self.last.into_iter().fold(Instant::ZERO, Instant::max)
    }

    /// Adds a write. Returns whether it affects the results from before it.
    ///
    /// Writes of unknown outcome form a *series* while they are less than [`GRACE`] apart.
    /// A write that continues a series does not: the results from before the series expire already, and the later ones are fresh for
    /// [`GRACE`] only. So failing writes neither postpone an expiry, nor end one flight after the other.
    pub fn note(&mut self, kind: WriteKind, at: Instant) -> bool {
        let continues = kind == WriteKind::Unknown && self.last(kind).is_some_and(|last| at.since(last) < GRACE);
        let last = &mut self.last[kind as usize - 1];
        *last = at.max(*last);
        !continues
    }

    /// Adds the windows of another key or tag.
    pub fn include(&mut self, other: &Self) {
        for (last, other) in self.last.iter_mut().zip(other.last) {
            *last = other.max(*last);
        }
    }

    /// Returns the worst that can have become of the writes `known_at` a lease, when its work has `began` after a queue.
    ///
    /// Any other write would have ended the flight, but a series of failing writes may have continued meanwhile.
    pub(in crate::protocol) fn continued(mut self, known_at: Instant, began: Instant) -> Self {
        if let Some(last) = self.last(WriteKind::Unknown).filter(|last| known_at.since(*last) < GRACE) {
            self.note(WriteKind::Unknown, last.after(began.since(known_at)));
        }
        self
    }

    /// Returns the writes in whose window work `began`, each with its age at that time.
    fn open(&self, began: Instant, settle: Duration) -> impl Iterator<Item = (WriteKind, Duration)> {
        let ages = WriteKind::ALL.into_iter().filter_map(move |kind| Some((kind, began.since(self.last(kind)?))));
        ages.filter(move |&(kind, age)| age < Write { kind, settle }.window())
    }

    /// Returns the age of the last write in whose window work `began`.
    pub(in crate::protocol) fn recent(&self, began: Instant, settle: Duration) -> Option<Duration> {
        self.open(began, settle).map(|(_, age)| age).min()
    }

    /// Returns the lifetimes of a result whose work `began` then. It is kept as long as before, so that it can replace an error.
    pub(in crate::protocol) fn limit(&self, began: Instant, settle: Duration, lifetimes: Lifetimes) -> Lifetimes {
        self.open(began, settle).fold(lifetimes, |lifetimes, (kind, age)| {
            let fresh = if kind == WriteKind::Unknown { age.max(GRACE) } else { age.saturating_add(MARGIN) };
            // An expiry promises that no caller waits.
            let stale = if kind == WriteKind::Expired { lifetimes.stale } else { Duration::ZERO };
            // Without a TTL, the stale window is all the time in which the result is returned. A further failure of the series could not
            // end that window, so the result then only replaces errors.
            let returned = if kind == WriteKind::Unknown { SHORTEST } else { fresh };
            let stale = if lifetimes.fresh.is_zero() { stale.max(lifetimes.stale.min(returned)) } else { stale };
            Lifetimes { fresh: lifetimes.fresh.min(fresh), stale, keep: lifetimes.total() }
        })
    }
}

/// Returns the fresh time of a result that is built from a provisional or expired value with this fresh time and age.
///
/// An expired value is being refreshed, however long ago it expired, so the result lasts for [`GRACE`] at most.
pub fn derived_fresh_time(fresh: Duration, age: Duration) -> Duration {
    let distance = fresh.abs_diff(age).saturating_add(MARGIN);
    if age < fresh { distance } else { distance.min(GRACE) }
}

/// Returns a record as it is `now`, after an expiry. It is kept as long as before.
pub fn expire(record: RecordInfo, expiry: Expiry, now: Instant) -> RecordInfo {
    let RecordInfo { fence, age, lifetimes } = record;
    let fresh = age.saturating_add(expiry.at.since(now)).saturating_sub(now.since(expiry.at));
    let fresh = fresh.min(lifetimes.fresh).max(lifetimes.usable().min(SHORTEST));
    let age = if expiry.at <= now { age.max(fresh) } else { age };
    let stale = if expiry.keeps_stale { lifetimes.stale } else { Duration::ZERO };
    RecordInfo { fence, age, lifetimes: Lifetimes { fresh, stale, keep: lifetimes.total() } }
}
