//! The value of a group without its type, so that the engine is compiled once in this crate, and not for each type in an application.

use std::{any::Any, sync::Arc};

/// Groups of different types share no flights and no decoded values, so the caller always knows the type.
const ONE_TYPE: &str = "a value reaches only groups of its own type";

/// A value of any type. Clones share it, so the application's `Clone` runs only in the caller that receives the value.
#[derive(Clone)]
pub(crate) struct AnyValue(Arc<dyn Any + Send + Sync>);

impl AnyValue {
    pub(crate) fn new<T: Send + Sync + 'static>(value: T) -> Self {
        Self(Arc::new(value))
    }

    pub(crate) fn get<T: 'static>(&self) -> &T {
        self.0.downcast_ref().expect(ONE_TYPE)
    }

    pub(crate) fn take<T: Clone + Send + Sync + 'static>(self) -> T {
        Arc::unwrap_or_clone(self.0.downcast().expect(ONE_TYPE))
    }
}
