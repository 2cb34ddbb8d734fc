//! Responses: which ones are shared, how long they are cached, and how they are stored.

pub(super) mod body_check;
pub(super) mod cache_status;
pub(super) mod caching;
pub(super) mod comparison;
pub(super) mod http_caching;
pub(super) mod selection;
pub(super) mod semantics;
pub(super) mod stored;
