//! The same type as in `reports`, for a crate without the live page. It does nothing.

use std::sync::Arc;

use super::{connection::Connection, data::names::Names, local::Local};
use crate::protocol::lease::Inbox;

#[derive(Clone, Debug)]
pub(super) struct Reports(Arc<Names>);

impl Reports {
    pub(super) fn new(local: &Local, _: Arc<Connection>) -> Self {
        Self(Arc::clone(&local.names))
    }

    pub(super) fn channels(&self, inbox: Inbox) -> Vec<String> {
        vec![self.0.inbox(inbox), self.0.all_inboxes()]
    }

    pub(super) fn receive(&self, _: &[u8]) -> bool {
        false
    }
}
