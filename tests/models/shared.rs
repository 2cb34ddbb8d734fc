//! A part of a state that successive states share until one of them changes it.

use core::{
    cell::OnceCell,
    hash::{Hash, Hasher},
    ops::{Deref, DerefMut},
};
use std::rc::Rc;

use crate::explore::fingerprint;

/// A copy-on-write value with a cached hash. A search copies and hashes the whole state for each step, although a step changes
/// little of it.
#[derive(Clone, Debug, Default)]
pub struct Shared<T> {
    cell: Rc<(T, OnceCell<u64>)>,
}

impl<T> From<T> for Shared<T> {
    fn from(value: T) -> Self {
        Self { cell: Rc::new((value, OnceCell::new())) }
    }
}

impl<T> Deref for Shared<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.cell.0
    }
}

impl<T: Clone> DerefMut for Shared<T> {
    fn deref_mut(&mut self) -> &mut T {
        let (value, hash) = Rc::make_mut(&mut self.cell);
        hash.take();
        value
    }
}

impl<T: Hash> Hash for Shared<T> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let (value, hash) = &*self.cell;
        hasher.write_u64(*hash.get_or_init(|| fingerprint(value)));
    }
}

/// Fails if a change reaches another copy, or keeps the old hash. The search would then skip states.
#[test]
fn change_affects_only_its_own_copy_and_hash() {
    let first = Shared::from(1);
    let before = fingerprint(&first);

    let mut second = first.clone();
    for value in [2, 3] {
        *second = value;
        assert_eq!(fingerprint(&second), fingerprint(&Shared::from(value)));
        assert_ne!(fingerprint(&second), before);
    }
    assert_eq!((*first, fingerprint(&first)), (1, before));
}
