//! Advice about a bypass, which is logged only if no inner layer takes the request over.
//!
//! The inner layer may well share the request. Ignoring its credential in the outer layer would then gain nothing, and expose other routes.

use std::sync::{Arc, Mutex};

use http::Extensions;

use crate::sync::lock;

/// Ends each message that suggests ignoring a part of a request. Equal responses prove nothing, because each client may have passed a check.
pub(crate) const NO_PERMISSION_CHECK: &str = "a hit skips the handler, so the handler must check no permission; otherwise, keep its check and \
                                              share the work behind it with a `Group`";

/// Writes to the log when the request that carries it is dropped.
pub(crate) struct Advice(Mutex<Option<Box<dyn FnOnce() + Send>>>);

impl Advice {
    pub(crate) fn defer(extensions: &mut Extensions, log: impl FnOnce() + Send + 'static) {
        extensions.insert(Arc::new(Self(Mutex::new(Some(Box::new(log))))));
    }

    pub(super) fn cancel(extensions: &mut Extensions) {
        if let Some(advice) = extensions.remove::<Arc<Self>>() {
            lock(&advice.0).take();
        }
    }
}

impl Drop for Advice {
    fn drop(&mut self) {
        // It calls closures of the application, and a second panic would abort the process.
        if let Some(log) = lock(&self.0).take().filter(|_| !std::thread::panicking()) {
            log();
        }
    }
}
