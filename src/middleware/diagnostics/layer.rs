//! What the checks know about the layer that they inspect.

use std::{fmt, sync::Arc};

use crate::{
    bounded::Throttle,
    middleware::{config::Config, request::position::Position},
};

/// Ends each message that suggests ignoring a part of a request. Equal responses prove nothing, because each client may have passed a check.
pub(super) const NO_PERMISSION_CHECK: &str = "a hit skips the handler, so the handler must check no permission; otherwise, keep its check and \
                                              share the work behind it with a `Group`";

/// A layer at one depth. In a message, `{layer:?}` is its name in quotes.
#[derive(Clone, Copy)]
pub(super) struct InspectedLayer<'a> {
    pub(super) config: &'a Config,
    pub(super) position: &'a Position,
    pub(super) warnings: &'a Arc<Throttle>,
}

impl fmt::Debug for InspectedLayer<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.config.keys.layer.fmt(f)
    }
}
