//! [`GroupKey`]: the types that identify work in a group.

use bytes::Bytes;

use crate::key::KeyBuilder;

/// A key of a [`Group`](super::Group): an integer, a `bool`, text, bytes, or an `Option` or a tuple of them.
///
/// Each part is stored with its kind and its length. `("ab", "c")` and `("a", "bc")` are therefore different keys, and so
/// are `7` and `"7"`. The type of an integer does not matter: `7_u64` and `7_i32` are the same key.
///
/// Implement it for an identifier of your own by forwarding to its content. In a [typed](super::Group::keyed) group, that also needs
/// [`KeyOf`](super::KeyOf).
///
/// ```
/// use tower_singleflight::{KeyBuilder, group::GroupKey};
///
/// struct UserId(u64);
///
/// impl GroupKey for UserId {
///     fn add_to(&self, key: KeyBuilder) -> KeyBuilder {
///         self.0.add_to(key)
///     }
/// }
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a key of a `Group`",
    note = "use an integer, a `bool`, text, bytes, or an `Option` or a tuple of them, such as `uuid.as_bytes()` or `id.to_string()`, or implement `GroupKey` for your own type"
)]
pub trait GroupKey {
    /// Appends the parts of this value to `key`.
    fn add_to(&self, key: KeyBuilder) -> KeyBuilder;
}

impl<K: GroupKey + ?Sized> GroupKey for &K {
    fn add_to(&self, key: KeyBuilder) -> KeyBuilder {
        (**self).add_to(key)
    }
}

impl GroupKey for bool {
    fn add_to(&self, key: KeyBuilder) -> KeyBuilder {
        key.part("bool").part([u8::from(*self)])
    }
}

impl<K: GroupKey> GroupKey for Option<K> {
    fn add_to(&self, key: KeyBuilder) -> KeyBuilder {
        match self {
            // Tuples add no parts of their own, so without an end, `Some((1, 2))` would equal `(Some(1), 2)`.
            Some(inner) => inner.add_to(key.part("some")).part("end"),
            None => key.part("none"),
        }
    }
}

macro_rules! integers {
    ($($integer:ty)*) => {
        $(impl GroupKey for $integer {
            fn add_to(&self, key: KeyBuilder) -> KeyBuilder {
                // Digits are the same for all types of integers.
                key.part("integer").part(self.to_string())
            }
        })*
    };
}

integers!(u8 u16 u32 u64 u128 usize i8 i16 i32 i64 i128 isize);

macro_rules! bytes {
    ($([$($generics:tt)*] $bytes:ty)*) => {
        $(impl<$($generics)*> GroupKey for $bytes {
            fn add_to(&self, key: KeyBuilder) -> KeyBuilder {
                key.part("bytes").part(self)
            }
        })*
    };
}

bytes!([] str [] String [] [u8] [const N: usize] [u8; N] [] Vec<u8> [] Bytes);

macro_rules! tuples {
    ($(($($part:ident)*))*) => {
        $(impl<$($part: GroupKey),*> GroupKey for ($($part,)*) {
            #[allow(non_snake_case, reason = "each variable has the name of its type parameter")]
            fn add_to(&self, key: KeyBuilder) -> KeyBuilder {
                let ($($part,)*) = self;
                $(let key = $part.add_to(key);)*
                key
            }
        })*
    };
}

tuples!(() (A B) (A B C) (A B C D));

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;
    use crate::key::Key;

    fn key(key: impl GroupKey) -> Key {
        key.add_to(Key::builder("test")).finish()
    }

    /// Fails if two values that differ in kind, content or division are one key.
    #[test]
    fn keys_of_different_values_differ() {
        let keys = [
            key(()),
            key(7),
            key(-7),
            key("7"),
            key(""),
            key("bytes"),
            key((7, "")),
            key(("", 7)),
            key(("ab", "c")),
            key(("a", "bc")),
            key("abc"),
            key(("integer", "7")),
            key((1, 2, 3)),
            key((1, 2, 3, 4)),
            key(u128::MAX),
            key(i128::MIN),
            key(true),
            key(false),
            key(1),
            key([1]),
            key("none"),
            key(None::<u8>),
            key(Some(())),
            key(Some(1)),
            key(Some(Some(1))),
            key(Some(None::<u8>)),
            key((Some(()), None::<u8>)),
            key((Some(()), 1)),
            key((None::<u8>, Some(1))),
            key((Some(1), None::<u8>)),
            key(Some((1, 2))),
            key((Some(1), 2)),
        ];
        assert_eq!(keys.iter().collect::<HashSet<_>>().len(), keys.len());
    }

    /// Fails if the type of a value is part of its key.
    #[test]
    fn keys_of_equal_values_are_equal() {
        let (text, bytes) = (String::from("ab"), Bytes::from_static(b"ab"));
        for same in [key("ab"), key(b"ab"), key(text.as_bytes().to_vec()), key(&bytes), key(*b"ab")] {
            assert_eq!(same, key(&text));
        }
        for same in [key(7_u8), key(7_i64), key(7_usize), key(7_i128)] {
            assert_eq!(same, key(7));
        }
    }
}
