//! The type of a group's keys, and the values that serve for it.

use bytes::Bytes;

use super::key::GroupKey;

/// The type of key of a group that is not [`keyed`](super::Group::keyed). Such a group accepts every [`GroupKey`].
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct AnyKey;

/// A value that serves as a key of the type `K`, in a group that is [`keyed`](super::Group::keyed) by `K`.
///
/// That is `K` itself, a reference to it, `&str` for `String`, and `&[u8]` for `Vec<u8>` or `Bytes`, also within a tuple or an
/// `Option`. An identifier of your own must say that it serves for itself:
///
/// ```
/// # use tower_singleflight::{Group, KeyBuilder, group::{GroupKey, KeyOf}};
/// #[derive(Clone, Copy)]
/// struct UserId(u64);
///
/// impl GroupKey for UserId {
///     fn add_to(&self, key: KeyBuilder) -> KeyBuilder {
///         self.0.add_to(key)
///     }
/// }
///
/// impl KeyOf<UserId> for UserId {
///     fn to_key(&self) -> UserId {
///         *self
///     }
/// }
///
/// async fn is_cached(inboxes: &Group<String, (UserId, String)>, user: UserId) -> bool {
///     matches!(inboxes.get((user, "en")).await, Ok(Some(_)))
/// }
/// ```
#[diagnostic::on_unimplemented(
    message = "the key of this `Group` needs `{K}` here, and not `{Self}`",
    note = "pass the whole key, because a part of it names no value; to reach several keys, use tags; a type of your own must implement `KeyOf<Self>`"
)]
pub trait KeyOf<K>: GroupKey {
    /// Returns this value as a `K`, which must [add](GroupKey::add_to) the same parts.
    fn to_key(&self) -> K;
}

impl<Q: GroupKey + ?Sized> KeyOf<AnyKey> for Q {
    fn to_key(&self) -> AnyKey {
        AnyKey
    }
}

impl<K: GroupKey, Q: KeyOf<K> + ?Sized> KeyOf<K> for &Q {
    fn to_key(&self) -> K {
        (**self).to_key()
    }
}

impl<K: GroupKey, Q: KeyOf<K>> KeyOf<Option<K>> for Option<Q> {
    fn to_key(&self) -> Option<K> {
        self.as_ref().map(Q::to_key)
    }
}

macro_rules! owned {
    ($($key:ty),*) => {
        $(impl KeyOf<$key> for $key {
            fn to_key(&self) -> $key {
                Clone::clone(self)
            }
        })*
    };
}

owned!((), bool, u8, u16, u32, u64, u128, usize, i8, i16, i32, i64, i128, isize, &'static str, String, Vec<u8>, Bytes);

impl<const N: usize> KeyOf<[u8; N]> for [u8; N] {
    fn to_key(&self) -> [u8; N] {
        *self
    }
}

macro_rules! borrowed {
    ($($borrowed:ty => $key:ty),*) => {
        $(impl KeyOf<$key> for $borrowed {
            fn to_key(&self) -> $key {
                self.to_owned().into()
            }
        })*
    };
}

borrowed!(str => String, [u8] => Vec<u8>, [u8] => Bytes);

macro_rules! tuples {
    ($(($($key:ident $part:ident $index:tt),*))*) => {
        $(impl<$($key: GroupKey, $part: KeyOf<$key>),*> KeyOf<($($key,)*)> for ($($part,)*) {
            fn to_key(&self) -> ($($key,)*) {
                ($(self.$index.to_key(),)*)
            }
        })*
    };
}

tuples!((A P 0, B Q 1) (A P 0, B Q 1, C R 2) (A P 0, B Q 1, C R 2, D S 3));
