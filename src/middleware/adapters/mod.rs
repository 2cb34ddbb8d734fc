//! The ways into the layer: each protocol decides where a request goes.

pub(super) mod call;
pub(super) mod content;
pub(super) mod route;
pub(super) mod without_content;
