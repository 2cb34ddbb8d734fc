//! Serialization of cached values: the [`Codec`] trait and its implementations [`Json`], [`Postcard`] and [`Raw`].

mod binary;
mod interface;
#[cfg(feature = "json")]
mod json;
mod losses;
mod raw;

#[cfg(feature = "json")]
pub use self::json::Json;
pub use self::{
    binary::Postcard,
    interface::{Codec, CodecError},
    raw::Raw,
};
