//! Keys that the application derives from gRPC messages.

use std::{fmt, panic::RefUnwindSafe, sync::Arc};

use http::request::Parts;
use sha2::{Digest as _, Sha256};

use crate::semantics::grpc::message::uncompressed;

/// Returns the SHA-256 of the application's key.
type Derive = dyn Fn(&Parts, &[u8]) -> Option<[u8; 32]> + Send + Sync;

/// The closure of `GrpcSingleflightLayer::message_key`.
#[derive(Clone)]
pub(crate) struct MessageKey {
    derive: Arc<Derive>,
}

/// The public marker `Grpc` contains this type, and is unwind safe. The marker gives no access to the closure.
impl RefUnwindSafe for MessageKey {}

impl MessageKey {
    pub(crate) fn new<T: AsRef<[u8]>>(key: impl Fn(&Parts, &[u8]) -> Option<T> + Send + Sync + 'static) -> Self {
        let derive: Arc<Derive> = Arc::new(move |head, message| Some(Sha256::digest(key(head, message)?).into()));
        Self { derive }
    }

    /// Returns the digest that stands for a length-prefixed message, or `None` if the message is keyed by its bytes.
    pub(super) fn derive(&self, head: &Parts, message: &[u8]) -> Option<[u8; 32]> {
        (self.derive)(head, uncompressed(message)?)
    }
}

impl fmt::Debug for MessageKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MessageKey").finish_non_exhaustive()
    }
}
