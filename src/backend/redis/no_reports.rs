//! The same type as in `reports`, for a crate without the live page. It does nothing.

use std::sync::Arc;

use super::{connection::Connection, local::Local};

#[derive(Clone, Debug)]
pub(super) struct Reports;

impl Reports {
    pub(super) fn new(_: &Local, _: Arc<Connection>) -> Self {
        Self
    }

    pub(super) fn receive(&self, _: &[u8]) -> bool {
        false
    }
}
