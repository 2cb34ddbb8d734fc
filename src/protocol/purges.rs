//! Purges by tag: one number per purged tag, which is compared with each record that is read.
//!
//! A store numbers its purges. Each record contains its tags, and the last purge before its work started. It is purged if a later
//! purge concerns one of its tags. So a purge costs the same for any number of records, and work that runs meanwhile needs no
//! message. There is no list of the records with a tag.
//!
//! A purge of everything is the purge of a tag that every result has, except those of strict jobs. The list is bounded: the
//! *watermark* is the number of the newest tag that it has forgotten, and concerns only results with tags.
//!
//! A copy that is far behind *skips* to the end of the list, and fetches older purges only for a result with tags that is older.
//!
//! The number of a purge is also its time, from which the [window](super::writes) of its tag counts. A write that is more than a removal is
//! two entries in a row: its tag, and a *marker* for its kind.
//! The store has each entry once, so it moves the numbers of a tag's earlier expiries to a few entries for [spans](History).
//! The marks of [open writes](OpenWrites) are such pairs too.
//!
//! Each key also has two [implied tags](ImpliedTags), which no record stores.

use std::{cell::LazyCell, collections::BTreeSet};

use foldhash::HashMap;
use sha2::{Digest as _, Sha256};

use super::{
    time,
    writes::{Doubt, Expiry, History, OPEN_LEASE, OpenWrites, WriteKind, Writes, mark},
};

type Instant = time::Instant<time::Store>;

/// The number of spans that the store keeps for the earlier writes of one marker. `entries.lua` has the same value.
const SPANS: u8 = 4;

/// The first 16 bits of each implied tag. They are arbitrary, and stored. Another tag that has them only costs hits a lookup.
const IMPLIED: u64 = 0xa54f;

/// The numbers of the markers that follow the mark and the id of an open write. Those of [`WriteKind`] precede them.
const OPENED: u64 = 6;
const CLOSED: u64 = 7;

/// A tag of a result: the first 64 bits of the SHA-256 of its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Tag(pub u64);

impl Tag {
    /// Stands for a purge of everything in a list of purges. Its number is arbitrary, and stored.
    pub(crate) const EVERYTHING: Self = Self(0x9d3c_51a7_e84b_26f1);

    /// Marks the result of a strict job among its tags. Its number is arbitrary, and stored.
    pub(crate) const JOB: Self = Self(0x4be0_c79a_15d2_83e7);

    /// Marks a result whose lifetimes a write has shortened. Redis stores it as an optional field of the record.
    pub(crate) const PROVISIONAL: Self = Self(0x6a09_e667_f3bc_c908);

    /// Marks a result whose work began while a write to it was open. Its number is arbitrary, and stored.
    pub(crate) const OVERLAPS: Self = Self(0x510e_527f_ade6_82d1);

    /// Returns whether this describes a result, and cannot be purged.
    pub(crate) fn is_mark(self) -> bool {
        [Self::JOB, Self::PROVISIONAL, Self::OVERLAPS].contains(&self)
    }

    /// Returns the implied tag with this hash.
    pub(crate) fn implied(hash: u64) -> Self {
        Self(IMPLIED << 48 | hash >> 16)
    }

    pub(crate) fn is_implied(self) -> bool {
        self.0 >> 48 == IMPLIED
    }

    /// Returns the tag whose writes are the [stamps](Doubt) of this one. No result has it. The number is arbitrary, and stored.
    pub(crate) fn stamp(self) -> Self {
        Self(self.0 ^ 0x5be0_cd19_137e_2179)
    }

    /// Returns the entries that open the write with this id for this tag.
    pub(crate) fn opening(self, id: u32) -> [Self; 2] {
        let mark = Self(mark(self.0, id));
        [mark, mark.nth_marker(OPENED)]
    }

    /// Returns the entries that close the write with this id.
    pub(crate) fn closing(id: u32) -> [Self; 2] {
        [Self(id.into()), Self(id.into()).nth_marker(CLOSED)]
    }

    /// Returns the tag with this name.
    pub fn new(name: impl AsRef<[u8]>) -> Self {
        let hash: [u8; 32] = Sha256::digest(name).into();
        let (first, _) = hash.split_first_chunk().expect("32 bytes contain 8");
        Self(u64::from_be_bytes(*first))
    }

    /// Returns the entry that follows this tag after a write of this kind. The factor is arbitrary, and stored.
    ///
    /// The marker for a removal follows nothing. It keeps the number of the last removal when an expiry takes the place of the tag.
    pub(crate) fn marker(self, kind: WriteKind) -> Self {
        self.nth_marker(kind.noted() as u64)
    }

    fn nth_marker(self, number: u64) -> Self {
        Self(self.0.wrapping_add(0x1f83_d9ab_fb41_bd6b * number))
    }

    /// Returns the entries for the first and the last write of one of this marker's spans, whose slots count from 1.
    fn span(self, slot: u8) -> [Self; 2] {
        [2 * slot - 1, 2 * slot].map(|offset| {
            let mut bytes = self.0.to_be_bytes();
            bytes[7] = bytes[7].wrapping_add(offset);
            Self(u64::from_be_bytes(bytes))
        })
    }

    /// Returns the entries for a write to this tag.
    pub(crate) fn entries(self, kind: WriteKind) -> impl Iterator<Item = Self> {
        [self].into_iter().chain((kind != WriteKind::Removed).then(|| self.marker(kind)))
    }
}

/// The tags that a result has because of its key. They concern no job, and the watermark ignores them.
#[derive(Clone, Copy, Debug)]
pub struct ImpliedTags {
    /// The tag of its primary key. Only an unknown outcome writes to it, so it is its own stamp.
    pub key: Tag,
    /// The tag of its group or layer.
    pub family: Tag,
}

/// Returns the tags of a result together with the implied ones.
fn with_implied(tags: &Tags, implied: Option<ImpliedTags>) -> impl Iterator<Item = Tag> {
    tags.tags.iter().copied().chain(implied.into_iter().flat_map(|implied| [implied.key, implied.family]))
}

/// The number of a purge. A later purge has a greater one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PurgeNumber(pub u64);

impl PurgeNumber {
    /// Returns the time of the purge, or a slightly later one.
    pub(crate) fn time(self) -> Instant {
        Instant::from_micros(self.0)
    }
}

/// The tags of a result.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tags {
    /// The tags. A result can have none.
    pub tags: Vec<Tag>,
    /// The last purge before the work started. Zero is unknown, and stands for the last one before the result is stored.
    pub last_purge: PurgeNumber,
}

impl Tags {
    /// Returns whether this is the result of a strict job. Forgetting it would run the job again.
    pub(crate) fn is_job(&self) -> bool {
        self.tags.contains(&Tag::JOB)
    }

    /// Returns whether a purge by tag can concern the result.
    pub(crate) fn is_tagged(&self) -> bool {
        self.tags.iter().any(|tag| !tag.is_mark())
    }

    /// Returns whether a write has shortened the lifetimes of the result.
    pub(crate) fn is_provisional(&self) -> bool {
        self.tags.contains(&Tag::PROVISIONAL)
    }

    /// Returns whether its work began while a write to it was open.
    pub(crate) fn overlaps(&self) -> bool {
        self.tags.contains(&Tag::OVERLAPS)
    }

    pub(crate) fn set_provisional(&mut self) {
        self.include(&[Tag::PROVISIONAL.0]);
    }

    /// Adds the tags that are missing.
    pub(crate) fn include(&mut self, tags: &[u64]) {
        for tag in tags.iter().copied().map(Tag) {
            if !self.tags.contains(&tag) {
                self.tags.push(tag);
            }
        }
    }

    /// Returns the tags of a result that is stored after `last_purge`, unless an earlier purge is known.
    #[must_use]
    pub fn or_after(self, last_purge: PurgeNumber) -> Self {
        let is_known = self.last_purge > PurgeNumber::default();
        Self { last_purge: if is_known { self.last_purge } else { last_purge }, ..self }
    }
}

/// The results that a purge removes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Purge {
    /// Those with one of these tags.
    Tags(Vec<Tag>),
    /// All, except the results of [strict calls](crate::Group::run_strict).
    All,
}

impl Purge {
    /// Returns the entries of this purge in a list.
    pub(crate) fn tags(&self) -> &[Tag] {
        match self {
            Self::Tags(tags) => tags,
            Self::All => &[Tag::EVERYTHING],
        }
    }
}

/// New entries of a [`PurgeList`], for its copies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PurgeUpdate {
    /// The last purge before the update. A copy that does not know it has missed something.
    pub previous: PurgeNumber,
    /// A purge of everything that may be missing from `tags`.
    pub everything: PurgeNumber,
    /// Purges up to this one may be missing from `tags`.
    pub watermark: PurgeNumber,
    /// The purged tags, each with the number of its purge.
    pub tags: Vec<(Tag, PurgeNumber)>,
}

impl PurgeUpdate {
    /// Returns an update that only adds these tags.
    pub fn of_tags(previous: PurgeNumber, tags: Vec<(Tag, PurgeNumber)>) -> Self {
        Self { previous, everything: PurgeNumber::default(), watermark: PurgeNumber::default(), tags }
    }

    /// Returns the update for a list that starts again with this purge of everything, and knows no earlier tag.
    #[cfg_attr(not(feature = "redis"), allow(dead_code, reason = "`Memory` never loses its list"))]
    pub fn restart(number: PurgeNumber) -> Self {
        Self { previous: number, everything: number, watermark: number, tags: Vec::new() }
    }

    /// Returns the last purge of the update.
    pub fn last(&self) -> PurgeNumber {
        self.tags.iter().map(|(_, number)| *number).fold(self.watermark.max(self.previous), PurgeNumber::max)
    }
}

/// The entries of an update, for finding the earlier expiries of its tags.
struct Entries {
    previous: PurgeNumber,
    sorted: BTreeSet<(Tag, PurgeNumber)>,
}

impl Entries {
    /// Adds the expiries of a tag from before its write with this number to its history.
    fn add_earlier(&self, tag: Tag, number: PurgeNumber, history: &mut History) {
        // A tag can be in an update many times, and must not add the same entries each time.
        let repeated = self.sorted.range((tag, PurgeNumber(0))..(tag, number)).next_back();
        let since = repeated.map_or(PurgeNumber(0), |(_, number)| *number);

        for kind in WriteKind::EXPIRING {
            let marker = tag.marker(kind);
            let spans = (1..=SPANS).flat_map(|slot| marker.span(slot).into_iter().zip([false, true]));
            let mut writes = Vec::new();
            for (entry, ends_span) in spans.chain([(marker, false)]) {
                // Each entry has the number of a marker, which is one more than the number of its write.
                let earlier = self.sorted.range((entry, since)..=(entry, number));
                writes.extend(earlier.map(|(_, at)| (PurgeNumber(at.0.saturating_sub(1)), ends_span)));
            }
            writes.sort_unstable();

            let mut previous = self.previous;
            for (at, ends_span) in writes {
                history.note(kind, if ends_span { previous.min(at) } else { at }.time(), at.time());
                previous = at;
            }
        }
    }
}

/// The purges of an application.
#[derive(Clone, Debug, Default)]
pub struct PurgeList {
    pub(crate) last: PurgeNumber,
    pub(crate) everything: PurgeNumber,
    pub(crate) watermark: PurgeNumber,
    /// Purged tags up to this number may be missing from this copy.
    pub(crate) skipped: PurgeNumber,
    /// The last removal of each tag.
    pub(crate) tags: HashMap<Tag, PurgeNumber>,
    /// The other writes.
    marked: HashMap<Tag, History>,
    pub(crate) open: OpenWrites,
    /// The last entry that may concern an implied tag.
    pub(crate) last_implied: PurgeNumber,
}

impl PurgeList {
    /// The number of purged tags that are remembered. When there are more, all results with tags from before the forgotten ones
    /// count as purged.
    pub const CAPACITY: usize = 100_000;

    /// Returns the list of a new store. The default is a copy that knows nothing yet.
    pub fn of_store() -> Self {
        Self { last: PurgeNumber(1), ..Self::default() }
    }

    /// Returns the last purge.
    pub fn last(&self) -> PurgeNumber {
        self.last
    }

    /// Returns the last purge of everything.
    pub fn everything(&self) -> PurgeNumber {
        self.everything
    }

    /// Returns whether a result with these tags was purged after its work started, or may have been in a part that this copy lacks.
    pub(super) fn is_purged(&self, tags: &Tags, implied: Option<ImpliedTags>) -> bool {
        let is_job = tags.is_job();
        let is_marked = |tag: Tag| !is_job && self.open.last_mark(tag.0) > Some(tags.last_purge.time());
        let is_later = |tag| self.last_removal(tag) > tags.last_purge || is_marked(tag);
        (tags.last_purge < self.everything && !is_job)
            || (tags.last_purge < self.watermark.max(self.skipped) && tags.is_tagged())
            || with_implied(tags, implied).any(is_later)
    }

    pub(crate) fn last_removal(&self, tag: Tag) -> PurgeNumber {
        let replaced = self.marked.get(&tag).and_then(|_| self.tags.get(&tag.marker(WriteKind::Removed)));
        self.tags.get(&tag).max(replaced).copied().unwrap_or_default()
    }

    /// Returns how a result with these tags expires, if one of them was expired after its work started.
    pub(super) fn expiry(&self, tags: &Tags, implied: Option<ImpliedTags>, now: Instant) -> Option<Expiry> {
        let expiry = |tag| self.marked.get(&tag)?.expiry(tags.last_purge.time(), now);
        with_implied(tags, implied).filter_map(expiry).reduce(Expiry::and)
    }

    /// Returns the latest stamps for a result with these tags.
    pub(crate) fn doubt(&self, tags: &Tags, implied: Option<ImpliedTags>) -> Doubt {
        let mut doubt = Doubt::NONE;
        // The skipped part may have a stamp for any tag.
        doubt.note(self.skipped.time(), true);
        for last in with_implied(tags, implied).filter_map(|tag| self.open.last_mark(tag.0)) {
            doubt.note(last.after(OPEN_LEASE), false);
        }
        for stamp in with_implied(tags, implied).map(Tag::stamp).chain(implied.map(|implied| implied.key)) {
            // A stamp that the store has lost is replayed as a removal.
            doubt.note(self.last_removal(stamp).time(), false);
            for kind in WriteKind::EXPIRING {
                let last = self.marked.get(&stamp).and_then(|history| history.writes().last(kind));
                doubt.note(last.unwrap_or(Instant::ZERO), kind == WriteKind::Expired);
            }
        }
        doubt
    }

    /// Returns the last writes to any of these tags. A purge of everything is none: its window would cause several cold starts.
    pub(super) fn writes(&self, tags: impl IntoIterator<Item = Tag>) -> Writes {
        // A purge that this copy lacks may concern any tag.
        let lacking = if self.watermark > self.everything { self.watermark.max(self.skipped) } else { self.skipped };
        let mut writes = Writes::default();
        for tag in tags {
            writes.note(WriteKind::Removed, self.last_removal(tag).max(lacking).time());
            self.marked.get(&tag).inspect(|marked| writes.include(marked.writes()));
        }
        writes
    }

    /// Returns whether a result counts as purged only because the list has overflowed since its work started.
    pub(crate) fn has_outlived(&self, tags: &Tags) -> bool {
        (self.everything..self.watermark).contains(&tags.last_purge)
            && tags.is_tagged()
            && !tags.tags.iter().any(|tag| self.tags.get(tag).is_some_and(|number| *number > self.everything))
    }

    /// Purges results, and returns the update for copies. `now` is the time of the store in microseconds.
    pub fn purge(&mut self, now: u64, purge: &Purge) -> PurgeUpdate {
        let next = self.last.0.max(now) + 1;
        let tags = purge.tags().iter().copied().zip((next..).map(PurgeNumber)).collect();
        let update = PurgeUpdate::of_tags(self.last, tags);
        self.apply(&update);
        update
    }

    /// Adds the purges of an update. Returns `false`, and changes nothing, if this copy has missed earlier ones.
    ///
    /// An update may be older than the last purge and still be new: after a failover, two primaries may have numbered purges.
    pub fn apply(&mut self, update: &PurgeUpdate) -> bool {
        if update.previous > self.last.max(update.watermark) {
            return false;
        }

        self.last = self.last.max(update.last());
        self.everything = self.everything.max(update.everything);
        // The tags below the watermark stay, because their windows may be open. After a flush, only the copies know them.
        self.watermark = self.watermark.max(update.watermark);
        let all =
            LazyCell::new(|| Entries { previous: update.previous, sorted: update.tags.iter().copied().collect() });
        let mut entries = update.tags.iter().copied().peekable();
        while let Some((tag, number)) = entries.next() {
            // A page that ends between a tag and its marker makes the write a removal, which is safe.
            let mut is_before = |marker| entries.next_if_eq(&(marker, PurgeNumber(number.0.wrapping_add(1)))).is_some();
            if is_before(tag.nth_marker(CLOSED)) {
                self.open.close(tag.0 as u32, number.time());
                continue;
            }
            let opens = is_before(tag.nth_marker(OPENED));
            if opens || tag.is_implied() {
                self.last_implied = self.last_implied.max(number);
            }
            if opens {
                self.open.open(tag.0, number.time());
                continue;
            }

            let kinds = [WriteKind::Accepted, WriteKind::Expired, WriteKind::Unknown];
            let kind = kinds.into_iter().find(|kind| is_before(tag.marker(*kind)));
            if let Some(kind) = kind {
                let history = self.marked.entry(tag).or_default();
                all.add_earlier(tag, number, history);
                history.note(kind, number.time(), number.time());
            }
            if kind.is_none_or(WriteKind::removes) {
                let purged =
                    if tag == Tag::EVERYTHING { &mut self.everything } else { self.tags.entry(tag).or_default() };
                *purged = number.max(*purged);
            }
        }

        if self.tags.len() + self.marked.len() > Self::CAPACITY + Self::CAPACITY / 8 {
            self.keep_newest(Self::CAPACITY);
        }
        true
    }

    /// Forgets all tags but this number of the newest ones.
    pub(crate) fn keep_newest(&mut self, count: usize) {
        let newest = |history: &History| PurgeNumber(history.writes().newest().as_micros());
        let mut numbers: Vec<_> = self.tags.values().copied().chain(self.marked.values().map(newest)).collect();
        let Some(forgotten) = numbers.len().checked_sub(count + 1) else { return };
        let (_, newest_forgotten, _) = numbers.select_nth_unstable(forgotten);
        self.watermark = self.watermark.max(*newest_forgotten);
        self.tags.retain(|_, number| *number > self.watermark);
        self.marked.retain(|_, history| newest(history) > self.watermark);
    }
}

#[cfg_attr(not(feature = "redis"), allow(dead_code, reason = "`Memory` copies its whole list"))]
impl PurgeList {
    /// Continues a copy at the last purge of the store. It must know the store's last purge of everything.
    pub fn skip_to(&mut self, last: PurgeNumber) {
        self.last = self.last.max(last);
        self.skipped = self.skipped.max(last);
        self.last_implied = self.last_implied.max(last);
    }

    /// Returns the purge up to which this copy may lack some.
    pub fn skipped(&self) -> PurgeNumber {
        self.skipped
    }

    /// Returns whether purges that this copy has skipped may be later than this one.
    pub fn lacks_since(&self, last_purge: PurgeNumber) -> bool {
        last_purge.max(self.watermark) < self.skipped
    }

    /// Returns whether this copy needs skipped purges to judge a result.
    pub fn lacks(&self, tags: &Tags) -> bool {
        (self.watermark..self.skipped).contains(&tags.last_purge) && tags.is_tagged()
    }

    /// Notes that the purges after `previous` were copied, up to `until`.
    pub fn has_fetched(&mut self, previous: PurgeNumber, until: PurgeNumber) {
        if self.skipped <= until {
            self.skipped = self.skipped.min(previous);
        }
    }
}

/// The private predicates, for `tests/models`. The rest of the crate asks for a [verdict](super::validity).
#[cfg(feature = "models")]
impl PurgeList {
    pub(crate) fn seems_purged(&self, tags: &Tags) -> bool {
        self.is_purged(tags, None)
    }

    pub(crate) fn newest_write(&self, tags: &Tags) -> Instant {
        self.writes(tags.tags.iter().copied()).newest()
    }
}

#[cfg(test)]
mod tests;
