//! Everything that the oracle lets pass although it falls short of a guarantee. `docs/guarantees.md` has the same table.

use std::{cell::RefCell, collections::BTreeMap};

use serde::{Deserialize, Serialize};

use crate::clock::Ms;

macro_rules! excuses {
    ($($name:ident: $bound:literal,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum Excuse {
            $(#[doc = $bound] $name,)*
        }

        impl Excuse {
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            pub fn bound(self) -> &'static str {
                match self {
                    $(Self::$name => $bound,)*
                }
            }
        }
    };
}

excuses! {
    InTransit: "An expiry, or an invalidation of a near cache, takes effect up to four round trips late.",
    LateWrite: "After a write that lags, a page is outdated for twice the lag, one execution and 300 ms; after one that fails, for a second more. In that write's window, a result is cached only for the time since the write.",
    UnseenWrite: "A page is outdated until its TTL if no rule or tag covers it, the lag exceeds the window, Redis loses the window, or the writer dies before Redis has its invalidation.",
    InsteadOfError: "A copy that was not removed is served for up to 10 s after the handler has failed for that page. Only `stale_if_error` lets it replace a queue or a 503.",
    LateJoin: "A streamed body can be joined for 250 ms after its declared lifetime or its recording, or else for 1 s after its end. It can run again after 1 s (750 ms if a replica has stopped following), or when all its readers have left. Its head can reach followers 1 s late.",
    Outage: "From a fault of Redis until 2 s after it, replicas miss each other's writes, within the limits of their near and outage caches and of running refreshes, and so does work that began then. Each runs a page on its own and once more per delayed write, and up to `n` more misses run. A replica can lose the clients that exceed its share of `n`. Each fault adds 1 s of waiting, 250 ms to a TTL, and one warning. Without a limit, an overload that begins during a hang loses its clients up to 1 s earlier. Streams between replicas pause, and can be cut after 3 s.",
    LostLeader: "The pages that a replica was serving wait 1 s if it dies (3 s for a stream), or for its lease if it is frozen or cut off. They run once more, as do up to `n` misses, and a body that cannot be reproduced is cut.",
    SlowLeader: "Clients are lost with a query that a slow database delays, with a hung execution until 1 s after the first of them has left, and with a stalled body for 5 s. After a request has given up, one more execution can start. Only the first result is shared, and the flight ends if that hedge has none.",
    LastRound: "A request that has waited for two flights in vain, and for 250 ms, follows no third one: its replica runs the page without a lease, twice if a write or a fault may hide a failure. If a body has broken off meanwhile, each such request runs its own.",
    FailedWork: "A client fails with its replica, or with the execution that it has waited for. Each replica runs up to three executions of a failing page per flight, and a write or an outage starts another flight.",
    Timeout: "A request that has spent `wait_timeout` behind a busy database or a running execution is refused, or starts one more execution per replica and flight, beyond the limit and without a lease.",
    Queue: "While the database is busy, a miss waits up to three times as long as without the layer, and one client can be lost for each one that is gained. A recording or a hung execution takes a permit, and displaces the queries that could have used it.",
    Overload: "Goodput can be 10 % below the capacity, and `n` more answers are lost when the first clients leave, and again for a replica that replaces a killed one or takes over its clients. It has no bound while the database has `2n` queries that take no permit. In a lasting overload or beside a hung execution, but not in a burst, a miss can wait for as long as the database is busy, and 10 % of those clients can be lost.",
    CloseCall: "A client who needs four fifths of its timeout without the layer can be lost. Such delays cost at most 10 % of the clients, plus four.",
    EarlyRefresh: "A page can run again after half of its lifetime.",
    Check: "With `verify`, a page runs again for requests that have hit, at most for twice the share of the hits plus five times per replica. A result that differs need not be stored. A write is reported like a job if its invalidation is lost, or a fault delays it by 5 s.",
    NoRoom: "With stream budgets of a few megabytes, downloads run once per request, a slow client holds up the others, and `Overload::Refuse` can refuse misses beside them.",
}

/// Counts the excuses of one run.
#[derive(Default)]
pub struct Excuses(RefCell<BTreeMap<Excuse, usize>>);

impl Excuses {
    /// Returns `applies`. Call it only for something that is a violation otherwise.
    pub(super) fn grant(&self, excuse: Excuse, applies: bool) -> bool {
        if applies {
            *self.0.borrow_mut().entry(excuse).or_default() += 1;
        }
        applies
    }

    /// Returns whether these allowances add up to an excess. If so, it counts those that are needed, and prefers the earlier ones.
    pub(super) fn cover(&self, excess: Ms, allowances: &[(Excuse, Ms)]) -> bool {
        let total: Ms = allowances.iter().map(|(_, allowance)| allowance).sum();
        let Some(mut spare) = total.checked_sub(excess) else { return false };
        for &(excuse, allowance) in allowances.iter().rev() {
            if !self.grant(excuse, allowance > spare) {
                spare -= allowance;
            }
        }
        true
    }

    pub fn counts(&self) -> BTreeMap<Excuse, usize> {
        self.0.borrow().clone()
    }
}

/// An allowance for [`Excuses::cover`] that has a condition.
pub(super) fn when(applies: bool, allowance: Ms) -> Ms {
    if applies { allowance } else { 0 }
}
