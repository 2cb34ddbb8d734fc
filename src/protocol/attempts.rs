//! The store's side of idempotency keys, as a pure value. `docs/internals/idempotency.md` describes the protocol.
//!
//! `backend::Memory` keeps an [`Entry`] for each key, and `attempts.lua` implements the same transitions.
//!
//! ```text
//!            begin                       end: a response
//!   unused ─────────▶ running, leased ───────────────────▶ completed
//!     ▲  end: no effect  │      │ ▲                            ▲
//!     ├──────────────────┘      │ │ begin by the same owner,   │
//!     │        the lease ends,  │ │ or by one that reruns      │
//!     │        or end: unknown  ▼ │                            │
//!     └──────────────────────  unknown  ───────────────────────┘
//!      resolve without a response        resolve with one, or a late end
//! ```

use core::time::Duration;
use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;

use super::{
    lease::{Fence, Inbox, Owner},
    time,
};

type Instant = time::Instant<time::Store>;

/// How long an unused key remembers its withdrawn attempts: longer than a command stays on its way.
const WITHDRAWN_TTL: Duration = Duration::from_secs(60);

/// The number of withdrawn attempts that a key remembers.
const MAX_WITHDRAWN: usize = 16;

/// One request that wants to run its handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Attempt {
    /// Differs for each attempt, also of one request.
    pub owner: Owner,
    /// The hash of the key, the method, the URI and the body.
    pub request: [u8; 32],
    /// For a multipart body, the same without its boundary, which clients draw anew for each retry.
    pub multipart: Option<[u8; 32]>,
}

/// An operation on one key. Each may arrive late, or more than once.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Operation {
    /// Marks the key as started, or renews the lease.
    Begin {
        /// The attempt that asks.
        attempt: Attempt,
        /// The time until its outcome counts as unknown.
        lease: Duration,
        /// An unknown outcome is no obstacle.
        reruns: bool,
    },
    /// Ends the lease of an attempt.
    End(Attempt, Ending),
    /// Replaces an unknown outcome with a response, or makes the key unused.
    Resolve(Option<Bytes>),
    /// Changes nothing.
    Read,
}

/// What has become of an attempt.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Ending {
    /// Retries receive this encoded response.
    Response(Bytes),
    /// It had no effect.
    Withdrawn,
    /// It may have had an effect, and has left no response.
    Unknown,
}

/// The state of a key, as an operation has found it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Reply {
    /// The key has no marker.
    Unused,
    /// The key belongs to the attempt that has asked.
    Owned {
        /// Greater than that of each earlier attempt.
        fence: Fence,
        /// An earlier attempt may have had an effect.
        is_rerun: bool,
    },
    /// Another attempt holds the lease.
    Running,
    /// The key has this encoded response.
    Completed(Bytes),
    /// The attempt with this fence has left no response.
    Unknown(Fence),
    /// The key was used for another request.
    Mismatch,
}

/// Everything that a store knows about one idempotency key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Entry {
    marker: Option<Marker>,
    fence: Fence,
    /// A `begin` of these owners may still be on its way, and must not mark the key.
    pub(crate) withdrawn: VecDeque<Owner>,
    waiting: BTreeSet<Inbox>,
    expires: Option<Instant>,
}

/// Shows that a handler has started.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Marker {
    request: [u8; 32],
    multipart: Option<[u8; 32]>,
    is_rerun: bool,
    phase: Phase,
}

impl Marker {
    fn is_retried_by(&self, attempt: &Attempt) -> bool {
        self.request == attempt.request || (self.multipart.is_some() && self.multipart == attempt.multipart)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Phase {
    /// After the deadline the outcome is unknown, but the owner can still report it.
    Leased(Owner, Instant),
    Unknown,
    Completed(Bytes),
}

impl Entry {
    /// Returns whether the store may forget the key.
    pub fn is_expired(&self, now: Instant) -> bool {
        self.expires.is_none_or(|expires| expires <= now)
    }

    /// Returns the size of the stored response.
    pub fn bytes(&self) -> usize {
        match &self.marker {
            Some(Marker { phase: Phase::Completed(response), .. }) => response.len(),
            _ => 0,
        }
    }

    /// Applies an operation of the replica with this inbox. Returns the reply, and the replicas to notify.
    pub fn apply(
        &mut self,
        now: Instant,
        inbox: Inbox,
        operation: &Operation,
        retention: Duration,
    ) -> (Reply, BTreeSet<Inbox>) {
        if self.is_expired(now) {
            *self = Self::default();
        }

        let (reply, has_ended) = match operation {
            Operation::Begin { attempt, lease, reruns } => {
                let reply = self.begin(now, attempt, *lease, *reruns, retention);
                if reply == Reply::Running {
                    self.waiting.insert(inbox);
                }
                (reply, false)
            }
            Operation::End(attempt, ending) => {
                let reply = self.end(now, attempt, ending, retention);
                let has_ended = matches!(reply, Reply::Owned { .. });
                (reply, has_ended)
            }
            Operation::Resolve(response) => (self.resolve(now, response.as_ref(), retention), false),
            Operation::Read => (self.state(now, None), false),
        };
        (reply, if has_ended { core::mem::take(&mut self.waiting) } else { BTreeSet::new() })
    }

    pub(crate) fn state(&self, now: Instant, asking: Option<&Attempt>) -> Reply {
        let Some(marker @ Marker { is_rerun, phase, .. }) = &self.marker else { return Reply::Unused };
        match phase {
            _ if asking.is_some_and(|attempt| !marker.is_retried_by(attempt)) => Reply::Mismatch,
            Phase::Completed(response) => Reply::Completed(response.clone()),
            Phase::Leased(owner, _) if asking.is_some_and(|attempt| attempt.owner == *owner) => {
                Reply::Owned { fence: self.fence, is_rerun: *is_rerun }
            }
            Phase::Leased(_, deadline) if *deadline > now => Reply::Running,
            Phase::Leased(..) | Phase::Unknown => Reply::Unknown(self.fence),
        }
    }

    fn begin(&mut self, now: Instant, attempt: &Attempt, lease: Duration, reruns: bool, retention: Duration) -> Reply {
        let state = self.state(now, Some(attempt));
        let is_rerun = match state {
            _ if self.withdrawn.contains(&attempt.owner) => return state,
            Reply::Owned { is_rerun, .. } => is_rerun,
            Reply::Unused => false,
            Reply::Unknown(_) if reruns => true,
            _ => return state,
        };

        if !matches!(state, Reply::Owned { .. }) {
            self.fence = Fence(now.as_micros()).max(self.fence.next());
        }
        let deadline = now.after(lease);
        self.marker = Some(self.marker_of(attempt, is_rerun, Phase::Leased(attempt.owner, deadline)));
        self.expires = Some(deadline.after(retention));
        Reply::Owned { fence: self.fence, is_rerun }
    }

    fn end(&mut self, now: Instant, attempt: &Attempt, ending: &Ending, retention: Duration) -> Reply {
        let state = self.state(now, Some(attempt));
        let is_rerun = matches!(state, Reply::Owned { is_rerun: true, .. });
        let is_withdrawn = *ending == Ending::Withdrawn;
        if is_withdrawn && !self.withdrawn.contains(&attempt.owner) {
            self.withdrawn.push_front(attempt.owner);
            self.withdrawn.truncate(MAX_WITHDRAWN);
        }

        // If the store has lost the marker, the ending restores it.
        if matches!(state, Reply::Owned { .. } | Reply::Unused) {
            let phase = match ending {
                Ending::Response(response) => Some(Phase::Completed(response.clone())),
                Ending::Withdrawn if !is_rerun => None,
                Ending::Withdrawn | Ending::Unknown => Some(Phase::Unknown),
            };
            self.conclude(now, phase.map(|phase| self.marker_of(attempt, is_rerun, phase)), retention);
        }
        state
    }

    fn resolve(&mut self, now: Instant, response: Option<&Bytes>, retention: Duration) -> Reply {
        let state = self.state(now, None);
        if let Reply::Unknown(_) = state {
            let marker = self.marker.take().zip(response.cloned());
            let marker = marker.map(|(marker, response)| Marker { phase: Phase::Completed(response), ..marker });
            self.conclude(now, marker, retention);
        }
        state
    }

    /// A marker keeps the hashes of the attempt that has created it.
    fn marker_of(&self, attempt: &Attempt, is_rerun: bool, phase: Phase) -> Marker {
        let first = self.marker.as_ref().map(|marker| (marker.request, marker.multipart));
        let (request, multipart) = first.unwrap_or((attempt.request, attempt.multipart));
        Marker { request, multipart, is_rerun, phase }
    }

    fn conclude(&mut self, now: Instant, marker: Option<Marker>, retention: Duration) {
        self.expires = Some(now.after(if marker.is_some() { retention } else { WITHDRAWN_TTL }));
        self.marker = marker;
    }
}
