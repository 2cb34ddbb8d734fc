use std::{
    collections::{HashMap, HashSet, VecDeque, hash_map::Entry},
    future::poll_fn,
    sync::{Arc, Mutex, MutexGuard},
    task::{Context, Poll, Waker},
};

use super::{Found, Written};
use crate::{
    key::{Digest, Key},
    protocol::lease,
    sync::lock,
};

/// The number of notices that may wait for one flight. Further ones are dropped, which only costs latency.
const BACKLOG: usize = 16;

/// A notification from the store to the replicas that take part in a flight.
pub type Notice = lease::Notice<Found>;

/// The flights of one replica that wait for notices of type `N`.
///
/// This is a helper for implementors of [`Backend`](super::Backend). Call [`arm`](Self::arm) before querying the store, and one
/// of the other methods for each notice that arrives. Cloning is cheap.
#[derive(Debug)]
pub struct Watches<N = Notice>(Arc<Mutex<Table<N>>>);

#[derive(Debug)]
struct Table<N> {
    armed: HashMap<Digest, Vec<Arc<Mailbox<N>>>>,
    /// The armed variants by their primary, for notices to all variants of a key.
    variants: HashMap<Digest, HashSet<Digest>>,
}

/// The notices that wait for one flight.
///
/// A channel of tokio allocates room for 32 notices, which is more than the rest of a flight.
#[derive(Debug)]
struct Mailbox<N> {
    key: Key,
    content: Mutex<Content<N>>,
}

#[derive(Debug)]
struct Content<N> {
    notices: VecDeque<N>,
    /// The head of a stream that a leader offers. It is not a notice, because that enum is public and cannot grow.
    offer: Option<Box<Found>>,
    waker: Option<Waker>,
}

impl<N> Clone for Watches<N> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<N> Default for Watches<N> {
    fn default() -> Self {
        let table = Table { armed: HashMap::new(), variants: HashMap::new() };
        Self(Arc::new(Mutex::new(table)))
    }
}

impl<N> Watches<N> {
    /// Returns a watch that receives every notice about `key` from now on.
    pub fn arm(&self, key: &Key) -> Watch<N> {
        let content = Mutex::new(Content { notices: VecDeque::new(), offer: None, waker: None });
        let mailbox = Arc::new(Mailbox { key: key.clone(), content });
        let mut table = self.table();
        table.armed.entry(key.digest()).or_default().push(Arc::clone(&mailbox));
        if key.is_variant() {
            table.variants.entry(key.primary_digest()).or_default().insert(key.digest());
        }
        Watch { mailbox, watches: self.clone(), written: None, is_given_up: false, failures: None }
    }

    /// Sends a notice to the flights of `key`.
    pub fn notify(&self, key: Digest, notice: &N)
    where
        N: Clone,
    {
        self.table().notify(key, notice);
    }

    /// Returns the keys that are being watched.
    pub fn keys(&self) -> Vec<Digest> {
        self.table().armed.keys().copied().collect()
    }

    /// Returns the number of keys that are being watched.
    #[cfg(feature = "redis")]
    pub(super) fn count(&self) -> usize {
        self.table().armed.len()
    }

    /// Returns whether there is another handle than this one.
    pub(super) fn is_held(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }

    fn table(&self) -> MutexGuard<'_, Table<N>> {
        lock(&self.0)
    }
}

impl Watches {
    /// Sends a notice to the flights of all variants of `primary`, but not to its own flights.
    pub fn notify_variants(&self, primary: Digest, notice: &Notice) {
        let table = self.table();
        for key in table.variants.get(&primary).into_iter().flatten() {
            table.notify(*key, notice);
        }
    }

    /// Sends a notice to all flights.
    pub fn notify_all(&self, notice: &Notice) {
        let table = self.table();
        table.armed.keys().for_each(|key| table.notify(*key, notice));
    }

    /// Notifies the flights of a key that `found` was stored. `sha256` is the [hash](Key::sha256) of the key. A flight of
    /// another key with the same digest is notified without the record.
    pub fn landed(&self, sha256: &[u8; 32], found: &Found) {
        if let Some(armed) = self.table().armed.get(&Digest::first_of(sha256)) {
            for mailbox in armed {
                let own = (mailbox.key.sha256() == sha256).then(|| found.clone());
                mailbox.send(Notice::Landed(found.fence, own));
            }
        }
    }

    /// Gives the head of a stream to the flights of the key with this [hash](Key::sha256).
    pub(super) fn offered(&self, sha256: &[u8; 32], head: &Found) {
        let table = self.table();
        let armed = table.armed.get(&Digest::first_of(sha256)).into_iter().flatten();
        armed.filter(|mailbox| mailbox.key.sha256() == sha256).for_each(|mailbox| mailbox.offer(head.clone()));
    }
}

impl<N> Mailbox<N> {
    fn send(&self, notice: N) {
        self.change(|content| content.notices.extend((content.notices.len() < BACKLOG).then_some(notice)));
    }

    fn offer(&self, head: Found) {
        self.change(|content| {
            if content.offer.as_ref().is_none_or(|known| known.fence <= head.fence) {
                content.offer = Some(Box::new(head));
            }
        });
    }

    fn change(&self, change: impl FnOnce(&mut Content<N>)) {
        let mut content = lock(&self.content);
        change(&mut content);
        let waker = content.waker.take();
        drop(content);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl<N> Table<N> {
    fn notify(&self, key: Digest, notice: &N)
    where
        N: Clone,
    {
        for mailbox in self.armed.get(&key).into_iter().flatten() {
            mailbox.send(notice.clone());
        }
    }

    fn disarm(&mut self, mailbox: &Arc<Mailbox<N>>) {
        let key = &mailbox.key;
        let Entry::Occupied(mut armed) = self.armed.entry(key.digest()) else { return };
        armed.get_mut().retain(|armed| !Arc::ptr_eq(armed, mailbox));
        if !armed.get().is_empty() {
            return;
        }
        armed.remove();
        let primary = key.primary_digest();
        if let Some(variants) = self.variants.get_mut(&primary)
            && key.is_variant()
        {
            variants.remove(&key.digest());
            if variants.is_empty() {
                self.variants.remove(&primary);
            }
        }
    }
}

/// Receives the notices about one key until it is dropped.
#[derive(Debug)]
pub struct Watch<N = Notice> {
    mailbox: Arc<Mailbox<N>>,
    watches: Watches<N>,
    /// The recent writes to the key, for its leader. They travel here because `Begun` is public, and cannot grow.
    written: Option<Box<Written>>,
    /// A client has given up: for a follower on this flight, which can have a hedge, and for a leader on the one just before.
    is_given_up: bool,
    /// The failures in a row before the followed flight. A custom backend cannot report them.
    failures: Option<u8>,
}

impl<N> Watch<N> {
    /// Returns the next notice.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe. No notice is lost when the future is dropped.
    pub async fn next(&mut self) -> N {
        poll_fn(|cx| self.poll_next(cx)).await
    }

    /// Polls for the next notice.
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<N> {
        let mut content = lock(&self.mailbox.content);
        if let Some(notice) = content.notices.pop_front() {
            return Poll::Ready(notice);
        }
        if !content.waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
            content.waker = Some(cx.waker().clone());
        }
        Poll::Pending
    }
}

impl Watch {
    /// Adds the head of a stream that came with the answer of the store.
    pub(super) fn with_offer(self, head: Option<Found>) -> Self {
        head.into_iter().for_each(|head| self.mailbox.offer(head));
        self
    }

    pub(super) fn with_written(mut self, written: Option<Written>) -> Self {
        self.written = written.map(Box::new);
        self
    }

    pub(super) fn given_up(mut self, is_given_up: bool) -> Self {
        self.is_given_up = is_given_up;
        self
    }

    pub(crate) fn is_given_up(&self) -> bool {
        self.is_given_up
    }

    pub(super) fn after_failures(mut self, failures: u64) -> Self {
        self.failures = Some(failures.try_into().unwrap_or(u8::MAX));
        self
    }

    pub(crate) fn failures(&self) -> Option<u32> {
        self.failures.map(u32::from)
    }

    pub(crate) fn has_invalidation(&self) -> bool {
        lock(&self.mailbox.content).notices.iter().any(|notice| matches!(notice, Notice::Invalidated))
    }

    pub(crate) fn take_written(&mut self) -> Option<Box<Written>> {
        self.written.take()
    }

    /// Returns the head of a stream, once. Its arrival wakes the task that has polled for a notice.
    pub(crate) fn take_offer(&self) -> Option<Box<Found>> {
        lock(&self.mailbox.content).offer.take()
    }
}

impl<N> Drop for Watch<N> {
    fn drop(&mut self) {
        self.watches.table().disarm(&self.mailbox);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::{Fence, Record};

    /// Fails if equal digests are taken for equal keys.
    #[tokio::test]
    async fn record_reaches_only_flights_of_its_key() {
        let watches = Watches::default();
        let [mine, other] = ["mine", "other"].map(|part| Key::builder("test").part(part).finish());
        let found = Record::of("body").found(Fence(7));
        let (mut own, mut foreign) = (watches.arm(&mine), watches.arm(&other));
        // Both keys now have one digest. A real collision cannot be found.
        let moved = watches.table().armed.remove(&other.digest()).expect("it is armed");
        watches.table().armed.entry(mine.digest()).or_default().extend(moved);
        watches.landed(mine.sha256(), &found);
        assert_eq!(own.next().await, Notice::Landed(Fence(7), Some(found)));
        assert_eq!(foreign.next().await, Notice::Landed(Fence(7), None));
    }

    /// Fails if the notice reaches the primary or another family, or if a dropped watch affects others.
    #[tokio::test]
    async fn notice_to_variants_reaches_only_them() {
        let watches = Watches::default();
        let (page, other) = (Key::builder("page").finish(), Key::builder("other").finish());
        let keys = [page.variant("a"), page.variant("a"), page.variant("b"), page.clone(), other.variant("a")];
        let mut armed = keys.each_ref().map(|key| watches.arm(key));
        watches.notify_variants(page.digest(), &Notice::Invalidated);
        watches.notify(page.variant("b").digest(), &Notice::Retry);
        for (watch, notices) in armed.iter_mut().zip([1, 1, 2, 0, 0]) {
            assert_eq!(lock(&watch.mailbox.content).notices.len(), notices);
        }
        assert_eq!(armed[2].next().await, Notice::Invalidated);
        assert_eq!(armed[2].next().await, Notice::Retry);
        let [first, mut second, others @ ..] = armed;
        drop(first);
        assert_eq!(second.next().await, Notice::Invalidated);
        watches.notify_variants(page.digest(), &Notice::Invalidated);
        assert_eq!(second.next().await, Notice::Invalidated);
        drop((second, others));
        assert!(watches.table().armed.is_empty() && watches.table().variants.is_empty());
    }
}
