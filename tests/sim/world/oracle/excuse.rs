//! Everything that the oracle lets pass although it falls short of a guarantee. `docs/internals/world.md` has the same table.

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
    InTransit: "The end of a TTL, a soft purge or a near cache invalidation can take effect up to four round trips late. With `near_cache_lag`, no near hit may miss a write that has returned, unless `LateCommit` allows it.",
    LateWrite: "If the database lags, a response can be outdated for 2 × lag + execution time + 300 ms, plus 1 s if the outcome of the write is unknown. In the `settle` window, a result computed t seconds after the write can expire after t seconds.",
    LateCommit: "A commit that shows d after the failure or drop of its write can be hidden until 2d + 300 ms after that, or d + execution time + 1.3 s if that is later. For 64 s, a result computed t seconds after the failure can expire after t seconds less its execution time. Until a route with a rule has succeeded on its replica, its failures can reach every page.",
    OuterCommit: "A write with an unknown extension is open until the server has dropped its response, so work that began in between runs again. If a fault keeps its replica from closing it, it stays open for 5 s, and then has an unknown outcome.",
    UnseenWrite: "A response stays outdated for its TTL if no invalidation rule or tag covers it, the lag of a successful write exceeds `settle`, Redis loses the `settle` window or a stamp, or the writer exits before its invalidation. A write that ends without a response names no tags.",
    InsteadOfError: "With `stale_if_error`, a stale response can be served for 10 s after its handler fails, and to a request that would otherwise queue or be refused.",
    LateJoin: "Requests can join a streamed response until 250 ms after it expires or buffering for the cache ends, whichever is later. A stream without a declared lifetime can be joined until 1 s after its end. A new request may rerun the handler once all clients have left, or the stream is 1 s old (750 ms if a waiting replica stops reading). Headers can reach followers 1 s late.",
    Outage: "Until 2 s after a Redis fault, local caches, running or queued refreshes and newly started work can miss other replicas' writes. With `near_cache_lag`, a near hit may do so only after a failover, or if Redis lacks the write too. Each replica runs the work itself, and reruns it after a lost lease, data loss or a retry, and twice per delayed invalidation. Up to `n` extra misses run, and clients beyond a replica's share of the permits can be lost. Each fault adds 1 s of waiting, extends TTLs by 250 ms and logs one warning. Without permits, that delay lasts until the database catches up. Streams between replicas pause, and can fail after 3 s. A full Redis hides writes only from an outage cache, and its streams admit no later requests.",
    LostLeader: "Followers wait 1 s for a dead or draining leader (3 s for a dead stream), or one lease for a frozen or disconnected leader, and again if its renewal arrives late. The work runs again, up to `n` extra misses run, and nondeterministic bodies fail. Its unused permits delay misses by 1 s until the database catches up.",
    SlowLeader: "Clients can be lost while a shared query is slow, behind two private responses, for 5 s after a body stalls, and until 1 s after the first client abandons a hung execution. Once a client has left, one hedge can use a free permit. Only the first result is shared, and a failure of either execution ends the flight. Requests from 400 ms before a purge onward can wait for the outdated execution and the next.",
    LastRound: "After a request has waited for two flights and at least 250 ms without a result, its replica runs the work without a lease. That replica can run it twice if a write or fault left an earlier flight's outcome unknown, and once per request if an earlier response body failed.",
    FailedWork: "A request fails if its replica or a shared execution fails. Dead leaders count as failures. Each replica runs failing work up to three times per flight, and a write, outage or failed hedge starts another flight.",
    Timeout: "After waiting `wait_timeout` for a busy database or running work, requests are refused, or each replica runs the flight's work once without a permit or lease. The request that runs it takes no other result.",
    Queue: "While the database is busy, a miss can wait three times as long as without the layer, and one client can be lost for each client that is served only with the layer. Slow bodies and hung executions hold permits that queries could have used. Queries without permits overtake misses, and four abandoned queries per replica displace others.",
    Overload: "The rate of successful responses can be 10 % below the database's capacity, or arbitrarily low while `2n` queries run without permits. Another `n` responses are lost when clients first give up, and whenever a replica takes over from a killed one. During sustained overload or a hung execution, or once a queue has grown for 3 s, misses can wait as long as the database is busy, and 10 % of their clients can be lost. So can clients with a 30 s timeout whom later arrivals overtake.",
    CloseCall: "A client can be lost if its request takes 80 % of its timeout even without the layer. If the layer delayed them, such losses are limited to four clients plus 10 % of all clients.",
    Background: "Without `scope`, an execution lacks task-local values if it begins after its client has a head: a refresh under the layer's `stale_while_revalidate`, a check of `verify`, or the continuation of a body.",
    Parked: "Without `scope`, each replica keeps one read whose clients have all left.",
    DroppedQuery: "A query whose handler was dropped can exceed `n` once it has been in the database for the mean time of a query. Its permit counts as busy for 1.5 times that time, or for up to 1.125 s until its replica has finished a miss.",
    EarlyRefresh: "A response can be refreshed after half its lifetime.",
    Check: "`verify` reruns the handler for at most twice the configured fraction of hits, plus eleven executions per replica. That includes the refill of a key that it has found outdated. The result of a check is never shared. It can report a missing invalidation if the invalidation was lost or delayed by 5 s.",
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
