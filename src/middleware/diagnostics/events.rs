//! What the request path tells [`Diagnostics`](super::Diagnostics).

use std::any::type_name;

use http::{Extensions, HeaderName, StatusCode, response};

use crate::{
    backend::Tag,
    engine::UsedTags,
    middleware::{
        outcome::{BypassReason, Outcome},
        request::{
            body_key::BodyKey,
            grpc_key::{CallKeys, MethodPattern},
        },
    },
};

/// A step in the construction of a layer.
pub(crate) enum Setup<'a> {
    /// A setting names a gRPC method.
    Method(Role, &'a MethodPattern),
    /// The layer wraps a service, so its settings are final.
    Done,
}

/// The setting in which a method is named.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Role {
    /// In `methods` or `share_streams`.
    Listed,
    /// The write of a rule.
    Write,
    /// In `writes`.
    ListedWrite,
    /// A method that a rule invalidates.
    Target,
    /// In `message_key`.
    Keyed,
}

/// Why the inner service receives a request.
#[derive(Clone, Copy)]
pub(crate) enum Purpose {
    Lead,
    /// In shadow mode, with the reason that it would have in the mode "on".
    Bypass(BypassReason),
    Write,
    /// It would be coalesced in the mode "on", and shadow mode observes it. This follows its `Bypass`, with the head that a leader would send.
    Shadow,
}

/// What has become of a call of the inner service.
pub(crate) enum CallResult<'a> {
    /// The head of its response has arrived, with these extensions.
    Answered(&'a Extensions),
    /// Its new response is stored with its own `tags`. `used` has the tags of the values that its handler has used.
    Stored { tags: &'a [Tag], used: &'a UsedTags },
    /// Its response is not stored, because its body is too long or too slow.
    TooLarge,
    /// It has failed, as have so many before it that replicas no longer wait for each other.
    KeepsFailing,
    /// Shadow mode has found how the request with this response would be answered in the mode "on".
    Predicted(Outcome, &'a response::Parts),
}

/// What has gone wrong for a public read.
#[derive(Clone, Copy)]
pub(crate) enum NotPublic<'a> {
    /// Its response with this status was replaced by that of the original request.
    Discarded(StatusCode),
    /// The same, for a response that has set a cookie.
    SetsCookie,
    /// Its response varies on this header, which it has lost.
    Varies(&'a HeaderName),
    /// It has lost its address, and received a 500.
    FailsWithoutAddress,
    /// It has credentials, and a body that cannot be sent twice.
    SingleUseBody,
}

/// Something that has kept the layer from its work, and that the request path notices anyway.
pub(crate) enum Obstacle<'a> {
    /// The request comes from an axum whose extensions this crate cannot read.
    UnknownAxum,
    /// A request body of this type does not say whether it is empty.
    OpaqueBody(&'static str),
    /// The content has none of the JSON pointers of the key.
    NoPointer(&'a BodyKey),
    /// The head of a gRPC call makes it bypass.
    Call(&'a CallKeys, BypassReason),
    /// The `message_key` for this method cannot read a compressed message.
    Compressed(&'a MethodPattern),
    /// The `key` closure of another clone has given no key for a write.
    KeyClosure,
    /// The tags of a write cannot be read, so it has purged everything.
    UnreadablePurge,
    /// A gRPC call is a write only because no setting names its method.
    UnlistedWrite(&'a CallKeys),
}

impl Obstacle<'_> {
    /// Returns what the type of a request body reveals. An optimized build reduces this to a constant.
    #[inline]
    pub(crate) fn of_body<B: 'static>() -> Option<Self> {
        #[cfg(feature = "axum")]
        if std::any::TypeId::of::<B>() == std::any::TypeId::of::<axum::body::Body>() {
            return None;
        }
        type_name::<B>().starts_with("axum_core::").then_some(Self::UnknownAxum)
    }
}
