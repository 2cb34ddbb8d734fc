//! Finds a request for work that [stays in requests](super::in_caller), and parks the work if there is none.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use tokio::time::Instant;

use super::{
    answer::WorkResult,
    in_caller::{InCaller, LOOK, Need, STALLED},
    local_flight::LocalFlight,
    parking::DropCause,
    table::TableFlight,
    waiter::Waiter,
};
use crate::{backend::AnyBackend, protocol::flight::CallerId};

/// The number of looks after which a flight stops waiting for a stalled caller if no other caller of this process steps in. Callers on
/// other replicas may be waiting.
const STALLED_ALONE: u32 = 20;

/// The least age at which work is dropped although requests still arrive for it.
const HOPELESS: Duration = Duration::from_secs(10);

/// Work that callers poll, as its flight sees it.
pub(super) struct Relay<T> {
    pub(super) work: InCaller<WorkResult<T>>,
    pub(super) next_look: Instant,
    leader: CallerId,
    started: Instant,
    /// The newest caller to whom the work was offered since it has stalled.
    offered: CallerId,
    /// The last two heirs after departures, the older one first. Zero stands for none.
    heirs: [CallerId; 2],
    /// The age from which it counts as hung if clients keep giving up on it. Set when its leader leaves.
    max_age: Option<Duration>,
    /// Completes when parked work must be dropped.
    parked: Option<Pin<Box<dyn Future<Output = DropCause> + Send>>>,
}

impl<T: Send + 'static> Relay<T> {
    pub(super) fn new(work: InCaller<WorkResult<T>>, leader: CallerId, started: Instant) -> Self {
        Self {
            work,
            next_look: started + LOOK,
            leader,
            started,
            offered: 0,
            heirs: [0; 2],
            max_age: None,
            parked: None,
        }
    }

    pub(super) fn look(&mut self, now: Instant, others_wait: bool) {
        if now >= self.next_look {
            self.next_look = now + LOOK;
            self.work.look(if others_wait { STALLED } else { STALLED_ALONE });
        }
    }

    /// Passes the work on if its request has left or stalled. Ready when the flight must no longer wait for it.
    pub(super) fn poll_unattended(
        &mut self,
        cx: &mut Context<'_>,
        flight: &TableFlight<T>,
        backend: &AnyBackend,
        may_park: bool,
    ) -> Poll<()> {
        match self.work.need(cx) {
            Need::Nothing => self.offered = 0,
            Need::Stalled(STALLED_ALONE..) => return Poll::Ready(()),
            Need::Stalled(_) => self.offer_to_all(flight),
            Need::Heir { has_pollers: false } if self.parked.is_none() && self.is_hopeless(flight) => {
                flight.table.parking.dropped(flight.key.digest(), self.started, DropCause::Unwanted);
                return Poll::Ready(());
            }
            Need::Heir { has_pollers } => {
                self.offered = 0;
                if !self.offer_to_newest(flight) && !has_pollers {
                    let cause =
                        if may_park { ready!(self.poll_parked(cx, flight, backend)) } else { DropCause::Unwanted };
                    flight.table.parking.dropped(flight.key.digest(), self.started, cause);
                    return Poll::Ready(());
                }
            }
        }
        Poll::Pending
    }

    /// Returns whether one request after another has given up on old work, and no more patient one waits for it.
    ///
    /// A query can hang, and so can its hedge. On a hot key there is always another request to take over, so a timeout outside the layer
    /// would never end them. If the work was merely slow, the next execution gets twice as long.
    fn is_hopeless(&mut self, flight: &TableFlight<T>) -> bool {
        let max_age =
            self.max_age.get_or_insert_with(|| flight.table.parking.max_age(flight.key.digest()).max(HOPELESS));
        let [earlier_heir, _] = self.heirs;
        earlier_heir > 0
            && self.started.elapsed() >= *max_age
            && flight.state().waiters.values_up_to(earlier_heir).next().is_none()
    }

    /// Offers the work to the newest request that waits, which has the most time left. Returns `false` if there is none.
    fn offer_to_newest(&mut self, flight: &LocalFlight<T>) -> bool {
        let mut state = flight.state();
        let Some((heir, waiter)) = state.waiters.newest_first().find(|caller| self.is_heir(caller)) else {
            return false;
        };
        let sender = waiter.answer.for_poller();
        drop(state);

        self.parked = None;
        self.heirs = [self.heirs[1], heir];
        sender.send(self.work.offer(heir));
        true
    }

    /// Offers the work to each request that waits. Many of them may be stalled too, such as the other futures of a `buffered` stream.
    fn offer_to_all(&mut self, flight: &LocalFlight<T>) {
        let mut state = flight.state();
        let new = state.waiters.newest_first().take_while(|(caller, _)| *caller > self.offered);
        let heirs = new.filter(|caller| self.is_heir(caller));
        let senders: Vec<_> = heirs.map(|(heir, waiter)| (heir, waiter.answer.for_poller())).collect();
        drop(state);

        for (heir, sender) in senders {
            self.offered = self.offered.max(heir);
            sender.send(self.work.offer(heir));
        }
    }

    fn is_heir(&self, (caller, waiter): &(CallerId, &mut Waiter<T>)) -> bool {
        *caller != self.leader && waiter.terms.stays_in_requests
    }

    /// Keeps the work parked for as long as it may be. Ready when it must be dropped.
    fn poll_parked(&mut self, cx: &mut Context<'_>, flight: &TableFlight<T>, backend: &AnyBackend) -> Poll<DropCause> {
        // No later request could join an early refresh, or receive a result without a lease. And a warm-up, for example, would wait
        // without polling the work.
        let state = flight.state();
        let is_joinable = matches!(state.flight.led_under(), Some(Ok(_))) && !state.flight.is_early_refresh();
        let blocks_a_caller = state.waiters.values().any(|waiter| !waiter.terms.stays_in_requests);
        drop(state);
        if !is_joinable || blocks_a_caller {
            return Poll::Ready(DropCause::Unwanted);
        }

        if self.parked.is_none() {
            let parked = flight.table.parking.park(backend, &flight.key, self.started, self.work.woken());
            self.parked = parked.map(|parked| Box::pin(parked) as _);
        }
        self.parked.as_mut().map_or(Poll::Ready(DropCause::Unwanted), |parked| parked.as_mut().poll(cx))
    }
}
