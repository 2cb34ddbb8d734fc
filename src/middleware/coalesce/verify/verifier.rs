//! What `verify` remembers: which hits to check, and what earlier checks of a key have found.
//!
//! A *check* runs the handler for a request that has hit. If the result differs, an *inquiry* finds out why. It repeats the same request,
//! and has the next hits of the key checked as *witnesses*.

use std::{
    collections::HashSet,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

use http::HeaderMap;
use tokio::{
    sync::oneshot,
    time::{Instant, timeout_at},
};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::{
    backend::Fence,
    group::{Recent, RecentWrite},
    key::{Digest, Key},
    middleware::{
        config::verify::VerifiedShare,
        inner::InnerRequest,
        request::{
            classify::lines_with_reason,
            header_kind::is_identity,
            identity::{Identity, cookies::without_analytics},
        },
        sampler::Sampler,
    },
    semantics::headers::describes_request,
    sync::lock,
};

/// The most checks that run at a time. Without `max_executions`, nothing else notices a database that has become slow.
const MAX_CHECKS: usize = 32;

/// The most inquiries at a time. Each keeps a request in memory.
const MAX_INQUIRIES: usize = 256;

/// A drawn hit earns one and a half executions, so that repetitions, witnesses and refills stay well below twice the share.
const EARNED: i64 = 3;
const EXECUTION: i64 = 2;

/// The most witnesses of one inquiry. One is too few, because many users of a personal page can have the same result, as guests do.
pub(crate) const WITNESSES: usize = 3;

/// Why a hit takes the path on which it can be checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Chosen {
    /// It is part of the share.
    Drawn,
    /// An inquiry may be waiting for a request with its key.
    Wanted,
}

/// Who has sent a request, as far as its key does not say so.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sender {
    /// A hash of the credentials and cookies that the layer was told to ignore. Analytics cookies count only if there are no others.
    User(u64),
    /// A hash of all headers of a request that has none of those.
    Anonymous(u64),
    /// The same with a custom header, which may stand for a user or a plan.
    Unknown(u64),
}

impl Sender {
    pub(crate) fn of(headers: &HeaderMap, identity: &Identity) -> Self {
        // A request with such a line can only hit if the line is part of its key.
        let in_key: Vec<_> = lines_with_reason(headers, identity).map(|(name, ..)| name).collect();

        let mut all = 0_u64;
        let mut is_custom = false;
        let mut has_ignored = false;
        let mut credentials = None;
        for (name, line) in headers.iter().filter(|(name, _)| !describes_request(name.as_str())) {
            let hash = |value| xxh3_64_with_seed(value, xxh3_64(name.as_ref()));
            all = all.wrapping_add(hash(line.as_bytes()));
            is_custom |= name
                .as_str()
                .strip_prefix("x-")
                .is_some_and(|rest| !rest.starts_with("forwarded-") && rest != "real-ip");
            if is_identity(name) && !in_key.contains(&name) {
                has_ignored = true;
                credentials = without_analytics(line.as_bytes()).map(hash).chain(credentials).reduce(u64::wrapping_add);
            }
        }

        match credentials {
            Some(credentials) => Self::User(credentials),
            None if has_ignored => Self::User(all),
            None if is_custom => Self::Unknown(all),
            None => Self::Anonymous(all),
        }
    }
}

/// A result of the handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Seen {
    pub(crate) sender: Sender,
    pub(crate) digest: u64,
}

impl Seen {
    /// Returns whether another client has had the same result. Anonymous clients count even if they send equal headers.
    pub(crate) fn confirms(self, other: Self) -> bool {
        self.digest == other.digest && (self.sender != other.sender || matches!(self.sender, Sender::Anonymous(_)))
    }
}

/// What this replica has seen of one key.
#[derive(Clone, Default)]
pub(crate) struct Page {
    /// The last sender whose own result was the stored response, with the digest of that response's exact bytes.
    pub(crate) right_for: Option<Seen>,
    /// The result of the last check that has differed without any write.
    pub(crate) last_difference: Option<Seen>,
    /// The time at which a check has last removed the outage copy.
    pub(crate) copy_removed: Option<Instant>,
    /// A record from which a check has differed without any write.
    pub(crate) disputed: Option<Fence>,
    pub(crate) has_clock: bool,
    /// It has changed and then stayed the same, so later changes in quick succession are busy data and no clock.
    pub(crate) was_outdated: bool,
}

/// The check of another request, as an inquiry sees it.
pub(crate) struct Witness {
    pub(crate) seen: Seen,
    /// The inquiry's request needs the same value, or only one of the two would read from a lagging standby.
    pub(crate) written: Option<RecentWrite>,
    pub(crate) again: oneshot::Sender<oneshot::Sender<Option<u64>>>,
}

impl Witness {
    /// Has the request run again, and returns the digest of its response.
    pub(crate) async fn repeat(self) -> Option<u64> {
        let (answer, digest) = oneshot::channel();
        self.again.send(answer).ok()?;
        digest.await.ok()?
    }
}

/// The state of `verify` for a layer and its clones.
#[derive(Default)]
pub(crate) struct Verifier {
    sampler: Sampler,
    /// A [`bit`] for each key that an inquiry waits for, so that other hits need no lock.
    wanted: AtomicU64,
    state: Mutex<State>,
    pages: Recent<Digest, Page>,
}

#[derive(Default)]
struct State {
    credit: i64,
    running: HashSet<Key>,
    disputes: Vec<Dispute>,
    /// Each receives the next request that hits its key, because it cannot copy its own.
    borrowers: Vec<(Key, oneshot::Sender<Box<InnerRequest>>)>,
}

impl State {
    fn dispute(&mut self, key: &Key, fence: Fence) -> Option<&mut Dispute> {
        self.disputes.iter_mut().find(|dispute| dispute.fence == fence && dispute.key == *key)
    }
}

/// What the other checks of a key know about the inquiry into one of its records.
struct Dispute {
    key: Key,
    fence: Fence,
    /// The senders of the check that has differed, and of the witnesses so far.
    heard: Vec<Sender>,
    /// Set while the inquiry waits for a witness.
    summons: Option<oneshot::Sender<Witness>>,
    /// A later check has found the record right.
    is_contested: bool,
}

impl Dispute {
    /// Makes a request the next witness, if the inquiry waits for one and can learn from this sender.
    fn take_summons(&mut self, sender: Sender) -> Option<oneshot::Sender<Witness>> {
        // Equal headers without credentials can still be two users, whom outer middleware has moved into an extension. The last place
        // is kept for other headers, so that a burst from one client cannot take all.
        let may_repeat = !matches!(sender, Sender::User(_)) && self.heard.len() < WITNESSES;
        let summons = self.summons.take_if(|_| may_repeat || !self.heard.contains(&sender))?;
        self.heard.push(sender);
        Some(summons)
    }
}

/// Ends the dispute about a record when it is dropped.
pub(crate) struct OpenDispute {
    verifier: Arc<Verifier>,
    key: Key,
    fence: Fence,
}

/// Lets the next check of a key start when it is dropped.
pub(crate) struct Turn {
    verifier: Arc<Verifier>,
    key: Key,
    /// The inquiry for which this check is a witness.
    pub(crate) summons: Option<oneshot::Sender<Witness>>,
    /// Only such a check may open an inquiry. Otherwise each witness could summon further witnesses, regardless of the share.
    pub(crate) is_within_share: bool,
}

fn bit(key: &Key) -> u64 {
    1 << (xxh3_64(key.canonical()) % 64)
}

impl Verifier {
    /// Decides whether a request is checked if it hits.
    #[inline]
    pub(crate) fn choose(&self, share: VerifiedShare, key: &Key) -> Option<Chosen> {
        if share.contains(self.sampler.draw()) {
            return Some(Chosen::Drawn);
        }
        let wanted = self.wanted.load(Ordering::Relaxed);
        (wanted != 0 && wanted & bit(key) != 0).then_some(Chosen::Wanted)
    }

    fn change<R>(&self, change: impl FnOnce(&mut State) -> R) -> R {
        let mut state = lock(&self.state);
        let result = change(&mut state);

        state.borrowers.retain(|(_, borrower)| !borrower.is_closed());
        let summoning = state.disputes.iter().filter(|dispute| dispute.summons.is_some()).map(|dispute| &dispute.key);
        let waiting = summoning.chain(state.borrowers.iter().map(|(key, _)| key));
        self.wanted.store(waiting.fold(0, |bits, key| bits | bit(key)), Ordering::Relaxed);
        result
    }

    /// Asks for the next request that hits the key.
    pub(crate) fn borrow_request(&self, key: &Key) -> oneshot::Receiver<Box<InnerRequest>> {
        let (borrower, request) = oneshot::channel();
        self.change(|state| state.borrowers.push((key.clone(), borrower)));
        request
    }

    /// Returns the repetition that needs a request with this key.
    pub(crate) fn take_borrower(&self, key: &Key) -> Option<oneshot::Sender<Box<InnerRequest>>> {
        self.change(|state| {
            let at = state.borrowers.iter().position(|(wanted, borrower)| wanted == key && !borrower.is_closed())?;
            Some(state.borrowers.remove(at).1)
        })
    }

    /// Returns `None` if a chosen hit is not checked after all.
    pub(crate) fn start(self: &Arc<Self>, key: &Key, chosen: Chosen, sender: Sender) -> Option<Turn> {
        self.change(|state| {
            if chosen == Chosen::Drawn {
                state.credit = (state.credit + EARNED).min(2 * EARNED);
            }
            if state.running.len() >= MAX_CHECKS || state.running.contains(key) {
                return None;
            }

            let mut disputes = state.disputes.iter_mut().filter(|dispute| dispute.key == *key);
            let summons = disputes.find_map(|dispute| dispute.take_summons(sender));
            let is_within_share = chosen == Chosen::Drawn && state.credit > 0;
            (is_within_share || summons.is_some()).then(|| {
                state.running.insert(key.clone());
                Turn { verifier: Arc::clone(self), key: key.clone(), summons, is_within_share }
            })
        })
    }

    /// Counts an execution. Drawn hits are skipped while executions are ahead of the share.
    pub(crate) fn charge(&self) {
        lock(&self.state).credit -= EXECUTION;
    }

    pub(crate) fn page<R>(&self, key: &Key, change: impl FnOnce(&mut Page) -> R) -> R {
        let mut pages = self.pages.lock();
        let mut page = pages.get(&key.digest()).cloned().unwrap_or_default();
        let result = change(&mut page);
        pages.insert(key.digest(), page);
        result
    }

    /// Tells the inquiry into a record, if there is one, that a check has found the record right.
    pub(crate) fn contest(&self, key: &Key, fence: Fence) {
        if let Some(dispute) = lock(&self.state).dispute(key, fence) {
            dispute.is_contested = true;
        }
    }

    /// Opens the inquiry into a record, unless it has one or there are too many.
    pub(crate) fn dispute(self: &Arc<Self>, key: &Key, fence: Fence, sender: Sender) -> Option<OpenDispute> {
        let mut state = lock(&self.state);
        if state.disputes.len() >= MAX_INQUIRIES || state.dispute(key, fence).is_some() {
            return None;
        }
        state.disputes.push(Dispute {
            key: key.clone(),
            fence,
            heard: vec![sender],
            summons: None,
            is_contested: false,
        });
        Some(OpenDispute { verifier: Arc::clone(self), key: key.clone(), fence })
    }
}

impl OpenDispute {
    /// Returns whether another check has found the record right since the dispute began.
    pub(crate) fn is_contested(&self) -> bool {
        lock(&self.verifier.state).dispute(&self.key, self.fence).is_some_and(|dispute| dispute.is_contested)
    }

    /// Has the next suitable hit of the key checked. Returns `None` if none arrives before the deadline, or if its check fails.
    pub(crate) async fn summon(&self, deadline: Instant) -> Option<Witness> {
        let set = |summons| {
            self.verifier.change(|state| state.dispute(&self.key, self.fence).map(|dispute| dispute.summons = summons))
        };
        let (summons, mut witness) = oneshot::channel();
        set(Some(summons));
        if let Ok(witness) = timeout_at(deadline, &mut witness).await {
            return witness.ok();
        }

        // A check that has taken the summons may still be running.
        set(None);
        witness.await.ok()
    }
}

impl Drop for OpenDispute {
    fn drop(&mut self) {
        self.verifier.change(|state| state.disputes.retain(|other| other.fence != self.fence || other.key != self.key));
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        lock(&self.verifier.state).running.remove(&self.key);
    }
}
