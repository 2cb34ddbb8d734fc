//! Serialization of cached values: the [`Codec`] trait and its implementations [`Json`], [`Postcard`] and [`Raw`].
//!
//! | Codec | Use it for |
//! |---|---|
//! | [`Json`], the default | Types that may gain fields during a rolling deploy. It cannot represent NaN or `Some(None)`. |
//! | [`Postcard`] | Values that JSON cannot represent, and large strings, for which a miss is much cheaper than with JSON |
//! | [`Raw`] | Bytes, which it does not copy |
//!
//! Pass a codec to [`Group::with_codec`](crate::Group::with_codec). [`Memory`](crate::backend::Memory) encodes each value too, even
//! behind an `Arc`, so that it returns the same results as Redis.
//!
//! Keep values below 1 MiB, because every hit from Redis transfers, decodes and clones the whole value. If uploading a large value to
//! Redis takes too long, other replicas may stop waiting and run the work themselves.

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
