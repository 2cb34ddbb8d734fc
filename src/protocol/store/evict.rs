//! Losses of data, for the model. The protocol itself never deletes the state, nor the record alone.

use super::Slot;
#[cfg(feature = "models")]
use super::{Fence, Owner};

impl Slot {
    /// Removes the state, as an eviction does.
    pub(in crate::protocol) fn evict_state(&mut self) {
        self.state = None;
    }

    /// Remembers a result that could not be shared, which no store may make up.
    #[cfg(feature = "models")]
    pub(in crate::protocol) fn suspect(&mut self) {
        if let Some(state) = &mut self.state {
            state.is_suspect = true;
        }
    }

    /// Returns the owners of the lease and of the superseded flights.
    #[cfg(feature = "models")]
    pub(in crate::protocol) fn owners(&self) -> Vec<Owner> {
        let superseded = self.state.iter().flat_map(|state| &state.superseded).map(|flight| flight.owner);
        superseded.chain(self.leader().map(|(owner, _)| owner)).collect()
    }

    /// Returns the slot without its superseded flights, which owners without a lease may change.
    #[cfg(feature = "models")]
    pub(in crate::protocol) fn without_superseded(&self) -> Self {
        let mut slot = self.clone();
        slot.state.iter_mut().for_each(|state| state.superseded.clear());
        slot
    }

    /// Restarts the fences, which no store may do.
    #[cfg(feature = "models")]
    pub(in crate::protocol) fn restart_fence(&mut self) -> Fence {
        if let Some(state) = &mut self.state {
            state.fence = Fence(1);
        }
        Fence(1)
    }
}
