//! A sorted map with a limit.

use std::{collections::BTreeMap, ops::Deref};

/// A map of at most `LIMIT` rows. The method that adds a row decides what happens when it is full.
#[derive(Debug)]
pub(crate) struct Table<K, V, const LIMIT: usize> {
    rows: BTreeMap<K, V>,
    /// The rows of declared routes, which the limit does not count.
    declared: usize,
}

/// The routes that have their own label in metrics, and their own row on the live page.
pub(crate) type RouteTable<V> = Table<String, V, 100>;

impl<K: Ord, V, const LIMIT: usize> Table<K, V, LIMIT> {
    fn is_full(&self) -> bool {
        self.rows.len() - self.declared >= LIMIT
    }

    /// Returns the row of a key, or `None` if it is new and the table is full.
    pub(crate) fn row(&mut self, key: impl Into<K>) -> Option<&mut V>
    where
        V: Default,
    {
        let key = key.into();
        (!self.is_full() || self.rows.contains_key(&key)).then(|| self.rows.entry(key).or_default())
    }

    /// Sets a row, and returns its former value. A full table first forgets all its rows.
    pub(crate) fn replace(&mut self, key: K, value: V) -> Option<V> {
        if self.is_full() && !self.rows.contains_key(&key) {
            *self = Self::default();
        }
        self.rows.insert(key, value)
    }
}

impl<V> RouteTable<V> {
    /// Returns the name of the row for a route. The routes that the application has not declared share one row beyond the limit.
    pub(crate) fn label<'a>(&self, route: &'a str, is_declared: bool) -> &'a str {
        if is_declared || !self.is_full() || self.rows.contains_key(route) { route } else { "other" }
    }

    /// Returns the row for a route. `new` makes it from its [label](Self::label).
    pub(crate) fn route(&mut self, route: &str, is_declared: bool, new: impl FnOnce(&str) -> V) -> &V {
        let label = self.label(route, is_declared);
        self.rows.entry(label.into()).or_insert_with(|| {
            self.declared += usize::from(is_declared);
            new(label)
        })
    }
}

impl<K, V, const LIMIT: usize> Default for Table<K, V, LIMIT> {
    fn default() -> Self {
        Self { rows: BTreeMap::new(), declared: 0 }
    }
}

impl<K, V, const LIMIT: usize> Deref for Table<K, V, LIMIT> {
    type Target = BTreeMap<K, V>;

    fn deref(&self) -> &Self::Target {
        &self.rows
    }
}
