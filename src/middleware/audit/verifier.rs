//! What `verify` remembers: which hits to check, and whose result may replace a stored response.
//!
//! A *check* runs the handler for a request that has hit. If the result differs, an *inquiry* finds out why. It repeats the same request,
//! and has the next hit of the key checked as a *witness*.

use std::{
    collections::{HashMap, HashSet},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

use http::HeaderMap;
use tokio::sync::oneshot;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::sampler::Sampler;
use crate::{
    backend::Fence,
    group::{Budget, Recent, Reservation},
    key::{Digest, Key},
    middleware::{
        config::verify::VerifiedShare,
        inner::InnerRequest,
        request::{classify::lines_with_reason, header_kind::is_identity, identity::Identity},
    },
    semantics::headers::describes_request,
    sync::lock,
};

/// The most checks that run at a time. Without `max_executions`, nothing else notices a database that has become slow.
const MAX_CHECKS: usize = 32;

/// The most inquiries at a time. Each keeps a request in memory.
const MAX_INQUIRIES: usize = 256;

/// A drawn hit earns one and a half executions, so that repetitions and witnesses stay well below twice the share.
const EARNED: i64 = 3;
const EXECUTION: i64 = 2;

/// The number of results that are remembered for a key.
const MAX_SEEN: usize = 4;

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
    /// A hash of the credentials and cookies that the layer was told to ignore.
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
        let mut ignored: Option<u64> = None;
        for (name, line) in headers.iter().filter(|(name, _)| !describes_request(name.as_str())) {
            let hash = xxh3_64_with_seed(line.as_bytes(), xxh3_64(name.as_ref()));
            all = all.wrapping_add(hash);
            is_custom |= name
                .as_str()
                .strip_prefix("x-")
                .is_some_and(|rest| !rest.starts_with("forwarded-") && rest != "real-ip");
            if is_identity(name) && !in_key.contains(&name) {
                ignored = Some(ignored.unwrap_or_default().wrapping_add(hash));
            }
        }
        ignored.map_or(if is_custom { Self::Unknown(all) } else { Self::Anonymous(all) }, Self::User)
    }
}

/// A result of the handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Seen {
    pub(crate) sender: Sender,
    pub(crate) digest: u64,
}

/// What this replica has seen of one key.
#[derive(Clone, Default)]
pub(crate) struct Page {
    /// The latest result comes first.
    seen: Vec<Seen>,
    /// A check has replaced the response by a different one, which no other sender has confirmed since.
    is_unconfirmed: bool,
    /// A record from which a check has differed without any write.
    pub(crate) disputed: Option<Fence>,
    pub(crate) has_clock: bool,
    /// It has changed and then stayed the same, so later changes in quick succession are busy data and no clock.
    pub(crate) was_outdated: bool,
}

impl Page {
    pub(crate) fn add(&mut self, new: Seen) {
        self.is_unconfirmed &= !self.confirms(new);
        self.seen.retain(|seen| *seen != new);
        self.seen.truncate(MAX_SEEN - 1);
        self.seen.insert(0, new);
    }

    /// Returns whether all requests have been equal and without credentials, so that no other sender will confirm a result.
    pub(crate) fn has_one_sender(&self, sender: Sender) -> bool {
        matches!(sender, Sender::Unknown(_)) && self.seen.iter().all(|seen| seen.sender == sender)
    }

    fn confirms(&self, new: Seen) -> bool {
        self.seen.first().is_some_and(|last| last.sender != new.sender && last.digest == new.digest)
    }

    /// Adds the result of a check, and returns whether everybody may receive it in place of the `stored` digest.
    ///
    /// One difference does not tell changed data from a personal response, so a user's result needs evidence for the former.
    fn admit(&mut self, new: Seen, stored: u64) -> bool {
        let has_changed_for_sender = self.seen.contains(&Seen { digest: stored, ..new });
        let is_proven = new.digest == stored || has_changed_for_sender || self.confirms(new);
        let is_presumed = !is_proven && matches!(new.sender, Sender::Anonymous(_)) && !self.is_unconfirmed;

        self.add(new);
        self.is_unconfirmed |= is_presumed;
        is_proven || is_presumed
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
    inquiries: Arc<Budget>,
}

#[derive(Default)]
struct State {
    credit: i64,
    running: HashSet<Key>,
    disputes: HashMap<Key, Dispute>,
}

/// What the other checks of a key know about its inquiry.
struct Dispute {
    found: Seen,
    /// The number of further hits that may be tried as witnesses. A check does not run while another replica has the lease.
    witnesses: u8,
    is_contradicted: bool,
    /// Receives the next request that hits, if the inquiry cannot copy its own.
    borrower: Option<oneshot::Sender<Box<InnerRequest>>>,
}

/// Ends the dispute about a key when it is dropped.
pub(crate) struct OpenDispute {
    verifier: Arc<Verifier>,
    key: Key,
}

/// Lets the next check of a key start when it is dropped.
pub(crate) struct Turn {
    verifier: Arc<Verifier>,
    key: Key,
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

        let waiting = state.disputes.iter().filter(|(_, dispute)| dispute.witnesses > 0 || dispute.borrower.is_some());
        self.wanted.store(waiting.fold(0, |bits, (key, _)| bits | bit(key)), Ordering::Relaxed);
        result
    }

    /// Returns the inquiry that needs a request with this key.
    pub(crate) fn take_borrower(&self, key: &Key) -> Option<oneshot::Sender<Box<InnerRequest>>> {
        self.change(|state| state.disputes.get_mut(key)?.borrower.take())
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

            // Equal headers without credentials can still be two users, whom outer middleware has moved into an extension.
            let is_other = |found: Seen| found.sender != sender || !matches!(sender, Sender::User(_));
            match state.disputes.get_mut(key).filter(|dispute| dispute.witnesses > 0 && is_other(dispute.found)) {
                Some(dispute) => dispute.witnesses -= 1,
                None if chosen == Chosen::Drawn && state.credit > 0 => {}
                None => return None,
            }
            state.running.insert(key.clone());
            Some(Turn { verifier: Arc::clone(self), key: key.clone() })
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

    /// Notes the result of a check, and returns whether it may replace the response with the `stored` digest.
    pub(crate) fn admit(&self, key: &Key, new: Seen, stored: u64) -> bool {
        let is_contradicted = self.change(|state| {
            let Some(dispute) = state.disputes.get_mut(key) else { return false };
            dispute.witnesses = 0;
            dispute.is_contradicted |= new.digest != dispute.found.digest;
            dispute.is_contradicted
        });
        // An equal result publishes nothing new, and discarding it would let a confirmed response expire.
        let is_withheld = is_contradicted && new.digest != stored;
        self.page(key, |page| {
            if is_withheld {
                page.add(new);
            }
            !is_withheld && page.admit(new, stored)
        })
    }

    /// Opens the inquiry into a difference, unless the key has one or there are too many.
    pub(crate) fn dispute(self: &Arc<Self>, key: &Key, found: Seen) -> Option<(OpenDispute, Reservation)> {
        let reservation = self.inquiries.take(MAX_INQUIRIES)?;
        self.change(|state| {
            (!state.disputes.contains_key(key)).then(|| {
                state
                    .disputes
                    .insert(key.clone(), Dispute { found, witnesses: 4, is_contradicted: false, borrower: None });
                (OpenDispute { verifier: Arc::clone(self), key: key.clone() }, reservation)
            })
        })
    }
}

impl OpenDispute {
    /// Returns whether another check has had a different result since the dispute began.
    pub(crate) fn is_contradicted(&self) -> bool {
        lock(&self.verifier.state).disputes.get(&self.key).is_some_and(|dispute| dispute.is_contradicted)
    }

    /// Asks for the next request that hits the key.
    pub(crate) fn borrow_request(&self) -> oneshot::Receiver<Box<InnerRequest>> {
        let (borrower, request) = oneshot::channel();
        self.verifier
            .change(|state| state.disputes.get_mut(&self.key).map(|dispute| dispute.borrower = Some(borrower)));
        request
    }
}

impl Drop for OpenDispute {
    fn drop(&mut self) {
        self.verifier.change(|state| state.disputes.remove(&self.key));
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        lock(&self.verifier.state).running.remove(&self.key);
    }
}
