//! Fresh records in the memory of this process.

use std::{
    any::Any,
    fmt,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use tokio::time::Instant;

use super::{Fence, FreshTime};

/// The payload of a record in the memory of this process, and the value that it contains.
#[derive(Default)]
pub(super) struct KeptPayload {
    bytes: Bytes,
    /// Decoded by the first hit, so that later ones only clone the value.
    value: OnceLock<Box<dyn Any + Send + Sync>>,
}

impl KeptPayload {
    pub(super) fn new(bytes: Bytes) -> Arc<Self> {
        Arc::new(Self { bytes, value: OnceLock::new() })
    }

    pub(super) fn bytes(&self) -> &Bytes {
        &self.bytes
    }
}

/// A local hit: a fresh record that needs no round trip to the store.
#[derive(Clone)]
pub struct AtHand {
    /// The fence of the flight that stored it.
    pub(crate) fence: Fence,
    /// The time since it was stored.
    pub(crate) age: Duration,
    pub(crate) fresh: FreshTime,
    /// The time of the lookup, if the backend has it. Reading the clock again would be a tenth of the cost of a hit.
    pub(crate) now: Option<Instant>,
    pub(super) payload: Arc<KeptPayload>,
}

impl AtHand {
    /// Returns the value of the record. `decode` is called once for all hits.
    pub(crate) fn value<T: Any + Clone + Send + Sync>(&self, decode: impl FnOnce(Bytes) -> Option<T>) -> Option<T> {
        let kept = &self.payload;
        if let Some(value) = kept.value.get() {
            // Groups of different types can have the same name.
            return value.downcast_ref().cloned().or_else(|| decode(kept.bytes.clone()));
        }
        let value = decode(kept.bytes.clone())?;
        let _ = kept.value.set(Box::new(value.clone()));
        Some(value)
    }
}

impl fmt::Debug for AtHand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AtHand").field("fence", &self.fence).field("age", &self.age).finish_non_exhaustive()
    }
}
