//! The tests of settings from `tests/it`, for `tests/scripts/outside minimal`.

#![allow(dead_code, unused_imports, reason = "the other tests of `it` use the rest of their helpers")]

#[path = "../it/fleet.rs"]
mod fleet;
#[path = "../it/grpc"]
mod grpc {
    pub(crate) mod support;
}
#[path = "../it/http"]
mod http {
    pub(crate) mod support;
}
#[path = "../it/settings.rs"]
mod settings;
