//! The variants of URIs whose responses have `Vary`.
//!
//! Only a response shows which headers select it. So the first flight for a URI uses the URI's own key, and its response
//! contains the headers that selected it. A request that selects another response continues with the key of its variant.
//! Each replica remembers these headers, and uses the right key at once next time.
//!
//! If responses are selected by their language, all clients that prefer one language first try a common key.

use std::sync::Arc;

use http::HeaderMap;

use crate::{engine::Recent, key::Key, middleware::response::selection::Selection};

/// The headers that select the responses of each URI, as far as this replica knows them.
///
/// The number of variants has no limit. Any client can invent one, so a limit would let it decide which others are cached.
#[derive(Debug, Default)]
pub(crate) struct Variants {
    /// The headers and the values that select the response under each URI's own key.
    uris: Recent<Key, Selection>,
}

impl Variants {
    /// Returns the key for a request with these headers: `base`, which is the URI's own key, or a variant of it.
    pub(crate) fn key_of(&self, base: &Key, request: &HeaderMap) -> Key {
        let Some(uris) = self.uris.lock_if_used() else { return base.clone() };
        let Some(own) = uris.get(base) else { return base.clone() };
        let selected = Selection::of(Arc::clone(&own.names), request);
        if selected.values == own.values {
            return base.clone();
        }
        if let Some(preference) = own.preference(request) {
            if own.language == Some(preference) {
                return base.clone();
            }
            let key = base.variant(preference.0);
            // The service may lack that language. The other languages of the client then decide.
            if uris.get(&key).is_none_or(|found| found.matches(request)) {
                return key;
            }
        }
        base.variant(selected.values.0)
    }

    /// Remembers the headers that selected the response under `key`, which is `base` or a variant of it.
    pub(crate) fn remember(&self, base: &Key, key: &Key, selection: &Selection) {
        let mut uris = self.uris.lock();
        // Variants by other headers have other keys.
        let is_new = |own: &Selection| own.names != selection.names || key == base && own != selection;
        if uris.get(base).is_none_or(is_new) {
            uris.insert(base.clone(), selection.clone());
        }
        if key != base && uris.get(base).is_some_and(|own| own.language.is_some()) && uris.get(key) != Some(selection) {
            uris.insert(key.clone(), selection.clone());
        }
    }
}
