//! Random histories of a lock, executed on the pure model and on a store. Both must give the same replies and messages.
//!
//! Leases are either far longer or far shorter than a run, so that the results do not depend on its speed. Every store
//! has its own clock, so fences are compared by the order in which they first appear, and by whether they are the
//! greatest so far.

use std::{cell::Cell, time::Duration};

use tokio::time::timeout;
use tower_singleflight::{
    backend::{
        Fence,
        contract::{LockName, LockReplica},
    },
    protocol::{
        lease::Inbox,
        lock::{Acquire, Acquired, CurrentHolder, Extended, Grant, Lock, LockWaiter, Release},
        time,
    },
};

pub use super::lock_ops::{Op, REPLICAS, histories};
use super::lock_ops::{Pick, Seq, TICKETS, TOKENS};

/// Far longer and far shorter than a history.
pub const LONG: Duration = Duration::from_secs(1_000_000);
const SHORT: Duration = Duration::from_micros(1);

/// The time by which floors outlive their leases in a store with default settings.
const STATE_RETENTION: Duration = Duration::from_secs(60);

/// The distance of a raised fence, which no clock reaches during a run.
const AHEAD: u64 = 10_000_000_000;

const PATIENCE: Duration = Duration::from_secs(10);

/// Longer than a floor outlives its lease.
pub const LINGERED: Duration = Duration::from_secs(61);

/// An event that the test must cause in the store, because time passes differently there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// An operation follows. At least a microsecond must pass.
    Next,
    /// A short lease was granted. It must end.
    Short,
    /// A replica was dropped. The store must notice it.
    Gone,
    /// The time [`LINGERED`] must pass.
    Lingered,
    /// Every inbox must receive the message [`END`], if the store can send it.
    End,
}

/// The reply to an operation, without times.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    Granted(Seal),
    Taken(bool, Option<String>),
    Held(Seal, u64),
    Gone,
    ExtendTaken,
    Done(bool),
    Seen(Option<(String, Seal, bool, Option<String>)>),
    Passed,
}

/// A fence: its position in the order of appearance, and whether it was the greatest so far.
pub type Seal = (usize, bool);

/// The visible effects of one operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    pub reply: Reply,
    /// The replica that received a grant, and the grant.
    pub sent_grant: Option<(usize, SentGrant)>,
    /// Facts from the model that the test needs.
    pub after: After,
}

/// A grant to a waiting caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SentGrant {
    pub ticket: u64,
    pub seq: u64,
    pub fence: Seal,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct After {
    /// True if the lock is held with a short lease.
    pub short: bool,
    /// The number of unreachable waiting callers that were skipped.
    pub unreachable: usize,
}

/// The last message. It uses the same channels as all others, so that a surplus message is found without a delay.
pub const END: Grant = Grant { ticket: u64::MAX, seq: 42, fence: Fence(424_242) };

/// The state of the callers.
#[derive(Default)]
struct Run {
    fences: Vec<Fence>,
    seqs: [u64; TOKENS.len()],
    /// The token that was granted the lock last, as far as callers know.
    holder: usize,
    /// By ticket: the token that waited last.
    waiting: [usize; TICKETS],
}

impl Run {
    fn seal(&mut self, fence: Fence) -> Seal {
        let greatest = self.fences.iter().all(|seen| *seen <= fence);
        let index = self.fences.iter().position(|seen| *seen == fence).unwrap_or_else(|| {
            self.fences.push(fence);
            self.fences.len() - 1
        });
        (index, greatest)
    }

    fn pick(&self, pick: Pick) -> Fence {
        let last = self.fences.last().copied().unwrap_or(Fence(1));
        match pick {
            Pick::Last => last,
            Pick::Earlier(back) => {
                let back = 1 + usize::from(back) % self.fences.len().max(1);
                self.fences.len().checked_sub(back).map_or(Fence(1), |index| self.fences[index])
            }
            Pick::Ahead => Fence(last.0 + AHEAD),
        }
    }

    fn seq(&mut self, token: usize, seq: Seq) -> u64 {
        let last = &mut self.seqs[token];
        match seq {
            Seq::Next => {
                *last += 1;
                *last
            }
            Seq::Last => *last,
            Seq::Late => last.saturating_sub(1),
        }
    }

    fn holder(&self, token: Option<usize>) -> usize {
        token.unwrap_or(self.holder)
    }

    fn asks(&mut self, token: usize, ticket: Option<usize>) {
        if let Some(ticket) = ticket {
            self.waiting[ticket] = token;
        }
    }

    fn granted(&mut self, token: usize, fence: Fence) -> Reply {
        self.holder = token;
        Reply::Granted(self.seal(fence))
    }

    fn sent_grant(&mut self, Grant { ticket, seq, fence }: Grant) -> SentGrant {
        let waiting = (0..TICKETS).find(|number| id(*number) == ticket);
        self.holder = self.waiting[waiting.expect("the ticket exists")];
        SentGrant { ticket, seq, fence: self.seal(fence) }
    }

    /// No later fence may be equal to the raised one.
    fn raised(&mut self, raised: bool, fence: Fence) -> Reply {
        if raised {
            self.seal(fence);
        }
        Reply::Done(raised)
    }

    fn extended(&mut self, extended: Extended) -> Reply {
        match extended {
            Extended::Held(fence, seq) => Reply::Held(self.seal(fence), seq),
            Extended::Gone => Reply::Gone,
            Extended::Taken => Reply::ExtendTaken,
        }
    }
}

fn ttl(long: bool) -> Duration {
    if long { LONG } else { SHORT }
}

/// Returns the inbox of a replica in the model.
fn inbox(replica: usize) -> Inbox {
    Inbox([u8::try_from(replica).unwrap(); 12])
}

fn waiter(ticket: Option<usize>, replica: usize) -> Option<LockWaiter> {
    ticket.map(|ticket| LockWaiter { ticket: id(ticket), inbox: inbox(replica) })
}

/// Some tickets begin with zeros.
fn id(ticket: usize) -> u64 {
    (ticket as u64).wrapping_mul(0x3333_3333_3333_3333) >> 4
}

fn metadata(number: u64, with: bool) -> Option<String> {
    with.then(|| format!("metadata {number} \u{0}\u{fffd}"))
}

/// A token with metadata. The model compares only the token.
#[derive(Clone)]
struct Holder {
    token: usize,
    metadata: Option<String>,
}

impl PartialEq for Holder {
    fn eq(&self, other: &Self) -> bool {
        self.token == other.token
    }
}

impl Eq for Holder {}

impl Holder {
    fn known_by(token: usize) -> Self {
        Self { token, metadata: None }
    }
}

/// Executes a history on the model.
pub fn on_model(history: &[Op]) -> Vec<Step> {
    let (mut lock, mut run) = (Lock::default(), Run::default());
    let mut now = time::Instant::from_micros(1_000_000);
    let mut steps = Vec::new();
    for (number, op) in (1..).zip(history) {
        now = now.after(Duration::from_millis(2));
        let (mut sent_grant, unreachable) = (None, Cell::new(0));
        let reply = match *op {
            Op::Acquire { token, seq, long, ticket, replica, single_node, metadata: with } => {
                let (seq, waiter) = (run.seq(token, seq), waiter(ticket, replica));
                run.asks(token, ticket);
                let holder = Holder { token, metadata: metadata(number, with) };
                match lock.acquire(
                    now,
                    Acquire { token: holder, seq, ttl: ttl(long), waiter, single_node, retention: STATE_RETENTION },
                ) {
                    Acquired::Granted(fence) => run.granted(token, fence),
                    Acquired::Taken(left) => {
                        Reply::Taken(left > LONG / 2, lock.inspect(now).and_then(|seen| seen.token.metadata))
                    }
                }
            }
            Op::Extend { token, seq, long } => {
                let token = run.holder(token);
                let seq = seq.map(|seq| run.seq(token, seq));
                run.extended(lock.extend(now, &Holder::known_by(token), seq, ttl(long), STATE_RETENTION))
            }
            Op::Release { token, seq, undo, ticket } => {
                let token = run.holder(token);
                let (seq, ticket) = (run.seq(token, seq), ticket.map(id));
                let release = Release { token: Holder::known_by(token), seq, undo, ticket };
                let is_reachable = |Inbox([replica, ..]): Inbox| {
                    let is_reachable = usize::from(replica) < REPLICAS;
                    unreachable.set(unreachable.get() + usize::from(!is_reachable));
                    is_reachable
                };
                let (released, granted) = lock.release(now, &release, is_reachable);
                sent_grant = granted.map(|(inbox, grant)| (usize::from(inbox.0[0]), run.sent_grant(grant)));
                Reply::Done(released)
            }
            Op::Raise { token, fence } => {
                let (token, fence) = (run.holder(token), run.pick(fence));
                run.raised(lock.raise(now, &Holder::known_by(token), fence, STATE_RETENTION), fence)
            }
            Op::Inspect => Reply::Seen(lock.inspect(now).map(|CurrentHolder { token, fence, left }| {
                (TOKENS[token.token].to_owned(), run.seal(fence), left > LONG / 2, token.metadata)
            })),
            Op::Linger => {
                now = now.after(LINGERED);
                Reply::Passed
            }
        };
        let short = lock.inspect(now).is_some_and(|seen| seen.left <= SHORT);
        steps.push(Step { reply, sent_grant, after: After { short, unreachable: unreachable.get() } });
    }
    steps
}

/// Executes a history on a store, with the expected steps from the model. `another` creates a further replica. `help`
/// causes an [`Event`], and returns whether it did.
pub async fn on_store(
    replicas: &[LockReplica; REPLICAS],
    lock: &LockName,
    history: &[Op],
    expected: &[Step],
    another: impl AsyncFn() -> LockReplica,
    help: impl AsyncFn(Event) -> bool,
) -> Vec<Step> {
    let mut run = Run::default();
    let mut grants = replicas.each_ref().map(|replica| replica.grants(lock));
    let first = &replicas[0];
    let mut steps = Vec::new();
    for (number, (op, expected)) in (1..).zip(history.iter().zip(expected)) {
        help(Event::Next).await;
        let reply = match *op {
            Op::Acquire { token, seq, long, ticket, replica, single_node, metadata: with } => {
                let (seq, waiter) = (run.seq(token, seq), waiter(ticket, replica));
                run.asks(token, ticket);
                let ask = Acquire {
                    token: TOKENS[token],
                    seq,
                    ttl: ttl(long),
                    waiter,
                    single_node,
                    retention: STATE_RETENTION,
                };
                let metadata = metadata(number, with);
                let acquired = if let Some(replica) = replicas.get(replica) {
                    replica.acquire(lock, ask, metadata.as_deref()).await
                } else {
                    let acquired = another().await.acquire(lock, ask, metadata.as_deref()).await;
                    help(Event::Gone).await;
                    acquired
                };
                match acquired.unwrap() {
                    (Acquired::Granted(fence), _) => run.granted(token, fence),
                    (Acquired::Taken(left), metadata) => Reply::Taken(left > LONG / 2 && left <= LONG, metadata),
                }
            }
            Op::Extend { token, seq, long } => {
                let token = run.holder(token);
                let seq = seq.map(|seq| run.seq(token, seq));
                run.extended(first.extend(lock, TOKENS[token], seq, ttl(long)).await.unwrap())
            }
            Op::Release { token, seq, undo, ticket } => {
                let token = run.holder(token);
                let (seq, ticket) = (run.seq(token, seq), ticket.map(id));
                Reply::Done(first.release(lock, Release { token: TOKENS[token], seq, undo, ticket }).await.unwrap())
            }
            Op::Raise { token, fence } => {
                let (token, fence) = (run.holder(token), run.pick(fence));
                run.raised(first.raise(lock, TOKENS[token], fence).await.unwrap(), fence)
            }
            Op::Inspect => Reply::Seen(first.inspect(lock).await.unwrap().map(|(seen, metadata)| {
                (seen.token, run.seal(seen.fence), seen.left > LONG / 2 && seen.left <= LONG, metadata)
            })),
            Op::Linger => {
                help(Event::Lingered).await;
                Reply::Passed
            }
        };
        let mut sent_grant = None;
        if let Some((replica, _)) = expected.sent_grant {
            let grant = timeout(PATIENCE, grants[replica].next()).await.expect("a message arrives").expect("a grant");
            sent_grant = Some((replica, run.sent_grant(grant)));
        }
        if expected.after.short {
            help(Event::Short).await;
        }
        steps.push(Step { reply, sent_grant, after: expected.after });
    }
    let sent = help(Event::End).await;
    for grants in &mut grants {
        let limit = if sent { PATIENCE } else { Duration::ZERO };
        assert_eq!(timeout(limit, grants.next()).await.ok(), sent.then_some(Some(END)), "a surplus message arrived");
    }
    steps
}
