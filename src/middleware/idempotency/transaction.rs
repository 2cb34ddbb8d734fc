//! Whether outer middleware may still roll a request back, because it has handed a transaction to the handler.

use std::{
    collections::BTreeSet,
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use http::{Extensions, request::Parts};

use crate::{
    middleware::extensions::{KnownExtensions, may_hold_transaction, possible_transactions},
    monitor::Monitor,
    sync::lock,
};

/// The types of extensions that hold no transaction.
#[derive(Clone, Default)]
pub(super) struct Harmless {
    pub(super) declared: KnownExtensions,
    /// The types from which the scope was read. They are remembered, so that a closure that panics without them does so only once.
    scopes: Arc<Mutex<BTreeSet<String>>>,
}

impl Harmless {
    /// Returns whether the request has any other type, which the log then names.
    pub(super) fn may_roll_back(
        &self,
        head: &mut Parts,
        scope: &Bytes,
        scope_of: impl Fn(&Parts) -> Option<Bytes>,
        monitor: &Monitor,
    ) -> bool {
        if !may_hold_transaction(&head.extensions) {
            return false;
        }
        let mut names = possible_transactions(&head.extensions);
        // A declared type counts too, or a transaction beside a declared user would be taken for the scope.
        if let [only] = &names[..]
            && !self.declared.contains(only)
            && !lock(&self.scopes).contains(only)
            && scope_needs_extensions(head, scope, scope_of)
        {
            lock(&self.scopes).insert(only.clone());
        }

        let are_readable = !names.is_empty();
        let is_alone = names.len() == 1;
        names.retain(|name| !(self.declared.contains(name) || is_alone && lock(&self.scopes).contains(name)));
        for name in &names {
            monitor.warn_once(&format!(
                "the extension `{name}` may hold a transaction that outer middleware commits, so no success is stored, and retries receive \
                 `outcome-unknown`: if it holds one, move its middleware inside this layer; otherwise declare it on this layer with \
                 `ignore_extensions([{name:?}])`; see \"Middleware outside\" in the documentation of the `idempotency` module"
            ));
        }
        !are_readable || !names.is_empty()
    }
}

/// Returns whether the closure answers differently, or panics, without the extensions of the application.
fn scope_needs_extensions(head: &mut Parts, scope: &Bytes, scope_of: impl Fn(&Parts) -> Option<Bytes>) -> bool {
    // The question could end the process.
    if cfg!(panic = "abort") {
        return false;
    }
    let routing = routing(&head.extensions);
    let all = mem::replace(&mut head.extensions, routing);
    let without = catch_unwind(AssertUnwindSafe(|| scope_of(head)));
    head.extensions = all;
    without.ok().flatten().as_ref() != Some(scope)
}

/// Returns the extensions with the path of a request, from which a scope can be read too.
#[cfg(feature = "axum")]
fn routing(all: &Extensions) -> Extensions {
    use axum::extract::{MatchedPath, NestedPath, OriginalUri};

    fn copy<T: Clone + Send + Sync + 'static>(from: &Extensions, to: &mut Extensions) {
        from.get::<T>().map(|value| to.insert(value.clone()));
    }

    let mut routing = Extensions::new();
    copy::<MatchedPath>(all, &mut routing);
    copy::<NestedPath>(all, &mut routing);
    copy::<OriginalUri>(all, &mut routing);
    routing
}

#[cfg(not(feature = "axum"))]
fn routing(_: &Extensions) -> Extensions {
    Extensions::new()
}
