//! Fresh records in the memory of this process.

use std::{
    any::{Any, TypeId},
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
    value: OnceLock<(TypeId, Box<dyn Any + Send + Sync>)>,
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
    /// Returns the value of the record. `decode` is called once for all hits with the first `value_type`.
    pub(crate) fn value<T: Any + Clone + Send + Sync>(
        &self,
        value_type: TypeId,
        decode: impl FnOnce(Bytes) -> Option<T>,
    ) -> Option<T> {
        let kept = &self.payload;
        // Groups of different types can have the same name.
        if let Some((_, value)) = kept.value.get().filter(|(decoded_as, _)| *decoded_as == value_type) {
            return value.downcast_ref().cloned();
        }
        let value = decode(kept.bytes.clone())?;
        kept.value.get_or_init(|| (value_type, Box::new(value.clone())));
        Some(value)
    }
}

impl fmt::Debug for AtHand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AtHand").field("fence", &self.fence).field("age", &self.age).finish_non_exhaustive()
    }
}
