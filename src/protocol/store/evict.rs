//! Losses of data, for the model. The protocol itself never deletes the state, nor the record alone.

#[cfg(feature = "models")]
use super::Fence;
use super::Slot;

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

    /// Restarts the fences, which no store may do.
    #[cfg(feature = "models")]
    pub(in crate::protocol) fn restart_fence(&mut self) -> Fence {
        if let Some(state) = &mut self.state {
            state.fence = Fence(1);
        }
        Fence(1)
    }
}
