//! Whether a request that an outer layer takes for a write is a read after all, such as a search whose body is its key.

use std::sync::{Arc, Mutex};

use http::Extensions;

use crate::{middleware::config::scope::Scope, sync::lock};

/// How a layer and the layers below it have classified a request. It travels in the request, because an error or a cancellation has no response.
#[derive(Clone)]
pub(crate) struct Effect {
    is_read_here: bool,
    /// Only the outermost layer continues a write whose client has left, so it calls the hooks of the layers below it too.
    scope: Option<Scope>,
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

    /// Returns the distinct hooks of the layers that the write has reached, from the outside in.
    pub(crate) fn scopes(&self) -> Vec<Scope> {
        let mut scopes = Vec::from_iter(self.scope.clone());
        for scope in lock(&self.below).iter().flat_map(Self::scopes) {
            if !scopes.contains(&scope) {
                scopes.push(scope);
            }
        }
        scopes
    }

    fn note(extensions: &mut Extensions, is_read_here: bool, scope: Option<Scope>) -> Self {
        let effect = Self { is_read_here, scope, below: Arc::default() };
        if let Some(outer) = extensions.insert(effect.clone()) {
            lock(&outer.below).push(effect.clone());
        }
        effect
    }
}
