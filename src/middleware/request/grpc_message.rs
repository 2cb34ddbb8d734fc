//! Keys that the application derives from gRPC messages.

use std::{fmt, panic::RefUnwindSafe, sync::Arc};

use http::request::Parts;
use sha2::{Digest as _, Sha256};

use crate::{
    bounded::Throttle, middleware::diagnostics::inspections::Inspections, monitor::log_once,
    semantics::grpc::message::uncompressed,
};

/// Returns the SHA-256 of the application's key.
type Derive = dyn Fn(&Parts, &[u8]) -> Option<[u8; 32]> + Send + Sync;

/// The closure of `GrpcSingleflightLayer::message_key`.
#[derive(Clone)]
pub(crate) struct MessageKey {
    /// The pattern that the log names.
    method: Arc<str>,
    derive: Arc<Derive>,
    compressed: Arc<Inspections>,
    warnings: Arc<Throttle>,
}

/// The public marker `Grpc` contains this type, and was released as unwind safe. The marker gives no access to the closure.
impl RefUnwindSafe for MessageKey {}

impl MessageKey {
    pub(crate) fn new<T: AsRef<[u8]>>(
        method: &str,
        key: impl Fn(&Parts, &[u8]) -> Option<T> + Send + Sync + 'static,
    ) -> Self {
        let derive: Arc<Derive> = Arc::new(move |head, message| Some(Sha256::digest(key(head, message)?).into()));
        Self { method: method.into(), derive, compressed: Arc::default(), warnings: Arc::default() }
    }

    /// Returns the digest that stands for a length-prefixed message, or `None` if the message is keyed by its bytes.
    pub(super) fn derive(&self, layer: &str, head: &Parts, message: &[u8]) -> Option<[u8; 32]> {
        if let Some(message) = uncompressed(message) {
            return (self.derive)(head, message);
        }

        if self.compressed.is_due() {
            let method = &self.method;
            log_once!(
                WARN, self.warnings, "compressed", ();
                "`message_key` of the layer {layer:?} cannot read compressed calls of \"{method}\", so they share a reply only if \
                 their bytes are equal: turn off request compression in the client"
            );
        }
        None
    }
}

impl fmt::Debug for MessageKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MessageKey").field("method", &self.method).finish_non_exhaustive()
    }
}
