//! An estimate of the clock of the server.

use std::{sync::Mutex, time::Duration};

use tokio::time::Instant;

use crate::{backend::Fence, sync::lock};

/// The time of the server at a point of the local clock, from the last new fence. Fences are times.
#[derive(Debug, Default)]
pub(super) struct ServerClock(Mutex<Option<(Instant, Fence)>>);

impl ServerClock {
    /// Records a fence from the reply to a command that was sent at `sent`.
    pub(super) fn set(&self, sent: Instant, fence: Fence) {
        *lock(&self.0) = Some((sent, fence));
    }

    /// Returns the time of the server in microseconds, or a little later. Before the first fence, that is the end of time.
    pub(super) fn at(&self, now: Instant) -> u64 {
        let known = *lock(&self.0);
        let Some((sent, Fence(fence))) = known else { return 1 << 52 };
        let since = now.checked_duration_since(sent).unwrap_or(Duration::ZERO);
        fence.saturating_add(u64::try_from(since.as_micros()).unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_continues_from_the_last_fence() {
        let (clock, now) = (ServerClock::default(), Instant::now());
        assert_eq!(clock.at(now), 1 << 52);
        clock.set(now, Fence(1000));
        assert_eq!(clock.at(now + Duration::from_millis(2)), 3000);
        assert_eq!(clock.at(now.checked_sub(Duration::from_millis(2)).unwrap()), 1000);
    }
}
