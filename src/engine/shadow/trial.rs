//! A request that runs its own work, as the task beside it sees it.

use std::{sync::Arc, time::Duration};

use tokio::{sync::SetOnce, time::Instant};

use super::fingerprint::Fingerprint;
use crate::{
    backend::{Stamp, Tag},
    engine::budget::Reservation,
    key::Key,
    monitor::ShadowTally,
};

/// Returns the key of the fingerprints for `key`. No request has it. As a variant, it is invalidated together with `key`, also by
/// replicas that know no shadow mode.
pub(crate) fn shadow_key(key: &Key) -> Key {
    // The text that layers put into their variants contains no zero.
    key.variant(b"\0shadow")
}

/// A request in shadow mode. Its methods are called in the background.
pub(crate) trait Observed: Send + Sync + 'static {
    /// What its own work returns.
    type Output: Send + Sync + 'static;

    /// Returns the key of the flight that the request would join next.
    fn key(&self) -> Key;

    /// Returns the key of a stored result that answers the request, although the request leads no flight for it.
    fn looks_first(&self) -> Option<Key> {
        None
    }

    /// Returns the reason why the request would run alone if it finds no such result.
    fn bypasses(&self) -> Option<&'static str> {
        None
    }

    /// Returns whether the result that was found under `key` is for this request. If not, [`key`](Self::key) returns another one.
    fn accepts(&self, key: &Key, shared: &Fingerprint) -> bool {
        let _ = (key, shared);
        true
    }

    /// Returns the hash of a result, if it can be compared. It ignores the order of JSON members.
    fn digest(&self, output: &Self::Output) -> Option<u64>;

    /// Returns the fingerprint of a result, without its tags.
    fn fingerprint(&self, output: &Self::Output) -> Fingerprint;

    /// Returns who would receive a result.
    fn sharing(&self, output: &Self::Output) -> Sharing;

    /// Receives the prediction for the request.
    fn conclude(&self, output: &Self::Output, forecast: Forecast) {
        let _ = (output, forecast);
    }

    /// Returns the names of the writes on all replicas in the `window` before `end`, or since then. `None` if writes have no names.
    fn writes_within(&self, window: Duration, end: Instant) -> impl Future<Output = Option<Vec<String>>> + Send {
        let _ = (window, end);
        async { None }
    }

    /// Returns whether an inner layer has handled the request, which then counts there.
    fn is_delegated(&self) -> bool {
        false
    }
}

/// How a request would be answered.
#[derive(Clone, Copy)]
pub(crate) enum Forecast {
    /// With the result of another request.
    Shared,
    Executed,
    /// Without a flight, for this reason.
    Alone(&'static str),
}

/// The callers that would receive a result.
pub(crate) enum Sharing {
    /// Waiting callers, and later ones for these times.
    Stored {
        fresh: Duration,
        stale: Duration,
        tags: Vec<Tag>,
    },
    /// Waiting callers only, for this reason.
    Waiting {
        reason: &'static str,
        tags: Vec<Tag>,
    },
    /// No others, for this reason. After two in a row, callers do not wait for each other for `pause`.
    Refused {
        reason: &'static str,
        pause: Duration,
    },
    Failed,
}

impl Sharing {
    /// Returns the reason why the execution was needed.
    pub(super) fn reason(&self) -> &'static str {
        match self {
            Self::Stored { .. } => "miss",
            Self::Waiting { reason, .. } | Self::Refused { reason, .. } => reason,
            Self::Failed => "failed",
        }
    }
}

pub(super) struct Trial<O: Observed> {
    pub(super) request: O,
    pub(super) tally: ShadowTally,
    pub(super) started: Instant,
    pub(super) stamp: Stamp,
    /// `None` if the caller has left, or its work has panicked.
    end: SetOnce<Option<End<O::Output>>>,
    _reservation: Reservation,
}

pub(super) struct End<T> {
    pub(super) output: T,
    pub(super) at: Instant,
}

impl<O: Observed> Trial<O> {
    pub(super) fn start(
        request: O,
        tally: ShadowTally,
        stamp: Stamp,
        reservation: Reservation,
    ) -> (Arc<Self>, Reporter<O>) {
        let trial = Arc::new(Self {
            request,
            tally,
            started: Instant::now(),
            stamp,
            end: SetOnce::new(),
            _reservation: reservation,
        });
        (Arc::clone(&trial), Reporter(trial))
    }

    /// Waits for the end of the request's own work.
    pub(super) async fn end(&self) -> Option<&End<O::Output>> {
        self.end.wait().await.as_ref()
    }
}

/// Passes the result of a request's own work to its trial. Dropping it reports that there is none.
pub(crate) struct Reporter<O: Observed>(Arc<Trial<O>>);

impl<O: Observed> Reporter<O> {
    pub(crate) fn request(&self) -> &O {
        &self.0.request
    }

    pub(crate) fn started(&self) -> Instant {
        self.0.started
    }

    pub(crate) fn report(self, output: O::Output) {
        let _ = self.0.end.set(Some(End { output, at: Instant::now() }));
    }
}

impl<O: Observed> Drop for Reporter<O> {
    fn drop(&mut self) {
        let _ = self.0.end.set(None);
    }
}
