use std::time::Duration;

use bytes::Bytes;

use super::{Fence, Lifetimes, Tags};
#[cfg(feature = "redis")]
use crate::protocol::{
    lease::Begin,
    records::{Effect, Verdict, judge_record},
};
use crate::{
    monitor::TraceId,
    protocol::{lease::RecordInfo, time, writes},
};

/// The duration from which work is not refreshed early. With the default `max_work`, such a refresh would be cancelled.
const TOO_LONG: Duration = Duration::from_secs(60);

/// A result to be stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The lifetimes of the result.
    pub lifetimes: Lifetimes,
    /// How long the work took.
    pub cost: Duration,
    /// The trace of the work, if it is known.
    pub trace: Option<TraceId>,
    /// The tags, for [`Backend::purge`](super::Backend::purge).
    pub tags: Tags,
    /// The encoded result.
    pub payload: Bytes,
}

/// A stored result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// The fence of the flight that stored it.
    pub fence: Fence,
    /// The time since it was stored.
    pub age: Duration,
    /// Its lifetimes, counted from when it was stored. `keep` is the total time for which the store keeps it.
    pub lifetimes: Lifetimes,
    /// How long the work took.
    pub cost: Duration,
    /// The trace of the work, if it is known.
    pub trace: Option<TraceId>,
    /// The tags.
    pub tags: Tags,
    /// The encoded result.
    pub payload: Bytes,
}

/// The time for which a record is fresh after it was stored.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FreshTime {
    pub(crate) length: Duration,
    /// A write has expired the record, or made it provisional.
    pub(crate) is_provisional: bool,
}

impl FreshTime {
    pub(crate) fn of(lifetimes: &Lifetimes, tags: &Tags) -> Self {
        Self { length: lifetimes.fresh, is_provisional: tags.is_provisional() }
    }

    pub(crate) fn provisional(length: Duration) -> Self {
        Self { length, is_provisional: true }
    }

    /// Returns the longest fresh time of a result that is built from the record at this age, if a write limits it.
    pub(crate) fn derived(self, age: Duration) -> Option<Duration> {
        self.is_provisional.then(|| writes::derived_fresh_time(self.length, age))
    }
}

/// Returns the age from which a result should be refreshed, so that no caller waits when it expires. It is the end of the fresh time if
/// the result needs no early refresh, because it may be returned stale.
///
/// The refresh starts one and a half durations of the work before the end, and at half of the fresh time at the earliest: work that takes
/// longer would otherwise run all the time.
pub(super) fn fresh_until_refresh(lifetimes: &Lifetimes, cost: Duration) -> Duration {
    let Lifetimes { fresh, stale, .. } = *lifetimes;
    if stale.is_zero() && cost < TOO_LONG { fresh - cost.saturating_add(cost / 2).min(fresh / 2) } else { fresh }
}

impl Record {
    /// Returns the record as it is read immediately after it was stored.
    pub(crate) fn found(self, fence: Fence) -> Found {
        let Self { lifetimes, cost, trace, tags, payload } = self;
        Found { fence, age: Duration::ZERO, lifetimes, cost, trace, tags, payload }
    }
}

impl Found {
    pub(crate) fn info(&self) -> RecordInfo {
        RecordInfo { fence: self.fence, age: self.age, lifetimes: self.lifetimes }
    }

    pub(crate) fn expire(&mut self, expiry: writes::Expiry, now: time::Instant<time::Store>) {
        self.tags.set_provisional();
        RecordInfo { age: self.age, lifetimes: self.lifetimes, .. } = writes::expire(self.info(), expiry, now);
    }

    /// Returns the [verdict](judge_record) on the result, and applies the expiries among the `writes`.
    #[cfg(feature = "redis")]
    pub(super) fn judge(&mut self, writes: &[Effect], begin: Option<&Begin>) -> Verdict {
        let mut info = self.info();
        let verdict = judge_record(&mut info, writes, begin);
        RecordInfo { age: self.age, lifetimes: self.lifetimes, .. } = info;
        if writes.iter().any(|effect| matches!(effect, Effect::Expired(..))) {
            self.tags.set_provisional();
        }
        verdict
    }

    /// Returns whether the result is still fresh.
    pub fn is_fresh(&self) -> bool {
        self.info().is_fresh()
    }

    /// Returns whether the result should be refreshed, so that no caller waits when it expires.
    pub(crate) fn expires_soon(&self) -> bool {
        self.is_fresh() && self.age > fresh_until_refresh(&self.lifetimes, self.cost)
    }

    /// Returns whether the result may be returned, fresh or stale.
    pub fn is_usable(&self) -> bool {
        self.info().is_usable()
    }
}

#[cfg(test)]
impl Record {
    /// Returns a record without a lifetime, a cost, a trace or tags.
    pub(crate) fn of(payload: impl Into<Bytes>) -> Self {
        let (lifetimes, cost, trace, tags) = Default::default();
        Self { lifetimes, cost, trace, tags, payload: payload.into() }
    }
}
