//! Whether a request that an outer layer takes for a write is a read after all, such as a search whose body is its key.

use std::sync::{Arc, Mutex};

use http::Extensions;

#[cfg(feature = "idempotency")]
use crate::middleware::config::scope::Call;
use crate::{middleware::config::scope::Scope, sync::lock};

/// How a layer and the layers below it have classified a request. It travels in the request, because an error or a cancellation has no response.
#[derive(Clone)]
pub(crate) struct Effect {
    is_read_here: bool,
    /// The `scope` hooks of this layer and of those around it.
    scopes: Vec<Scope>,
    /// There are several if middleware retries the request or splits a batch.
    below: Arc<Mutex<Vec<Self>>>,
}

impl Effect {
    pub(crate) fn note_write(extensions: &mut Extensions, scope: Option<Scope>) -> Self {
        Self::note(extensions, false, scope)
    }

    pub(crate) fn note_read(extensions: &mut Extensions) {
        if Self::is_awaited(extensions) {
            Self::note(extensions, true, None);
        }
    }

    /// Returns whether an outer layer takes the request for a write.
    pub(crate) fn is_awaited(extensions: &Extensions) -> bool {
        extensions.get::<Self>().is_some()
    }

    /// Returns whether an inner layer has classified the write that had these extensions.
    pub(crate) fn has_inner_layer(extensions: &Extensions) -> bool {
        extensions.get::<Self>().is_some_and(|effect| !lock(&effect.below).is_empty())
    }

    /// Returns whether each copy of the request was a read for the innermost layer that it has reached.
    pub(crate) fn is_read(&self) -> bool {
        let below = lock(&self.below);
        if below.is_empty() { self.is_read_here } else { below.iter().all(Self::is_read) }
    }

    /// Prepares the write for another task, with the `scope` hook of each layer that it has passed.
    #[cfg(feature = "idempotency")]
    pub(crate) fn in_scopes<T: Send + 'static>(&self, write: Call<T>) -> Call<T> {
        self.scopes.iter().rev().fold(write, |write, scope| scope.try_run(write))
    }

    fn note(extensions: &mut Extensions, is_read_here: bool, scope: Option<Scope>) -> Self {
        let mut scopes = extensions.get::<Self>().map(|outer| outer.scopes.clone()).unwrap_or_default();
        scopes.extend(scope.filter(|scope| !scopes.contains(scope)));

        let effect = Self { is_read_here, scopes, below: Arc::default() };
        if let Some(outer) = extensions.insert(effect.clone()) {
            lock(&outer.below).push(effect.clone());
        }
        effect
    }
}
