//! Keeps one execution between requests, so that a page that is slower than its clients' patience still gets cached.
//!
//! The first execution of a key that no request waits for is dropped, as it is without the layer. The next one is *parked* instead, until
//! it is twice as old as the first became. Nothing polls it, but a later request for its key continues it.

use std::{sync::Mutex, time::Duration};

use tokio::{
    select,
    sync::oneshot,
    time::{Instant, sleep, sleep_until},
};

use super::{in_caller::LOOK, recent::Recent};
use crate::{
    backend::AnyBackend,
    key::{Digest, Key},
    sync::lock,
};

/// How long parked work waits for a request once it is ready to continue. A fair mutex or a pool may have woken it with what others need.
const GRACE: Duration = Duration::from_secs(1);

/// The number of a key's parked executions that yield to a request on another replica.
///
/// Behind a round-robin balancer, the next request always reaches another replica, so yielding for ever would never cache the page. A
/// later execution keeps its place, and requests elsewhere run a hedge beside it.
const YIELDS: u8 = 3;

/// Replaces [`GRACE`] after those, because this replica receives only a part of the key's requests.
const LONG_GRACE: Duration = Duration::from_secs(3);

/// An older drop says nothing about the next execution.
const MEMORY: Duration = Duration::from_secs(120);

/// The place for parked work, and the keys whose last execution in this process was dropped.
#[derive(Default)]
pub(super) struct Parking {
    drops: Recent<Digest, Drops>,
    /// The [`Drops::age`] of the parked key. Dropping the sender evicts its work.
    place: Mutex<Option<(Duration, oneshot::Sender<()>)>>,
}

/// The executions of a key that were dropped in a row.
#[derive(Clone, Copy)]
struct Drops {
    last: Instant,
    /// The greatest age that one of them has reached.
    age: Duration,
    yields: u8,
}

/// Why work that no request waits for is dropped.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DropCause {
    Unwanted,
    WantedElsewhere,
}

impl Parking {
    /// Takes the place for work that began at `started`, or returns `None` if it must be dropped now. The future keeps the place, and
    /// completes when the work must be dropped after all.
    pub(super) fn park<W: Future>(
        &self,
        backend: &AnyBackend,
        key: &Key,
        started: Instant,
        woken: W,
    ) -> Option<impl Future<Output = DropCause> + use<W>> {
        let Drops { age, yields, .. } = self.drops_of(key.digest())?;
        let until = started + 2 * age;
        if until <= Instant::now() {
            return None;
        }

        // The age of a key that hangs doubles with each drop, so it soon loses the place to any key that is merely slow.
        let mut place = lock(&self.place);
        if place.as_ref().is_some_and(|(other, holder)| !holder.is_closed() && *other <= age) {
            return None;
        }
        let (holder, evicted) = oneshot::channel();
        *place = Some((age, holder));

        let is_yielding = yields < YIELDS;
        let is_ignored = async move {
            woken.await;
            sleep(if is_yielding { GRACE } else { LONG_GRACE }).await;
        };
        let backend = backend.clone();
        let key = key.clone();
        Some(async move {
            select! {
                biased;
                // A drain would wait for it in vain, and if that times out, the other replicas take this one for a crashed writer.
                () = backend.process_state().until_stopping() => {}
                () = until_followed(&backend, &key), if is_yielding => return DropCause::WantedElsewhere,
                _ = evicted => {}
                () = is_ignored => {}
                () = sleep_until(until) => {}
            }
            DropCause::Unwanted
        })
    }

    /// Returns how old an execution of this key may become, to judge by the last ones that were dropped.
    pub(super) fn max_age(&self, key: Digest) -> Duration {
        self.drops_of(key).map_or(Duration::ZERO, |drops| 2 * drops.age)
    }

    /// Notes that work which began at `started` is dropped.
    pub(super) fn dropped(&self, key: Digest, started: Instant, cause: DropCause) {
        let now = Instant::now();
        let Drops { age, yields, .. } =
            self.drops_of(key).unwrap_or(Drops { last: now, age: Duration::ZERO, yields: 0 });
        let yields = yields.saturating_add((cause == DropCause::WantedElsewhere).into());
        self.drops.lock().insert(key, Drops { last: now, age: age.max(now - started), yields });
    }

    /// Notes that work has run to its end.
    pub(super) fn finished(&self, key: Digest) {
        if let Some(mut drops) = self.drops.lock_if_used() {
            drops.remove(&key);
        }
    }

    fn drops_of(&self, key: Digest) -> Option<Drops> {
        self.drops.lock_if_used()?.get(&key).copied().filter(|drops| drops.last.elapsed() < MEMORY)
    }
}

/// Completes once another replica has followed the flight of `key`.
async fn until_followed(backend: &AnyBackend, key: &Key) {
    while !matches!(backend.extras().is_followed(key).await, Ok(true)) {
        sleep(LOOK).await;
    }
}
