//! The keys that a layer avoids, because another audience uses them. See `docs/internals/nesting.md`.
//!
//! This knowledge only saves waiting and round trips. The access that is stored in each response keeps the audiences apart.

use std::{sync::Arc, time::Duration};

use tokio::{sync::OnceCell, time::Instant};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::{engine::Recent, key::Key, middleware::response::access::Access};

/// For this time, a layer relies on what the backend has told it about the other audiences of a key.
const TRUST: Duration = Duration::from_secs(1);

/// After a request has waited for another audience, the key is avoided for this multiple of the wait. Without a TTL, only another such
/// wait can show whether that audience still exists.
const WAIT_FACTOR: u32 = 10;

/// The time after which a note is left in the backend again, which may have been flushed.
pub(crate) const NOTE_INTERVAL: Duration = Duration::from_secs(10);

/// Where an audience keeps its responses for a key. The separate places are variants, so an invalidation of the key covers them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Place {
    /// The key itself.
    Common,
    /// A variant for all layers at one depth.
    Depth,
    /// A variant that no other audience uses.
    Own,
}

impl Place {
    /// Returns the place of `key`, which is `base` or a variant of it.
    pub(crate) fn of(key: &Key, base: &Key, access: Access<'_>) -> Self {
        let contains_key = |place: &Self| key.canonical().starts_with(place.key(base, access).canonical());
        [Self::Depth, Self::Own].into_iter().find(contains_key).unwrap_or(Self::Common)
    }

    pub(crate) fn key(self, base: &Key, access: Access<'_>) -> Key {
        match self {
            Self::Common => base.clone(),
            Self::Depth => base.variant(format!("depth {}", access.depth)),
            Self::Own => base.variant(access.name()),
        }
    }

    /// Returns where to go if another audience has taken this place.
    pub(crate) fn next(self, has_other_depth: bool) -> Self {
        if self == Self::Common && has_other_depth { Self::Depth } else { Self::Own }
    }
}

/// The places of one layer at one depth.
#[derive(Debug, Default)]
pub(crate) struct Places {
    moves: Recent<u64, Move>,
    /// Whether it was another audience that made a key uncacheable, and when the backend was asked.
    blame: Recent<u64, (Arc<OnceCell<bool>>, Instant)>,
    /// The keys with a result that could not be shared, and when each was last noted in the backend.
    unshared: Recent<u64, Option<Instant>>,
}

struct Move {
    to: Place,
    trusted_until: Instant,
    /// Concurrent requests share the review that is due afterwards.
    review: Arc<OnceCell<()>>,
}

impl Places {
    /// Returns the place for a key, unless it is the common one.
    #[inline]
    pub(crate) fn get(&self, base: &Key) -> Option<Place> {
        Some(self.moves.lock_if_used()?.get(&id(base))?.to)
    }

    /// Leaves a place that another audience uses, for whose flight a request has `waited`.
    pub(crate) fn move_on(&self, base: &Key, to: Place, waited: Duration) {
        let until = Instant::now() + TRUST + waited * WAIT_FACTOR;
        let mut moves = self.moves.lock();
        // A concurrent request may have gone further already.
        let (to, trusted_until) =
            moves.get(&id(base)).map_or((to, until), |known| (to.max(known.to), until.max(known.trusted_until)));
        moves.insert(id(base), Move { to, trusted_until, review: Arc::default() });
    }

    /// Returns the place for a key and its review, if the other audience may have gone since.
    pub(crate) fn due_review(&self, base: &Key) -> Option<(Place, Arc<OnceCell<()>>)> {
        let moves = self.moves.lock_if_used()?;
        let known = moves.get(&id(base)).filter(|known| known.trusted_until <= Instant::now())?;
        Some((known.to, Arc::clone(&known.review)))
    }

    /// Sets the place that a review has found.
    pub(crate) fn settle(&self, base: &Key, to: Place) {
        let mut moves = self.moves.lock();
        if to == Place::Common {
            moves.remove(&id(base));
        } else {
            moves.insert(id(base), Move { to, trusted_until: Instant::now() + TRUST, review: Arc::default() });
        }
    }

    /// Returns whether a result that could not be shared needs a note. For the first one of a key, `is_urgent` decides.
    pub(crate) fn is_note_due(&self, key: &Key, is_urgent: impl FnOnce() -> bool) -> bool {
        let mut unshared = self.unshared.lock();
        let is_due = match unshared.get(&id(key)) {
            None => is_urgent(),
            Some(Some(noted)) if noted.elapsed() < NOTE_INTERVAL => return false,
            Some(_) => true,
        };
        unshared.insert(id(key), is_due.then(Instant::now));
        is_due
    }

    /// Returns the cell in which requests share the answer to whether another audience has made `key` uncacheable.
    pub(crate) fn blame(&self, key: &Key) -> Arc<OnceCell<bool>> {
        let mut blame = self.blame.lock();
        if let Some((answer, _)) = blame.get(&id(key)).filter(|(_, asked)| asked.elapsed() < TRUST) {
            return Arc::clone(answer);
        }

        let answer = Arc::default();
        blame.insert(id(key), (Arc::clone(&answer), Instant::now()));
        answer
    }
}

/// One layer can see a key on several routes, for example on two ports. A collision only costs hits.
pub(crate) fn id(key: &Key) -> u64 {
    xxh3_64_with_seed(key.canonical(), key.route())
}
