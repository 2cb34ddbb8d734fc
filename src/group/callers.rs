//! The callers of a flight, by number.

use std::collections::BTreeMap;

use crate::protocol::flight::CallerId;

/// The caller that starts a flight.
const FIRST: CallerId = 1;

/// A map of callers that needs no allocation for the first one. Most flights have no other.
pub(super) struct Callers<W> {
    first: Option<W>,
    /// A map reserves room for more callers than it has, so it contains only pointers.
    others: BTreeMap<CallerId, Box<W>>,
}

impl<W> Default for Callers<W> {
    fn default() -> Self {
        Self { first: None, others: BTreeMap::new() }
    }
}

impl<W> Callers<W> {
    pub(super) fn insert(&mut self, caller: CallerId, waiter: W) {
        if caller == FIRST {
            self.first = Some(waiter);
        } else {
            self.others.insert(caller, Box::new(waiter));
        }
    }

    pub(super) fn remove(&mut self, caller: CallerId) -> Option<W> {
        if caller == FIRST { self.first.take() } else { self.others.remove(&caller).map(|waiter| *waiter) }
    }

    pub(super) fn get_mut(&mut self, caller: CallerId) -> Option<&mut W> {
        if caller == FIRST { self.first.as_mut() } else { self.others.get_mut(&caller).map(Box::as_mut) }
    }

    /// Returns the number of callers that joined a running flight.
    pub(super) fn joined(&self) -> usize {
        self.others.len()
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &W> {
        self.first.iter().chain(self.others.values().map(Box::as_ref))
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut W> {
        self.first.iter_mut().chain(self.others.values_mut().map(Box::as_mut))
    }

    pub(super) fn values_up_to(&mut self, last: CallerId) -> impl Iterator<Item = &mut W> {
        self.first.iter_mut().chain(self.others.range_mut(..=last).map(|(_, waiter)| &mut **waiter))
    }

    pub(super) fn into_values(self) -> impl Iterator<Item = W> {
        self.first.into_iter().chain(self.others.into_values().map(|waiter| *waiter))
    }
}
