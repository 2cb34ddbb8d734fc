//! How long a writer waits until no near cache can miss its change.

use std::{sync::Mutex, time::Duration};

use tokio::time::Instant;

use crate::sync::lock;

/// The lags that concern the writes of one backend handle.
#[derive(Debug, Default)]
pub(crate) struct NearWait {
    /// The lag of this handle's own near cache, which is also its shortest wait.
    pub(crate) own: Duration,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The longest lag that readers had recorded in the store, as of its last reply.
    recorded: Duration,
    /// The changes that were sent, and have no reply yet.
    unanswered: usize,
    /// When all other changes are visible.
    until: Option<Instant>,
}

/// A change that is on its way to the store. If it is dropped, the store may have applied it.
#[cfg(feature = "redis")]
pub(super) struct SentChange<'a> {
    wait: &'a NearWait,
    /// The longest recorded lag, if the store has acknowledged the change.
    pub(super) recorded: Option<Duration>,
    pub(super) is_refused: bool,
}

impl NearWait {
    /// Returns the time until the changes that this handle has sent are visible on all replicas.
    ///
    /// The store may have applied a change whose reply is late, so that counts from now.
    pub(crate) fn remaining(&self) -> Duration {
        let state = lock(&self.state);
        let answered = state.until.map_or(Duration::ZERO, |until| until.saturating_duration_since(Instant::now()));
        if state.unanswered > 0 { answered.max(self.own).max(state.recorded) } else { answered }
    }
}

#[cfg(feature = "redis")]
impl NearWait {
    pub(super) fn new(own: Duration) -> Self {
        Self { own, state: Mutex::default() }
    }

    pub(super) fn set_recorded(&self, lag: Duration) {
        lock(&self.state).recorded = lag;
    }

    pub(super) fn send(&self) -> SentChange<'_> {
        lock(&self.state).unanswered += 1;
        SentChange { wait: self, recorded: None, is_refused: false }
    }
}

#[cfg(feature = "redis")]
impl Drop for SentChange<'_> {
    fn drop(&mut self) {
        let mut state = lock(&self.wait.state);
        state.unanswered -= 1;
        state.recorded = self.recorded.unwrap_or(state.recorded);

        // A point in time, because an older reply with a shorter lag may be handled before the caller waits.
        let lag = self.wait.own.max(state.recorded);
        if !self.is_refused && !lag.is_zero() {
            state.until = state.until.max(Some(Instant::now() + lag));
        }
    }
}
