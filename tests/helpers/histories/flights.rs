//! Random histories of a key and two variants of it. The model and a backend must agree in every reply and every notice.
//!
//! Durations are either much longer or much shorter than a run, so that its speed does not matter. Fences are compared by
//! the order in which they appear, because each store has its own clock.

use std::{
    collections::{HashMap, HashSet},
    time::Duration,
};

use bytes::Bytes;
use proptest::prelude::*;
use tower_singleflight::{
    Key,
    backend::{
        Backend, Begin, Begun, Completed, Extras, Fence, Found, Handover, Lifetimes, Notice, Owner, Reason, Record,
        Renewed, Tags, Uncacheable, Watch, transport::Offered,
    },
    protocol::{
        lease::{self, Inbox, RecordInfo},
        store::Slot,
        time,
    },
};

/// The number of replicas.
pub const REPLICAS: usize = 3;

/// The number of keys: a primary and its variants.
pub const KEYS: usize = 3;

/// The index of the primary.
const PRIMARY: usize = 0;

/// The number of owners. An owner may act on several replicas.
const OWNERS: u8 = 4;

const LONG: Duration = Duration::from_secs(3600);
const STATE_RETENTION: Duration = Duration::from_secs(60);
const PATIENCE: Duration = Duration::from_secs(10);

/// An operation and the index of its key.
pub type On = (usize, Op);

/// An operation.
#[derive(Clone, Debug)]
pub enum Op {
    Begin { owner: u8, replica: usize, long: bool, followed: Pick, refreshes: Pick },
    Renew { owner: u8, long: bool },
    Complete { owner: u8, fence: Pick, fresh: bool, stale: bool, kept: bool, large: bool },
    Abort { owner: u8, kind: u8 },
    HandOver { owner: u8 },
    Hedge { owner: u8, replica: usize, fence: Pick },
    GiveUp { fence: Pick },
    Offer { fence: Pick, served: usize },
    Invalidate,
    Put { fresh: bool, stale: bool, large: bool },
    Get { replica: usize },
}

/// Selects one of the previous fences.
#[derive(Clone, Copy, Debug)]
pub enum Pick {
    None,
    Last,
    Earlier(u8),
}

/// The answer to an operation, without times.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    Hit(Body),
    Lead(usize, u32, bool, Option<Body>),
    Follow(usize, bool),
    Stale(Body),
    Uncacheable,
    Poisoned,
    Renewed(Renewed),
    Completed(Completed),
    Awaited(bool),
    Hedged(bool),
    Offered(Offered),
    Done,
    Got(Option<Body>),
}

/// A record without its age: the index of its fence, its lifetimes, and the operation that stored it.
pub type Body = (usize, Duration, Duration, u64);

/// A notice without times.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notified {
    Landed(usize),
    Retry,
    Uncacheable(Duration),
    Invalidated,
}

impl Reply {
    fn new(begun: lease::Begun<Body>, fences: &mut Fences) -> Self {
        match begun {
            lease::Begun::Hit(body) => Self::Hit(body),
            lease::Begun::Lead { fence, failures, is_uncacheable, previous, .. } => {
                Self::Lead(fences.index(fence), failures, is_uncacheable, previous)
            }
            lease::Begun::Follow { fence, left, .. } => Self::Follow(fences.index(fence), left > LONG / 2),
            lease::Begun::Stale(body) => Self::Stale(body),
            lease::Begun::Uncacheable(_) => Self::Uncacheable,
            lease::Begun::Poisoned => Self::Poisoned,
        }
    }
}

impl Notified {
    fn new<R>(notice: lease::Notice<R>, fences: &mut Fences) -> Self {
        match notice {
            lease::Notice::Landed(fence, _) => Self::Landed(fences.index(fence)),
            lease::Notice::Retry => Self::Retry,
            lease::Notice::Uncacheable(time) => Self::Uncacheable(time),
            lease::Notice::Invalidated => Self::Invalidated,
        }
    }
}

/// A replica and the key that it watches.
type Place = (usize, usize);

/// The reply to an operation, and the notices that it caused.
pub type Step = (Reply, Vec<(Place, Notified)>);

/// Returns a primary and its variants.
pub fn family(primary: Key) -> [Key; KEYS] {
    [primary.clone(), primary.variant("one"), primary.variant("two")]
}

/// Returns a strategy for histories.
pub fn histories(longest: usize) -> impl Strategy<Value = Vec<On>> {
    let pick = || prop_oneof![1 => Just(Pick::None), 3 => Just(Pick::Last), 1 => any::<u8>().prop_map(Pick::Earlier)];
    let owner = || 0..OWNERS;
    let flag = any::<bool>;
    let op = prop_oneof![
        8 => (owner(), 0..REPLICAS, prop::bool::weighted(0.7), pick(), pick())
            .prop_map(|(owner, replica, long, followed, refreshes)| Op::Begin { owner, replica, long, followed, refreshes }),
        2 => (owner(), flag()).prop_map(|(owner, long)| Op::Renew { owner, long }),
        5 => (owner(), pick(), flag(), flag(), flag(), prop::bool::weighted(0.2))
            .prop_map(|(owner, fence, fresh, stale, kept, large)| Op::Complete { owner, fence, fresh, stale, kept, large }),
        3 => (owner(), 0..48_u8).prop_map(|(owner, kind)| Op::Abort { owner, kind }),
        1 => owner().prop_map(|owner| Op::HandOver { owner }),
        3 => (owner(), 0..REPLICAS, pick()).prop_map(|(owner, replica, fence)| Op::Hedge { owner, replica, fence }),
        1 => pick().prop_map(|fence| Op::GiveUp { fence }),
        2 => (pick(), 0..2_usize).prop_map(|(fence, served)| Op::Offer { fence, served }),
        1 => Just(Op::Invalidate),
        1 => (flag(), flag(), prop::bool::weighted(0.2)).prop_map(|(fresh, stale, large)| Op::Put { fresh, stale, large }),
        2 => (0..REPLICAS).prop_map(|replica| Op::Get { replica }),
    ];
    let key = prop_oneof![1 => Just(PRIMARY), 2 => Just(1), 1 => Just(2)];
    prop::collection::vec((key, op), 1..longest)
}

/// The fences of one run, in order of appearance.
#[derive(Default)]
struct Fences(Vec<Fence>);

impl Fences {
    fn index(&mut self, fence: Fence) -> usize {
        self.0.iter().position(|seen| *seen == fence).unwrap_or_else(|| {
            self.0.push(fence);
            self.0.len() - 1
        })
    }

    fn pick(&self, pick: Pick) -> Fence {
        match pick {
            Pick::None => Fence::NONE,
            Pick::Last => self.0.last().copied().unwrap_or_default(),
            Pick::Earlier(back) => {
                let index = self.0.len().checked_sub(1 + usize::from(back) % self.0.len().max(1));
                index.and_then(|index| self.0.get(index)).copied().unwrap_or_default()
            }
        }
    }
}

fn owner(number: u8) -> Owner {
    Owner(u128::from(number) + 1)
}

fn lease(long: bool) -> Duration {
    if long { LONG } else { Duration::from_micros(1) }
}

fn lifetimes(fresh: bool, stale: bool, kept: bool) -> Lifetimes {
    let length = |long: bool| if long { LONG } else { Duration::ZERO };
    Lifetimes { fresh: length(fresh), stale: length(stale), keep: 3 * length(kept) }
}

fn reason(kind: u8) -> Reason {
    let uncacheable = |ttl| Reason::Uncacheable(Uncacheable { ttl, waited: kind < 24, evicts: kind.is_multiple_of(2) });
    match kind % 12 {
        0..=1 => uncacheable(LONG),
        2..=3 => uncacheable(Duration::from_micros(1)),
        4..=6 => Reason::Abandon,
        // An error that cannot be shared.
        7 | 8 => Reason::Uncacheable(Uncacheable { ttl: Duration::ZERO, waited: true, evicts: false }),
        _ => Reason::Retry,
    }
}

/// Runs a history on the model.
///
/// The invalidation of a primary notifies the replicas in the flights of its variants. With `by_replica`, such a replica
/// receives a notice for every variant that it watches.
pub fn on_model(history: &[On], by_replica: bool) -> Vec<Step> {
    let mut slots: [Slot; KEYS] = Default::default();
    let mut fences: [Fences; KEYS] = Default::default();
    // The operation that stored the record with this fence.
    let mut writers: [HashMap<Fence, u64>; KEYS] = Default::default();
    let mut watching = HashSet::new();
    // The replicas in flights of variants since the last invalidation of the primary.
    let mut in_flights = HashSet::new();
    let mut leaders = HashMap::new();
    let inbox = |replica: usize| Inbox([u8::try_from(replica).unwrap(); 12]);
    let mut steps = Vec::new();
    for (number, (at, op)) in (1..).zip(history) {
        // Every short duration passes between two operations, and no long one does.
        let now = time::Instant::from_micros(number * 1000);
        let (at, mut also) = (*at, Vec::new());
        let (slot, fences, writers) = (&mut slots[at], &mut fences[at], &mut writers[at]);
        let (reply, notices) = match *op {
            Op::Begin { owner: of, replica, long, followed, refreshes } => {
                let (followed, refreshes) = (fences.pick(followed), fences.pick(refreshes));
                let (lease, expects_record) = (lease(long), replica > 0);
                let begin = Begin { owner: owner(of), lease, followed, refreshes, expects_record };
                let again = slot.leader().is_some_and(|(leader, _)| leader == begin.owner);
                let begun = slot.begin(now, inbox(replica), begin, STATE_RETENTION, |_| Some(true));
                if matches!(begun, lease::Begun::Lead { .. } | lease::Begun::Follow { .. }) {
                    watching.insert((replica, at));
                    if at != PRIMARY && !again {
                        in_flights.insert(replica);
                    }
                }
                if matches!(begun, lease::Begun::Lead { .. }) {
                    leaders.insert((at, of), replica);
                }
                let body = |record| describe(fences, writers, record);
                (Reply::new(begun.map(body, |()| ()), fences), vec![])
            }
            Op::Renew { owner: of, long } => {
                let replica = leaders.get(&(at, of)).copied().unwrap_or(0);
                let renewed = slot.renew(now, inbox(replica), owner(of), lease(long), STATE_RETENTION);
                if at != PRIMARY && renewed == Renewed::Held {
                    in_flights.insert(replica);
                }
                (Reply::Renewed(renewed), vec![])
            }
            Op::Complete { owner: of, fence, fresh, stale, kept, .. } => {
                let fence = fences.pick(fence);
                let before = slot.get(now);
                let (completed, notices) = slot.complete(now, owner(of), fence, lifetimes(fresh, stale, kept));
                if slot.get(now) != before {
                    writers.insert(fence, number);
                }
                (Reply::Completed(completed), notices)
            }
            Op::Abort { owner: of, kind } => (Reply::Done, slot.abort(now, owner(of), reason(kind), STATE_RETENTION)),
            Op::HandOver { owner: of } => {
                let (is_awaited, notices) = slot.hand_over(now, owner(of), Some(LONG), STATE_RETENTION);
                (Reply::Awaited(is_awaited), notices)
            }
            Op::Hedge { owner: of, replica, fence } => {
                let is_leader = slot.leader().is_some_and(|(leader, _)| leader == owner(of));
                let is_granted = slot.hedge(now, inbox(replica), owner(of), fences.pick(fence));
                if is_granted {
                    watching.insert((replica, at));
                }
                if is_granted && !is_leader && at != PRIMARY {
                    in_flights.insert(replica);
                }
                (Reply::Hedged(is_granted), vec![])
            }
            Op::GiveUp { fence } => {
                slot.give_up(now, fences.pick(fence));
                (Reply::Done, vec![])
            }
            Op::Offer { fence, served } => {
                let (is_current, followers) = slot.offer(now, fences.pick(fence), served);
                (Reply::Offered(Offered { is_current, followers: followers.len() }), vec![])
            }
            Op::Invalidate => (Reply::Done, slot.invalidate(now, STATE_RETENTION)),
            Op::Put { fresh, stale, .. } => {
                let (fence, notices) = slot.put(now, lifetimes(fresh, stale, true), STATE_RETENTION);
                writers.insert(fence, number);
                (Reply::Done, notices)
            }
            Op::Get { .. } => (Reply::Got(slot.get(now).map(|record| describe(fences, writers, record))), vec![]),
        };
        if at == PRIMARY && matches!(op, Op::Invalidate | Op::Put { .. }) {
            for (variant, slot) in slots.iter_mut().enumerate().skip(1) {
                let notices = slot.invalidate(now, STATE_RETENTION);
                also.extend(notices.into_iter().map(|(inbox, _)| (usize::from(inbox.0[0]), variant)));
            }
            let watched =
                watching.iter().filter(|(replica, key)| *key != PRIMARY && in_flights.contains(replica)).copied();
            let watched: Vec<Place> = watched.collect();
            assert!(also.iter().all(|place| watched.contains(place)), "every replica in a flight is recorded");
            if by_replica {
                also = watched;
            }
            in_flights.clear();
        }
        let notices =
            notices.into_iter().map(|(inbox, notice)| ((usize::from(inbox.0[0]), at), Notified::new(notice, fences)));
        let mut notices: Vec<_> = notices.filter(|(place, _)| watching.contains(place)).collect();
        notices.extend(also.into_iter().map(|place| (place, Notified::Invalidated)));
        notices.sort_by_key(|(place, _)| *place);
        steps.push((reply, notices));
    }
    steps
}

fn describe(fences: &mut Fences, writers: &HashMap<Fence, u64>, record: RecordInfo) -> Body {
    (fences.index(record.fence), record.lifetimes.fresh, record.lifetimes.stale, writers[&record.fence])
}

/// The duration in the last notice of a run. The notice uses the same channels as all others, so that an unexpected one is
/// found without a timeout.
pub const END: Duration = Duration::from_micros(424_242);

/// Runs a history on a backend.
///
/// `end` sends [`Notice::Uncacheable`] with [`END`] to every watch. It returns `false` if the notices of the backend arrive
/// immediately. `pass` waits for a few microseconds on the clock of the store.
pub async fn on_backend<B: Backend + Extras>(
    replicas: &[B; REPLICAS],
    keys: &[Key; KEYS],
    history: &[On],
    expected: &[Step],
    end: impl AsyncFn() -> bool,
    pass: impl AsyncFn(),
) -> Vec<Step> {
    let mut fences: [Fences; KEYS] = Default::default();
    let mut watches: HashMap<Place, Watch> = HashMap::new();
    // Only the replica that has begun a flight knows whether it serves a stale record.
    let mut last_leaders = [0; KEYS];
    let mut leaders = HashMap::new();
    let mut steps = Vec::new();
    for (number, ((at, op), (_, expected))) in (1_u64..).zip(history.iter().zip(expected)) {
        pass().await;
        let key = &keys[*at];
        let record = |lifetimes, large: bool| {
            let mut payload = number.to_be_bytes().to_vec();
            payload.resize(if large { 20_000 } else { 8 }, 0);
            Record { lifetimes, cost: Duration::ZERO, trace: None, tags: Tags::default(), payload: payload.into() }
        };
        let first = &replicas[0];
        let all = &mut fences;
        let fences = &mut all[*at];
        let reply = match *op {
            Op::Begin { owner: of, replica, long, followed, refreshes } => {
                let begin = Begin {
                    owner: owner(of),
                    lease: lease(long),
                    followed: fences.pick(followed),
                    refreshes: fences.pick(refreshes),
                    expects_record: replica > 0,
                };
                let begun: Begun = replicas[replica].begin(key, begin).await.unwrap();
                let keep = |watch| {
                    watches.entry((replica, *at)).or_insert(watch);
                };
                if matches!(begun, Begun::Lead { .. }) {
                    leaders.insert((*at, of), replica);
                    last_leaders[*at] = replica;
                }
                Reply::new(begun.map(|found| read(fences, &found), keep), fences)
            }
            Op::Renew { owner: of, long } => {
                let replica = leaders.get(&(*at, of)).map_or(first, |leader| &replicas[*leader]);
                Reply::Renewed(replica.renew(key, owner(of), lease(long)).await.unwrap())
            }
            Op::Complete { owner: of, fence, fresh, stale, kept, large } => {
                let record = record(lifetimes(fresh, stale, kept), large);
                Reply::Completed(first.complete(key, owner(of), fences.pick(fence), record).await.unwrap())
            }
            Op::Abort { owner: of, kind } => {
                replicas[last_leaders[*at]].abort(key, owner(of), reason(kind)).await.unwrap();
                Reply::Done
            }
            Op::HandOver { owner: of } => {
                Reply::Awaited(first.hand_over(key, owner(of), Handover::Running(LONG)).unwrap().await.unwrap())
            }
            Op::Hedge { owner: of, replica, fence } => {
                let watch = replicas[replica].hedge(key, owner(of), fences.pick(fence)).unwrap().await.unwrap();
                Reply::Hedged(watch.map(|watch| _ = watches.entry((replica, *at)).or_insert(watch)).is_some())
            }
            Op::GiveUp { fence } => {
                first.give_up(key, fences.pick(fence)).await.unwrap();
                Reply::Done
            }
            Op::Offer { fence, served } => {
                let (transport, head) = (first.transport().unwrap(), record(Lifetimes::default(), false));
                Reply::Offered(transport.offer(key, fences.pick(fence), head, served).await.unwrap())
            }
            Op::Invalidate => {
                first.invalidate(key).await.unwrap();
                Reply::Done
            }
            Op::Put { fresh, stale, large } => {
                first.put(key, record(lifetimes(fresh, stale, true), large)).await.unwrap();
                Reply::Done
            }
            Op::Get { replica } => {
                Reply::Got(replicas[replica].get(key).await.unwrap().map(|found| read(fences, &found)))
            }
        };
        let mut notices = Vec::new();
        for (place, _) in expected {
            let watch = watches.get_mut(place).expect("the model notifies replicas with a watch");
            notices.push((*place, receive(&mut all[place.1], watch).await));
        }
        steps.push((reply, notices));
    }
    let sent = end().await;
    for watch in watches.values_mut() {
        let patience = if sent { PATIENCE } else { Duration::ZERO };
        let last = tokio::time::timeout(patience, watch.next()).await.ok();
        assert_eq!(last, sent.then_some(Notice::Uncacheable(END)), "an unexpected notice");
    }
    steps
}

async fn receive(fences: &mut Fences, watch: &mut Watch) -> Notified {
    let notice = tokio::time::timeout(PATIENCE, watch.next()).await.expect("a notice arrives");
    if let Notice::Landed(fence, Some(found)) = &notice {
        assert_eq!(found.fence, *fence);
    }
    Notified::new(notice, fences)
}

fn read(fences: &mut Fences, found: &Found) -> Body {
    assert!(found.age < LONG / 2);
    let writer: Bytes = found.payload.slice(..8);
    let number = u64::from_be_bytes(writer[..].try_into().unwrap());
    (fences.index(found.fence), found.lifetimes.fresh, found.lifetimes.stale, number)
}
