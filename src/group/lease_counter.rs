//! Counts the leases of a flight that did not end with their work.

use super::store_client::StoreReply;
use crate::{
    backend::{Notice, Renewed},
    monitor::{LeaseEvent, lease},
    protocol::lease::Begun,
};

/// Counts the leases of one flight.
#[derive(Debug, Default)]
pub(super) struct LeaseCounter {
    /// Another replica leads, and has sent no notice yet.
    awaits_notice: bool,
}

impl LeaseCounter {
    pub(super) fn replied<T>(&mut self, reply: &StoreReply<T>) {
        let event = match reply {
            StoreReply::Begun { begun: Ok(begun), .. } => {
                let awaited_notice = std::mem::replace(&mut self.awaits_notice, matches!(begun, Begun::Follow { .. }));
                match begun {
                    Begun::Lead { .. } if awaited_notice => LeaseEvent::TakenOver,
                    Begun::Poisoned => LeaseEvent::Poisoned,
                    _ => return,
                }
            }
            StoreReply::Renewed(_, _, Some(Renewed::Lost)) => LeaseEvent::Lost,
            _ => return,
        };
        lease(event);
    }

    pub(super) fn notified(&mut self, notice: &Notice, is_working: bool) {
        self.awaits_notice = false;
        if is_working && matches!(notice, Notice::Invalidated) {
            lease(LeaseEvent::Superseded);
        }
    }
}
