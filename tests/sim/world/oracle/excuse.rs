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
    InTransit: "The end of a TTL, a soft purge or a near cache invalidation can take effect up to four round trips late.",
    LateWrite: "If the database lags, a response can be outdated for 2 × lag + one execution + 300 ms, plus 1 s if the write failed. Within `settle`, a result's TTL is the time since the write.",
    UnseenWrite: "A response stays outdated for its TTL if no rule or tag covers it, the lag exceeds `settle`, Redis loses the `settle` window, or the writer dies before invalidating.",
    InsteadOfError: "A stale response can be served for 10 s after its handler fails. Serving it instead of queueing or shedding a request requires `stale_if_error`.",
    LateJoin: "Requests can join a stream until 250 ms after it has expired and is no longer being buffered for the cache. A stream that declares no lifetime can be joined until 1 s after its end. The handler can run again after 1 s (750 ms if a replica stops reading), or once all clients leave. Headers can reach followers 1 s late.",
    Outage: "Until 2 s after a Redis fault, local caches, running refreshes and newly started work can miss other replicas' writes. Each replica runs the work itself, and again per delayed write. Up to `n` extra misses run, and clients beyond a replica's share of the permits can be lost. Each fault adds 1 s of waiting, extends TTLs by 250 ms and logs one warning. Without `max_executions`, an overload that begins while Redis hangs loses clients up to 1 s earlier. Streams between replicas pause, and can fail after 3 s.",
    LostLeader: "Followers wait 1 s for a dead leader (3 s for streams), or one lease for a frozen or disconnected leader. The work runs again, up to `n` extra misses run, and nondeterministic bodies fail.",
    SlowLeader: "Clients can be lost while their query is slow, for 5 s after a body stalls, and until 1 s after the first client abandons a hung execution. Once a client has given up, one hedge can start. Only the first result is shared, and a failed hedge ends the flight.",
    LastRound: "After a request has waited for two flights and at least 250 ms without a result, its replica runs the work without a lease. The work runs twice if a write or fault may have hidden a failure, and once per request if a body broke off.",
    FailedWork: "A request fails if its replica or the shared execution fails. Each replica runs failing work up to three times per flight, and a write or outage starts another flight.",
    Timeout: "After waiting `wait_timeout` for a busy database or running work, requests are refused, or start one execution per replica and flight without a permit or lease.",
    Queue: "While the database is busy, a miss can wait three times as long as without the layer, and one client can be lost per extra client served. Slow bodies and hung executions hold permits that queries could have used.",
    Overload: "Goodput can be 10 % below capacity, and has no minimum while `2n` queries run without permits. Another `n` responses are lost when clients first give up, and whenever a replica takes over from a killed one. During sustained overload or a hung execution, but not in a burst, misses can wait as long as the database is busy, and 10 % of their clients can be lost.",
    CloseCall: "Clients that need 80 % of their timeout without the layer can be lost, up to 10 % of all clients plus four.",
    EarlyRefresh: "A response can be refreshed after half its lifetime.",
    Check: "`verify` reruns at most twice its configured share of hits, plus five per replica, and need not store a differing result. It can report a missing invalidation if the invalidation was lost or delayed by 5 s.",
    NoRoom: "With stream budgets of a few megabytes, downloads run once per request, slow clients delay others, and `Overload::Refuse` can refuse concurrent misses.",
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
