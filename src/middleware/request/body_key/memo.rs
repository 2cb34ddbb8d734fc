//! Remembers what was parsed from recent request bodies, so that a hit need not parse its body again.

use std::hash::{BuildHasher, Hasher, RandomState};

use crate::engine::Recent;

/// The results of a pure function for up to `CAPACITY` inputs.
///
/// It keeps a fingerprint of each input, so its size does not depend on theirs. A collision could give a mutation the key of a
/// query. The fingerprint is therefore 128 bits of SipHash with a random key, and neither of them leaves the process.
pub(crate) struct Memo<V, const CAPACITY: usize = 4096> {
    secret: RandomState,
    results: Recent<u128, V, CAPACITY>,
}

impl<V: Clone, const CAPACITY: usize> Memo<V, CAPACITY> {
    /// Returns the result for an input, from `compute` unless it is known. Errors are not remembered.
    pub(super) fn get_or<E>(&self, input: &[u8], compute: impl FnOnce() -> Result<V, E>) -> Result<V, E> {
        let fingerprint = self.fingerprint(input);
        if let Some(known) = self.results.lock().get(&fingerprint) {
            return Ok(known.clone());
        }

        let result = compute()?;
        self.results.lock().insert(fingerprint, result.clone());
        Ok(result)
    }

    /// Joins the hashes of the input with two different suffixes, which takes one pass.
    fn fingerprint(&self, input: &[u8]) -> u128 {
        let mut hasher = self.secret.build_hasher();
        hasher.write(input);
        let [high, low] = [0, 1].map(|suffix| {
            let mut hasher = hasher.clone();
            hasher.write_u8(suffix);
            u128::from(hasher.finish())
        });
        high << 64 | low
    }
}

impl<V, const CAPACITY: usize> Default for Memo<V, CAPACITY> {
    fn default() -> Self {
        Self { secret: RandomState::new(), results: Recent::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a known input is parsed again, or receives the result of a similar one.
    #[test]
    fn memo_computes_each_result_once() {
        let memo = Memo::<usize>::default();
        let inputs: [&[u8]; 5] = [b"", b"\0", b"\x01", b"a", b"a\0"];
        for (number, input) in inputs.into_iter().enumerate() {
            assert_eq!(memo.get_or(input, || Err("invalid")), Err("invalid"));
            assert_eq!(memo.get_or(input, || Ok::<_, ()>(number)), Ok(number));
        }
        for (number, input) in inputs.into_iter().enumerate() {
            assert_eq!(memo.get_or(input, || Err("computed again")), Ok(number));
        }
    }

    /// Fails if a client could compute fingerprints, or if only 64 of their bits count.
    #[test]
    fn fingerprint_depends_on_a_secret_in_both_halves() {
        let [one, other] = [(); 2].map(|()| Memo::<()>::default().fingerprint(b"{ a }"));
        let halves = [one >> 64, one & u128::from(u64::MAX), other >> 64, other & u128::from(u64::MAX)];
        assert_eq!(std::collections::BTreeSet::from(halves).len(), 4);
    }
}
