//! The part of an [`Identity`] that selects the [audience](crate::middleware::request::audience) of a layer.

use std::collections::BTreeSet;

use http::HeaderName;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Identity;
use crate::middleware::request::header_kind::is_identity;

/// Returns a hash of the credentials that a layer ignores, or `None` for the defaults. The order of its settings counts only where it changes
/// their effect.
pub(crate) fn ignored_credentials(identity: &Identity) -> Option<u64> {
    let names = identity.headers.iter().map(|(name, _)| name);
    let (ignored, added): (Vec<_>, Vec<_>) = names.partition(|name| identity.setting(name) == Some(false));
    let is_exception = |name: &HeaderName| {
        let mut prefixes = ignored.iter().filter_map(|pattern| pattern.as_str().strip_suffix('*'));
        identity.rfc9111_authorization || prefixes.any(|prefix| name.as_str().starts_with(prefix))
    };
    // A layer ignores every credential that it does not know, so the headers that the application has added count too.
    let added = added.into_iter().filter(|name| !is_identity(name) || is_exception(name));

    let mut settings: BTreeSet<_> = ignored.iter().map(|name| format!("ignore {name}")).collect();
    settings.extend(added.map(|name| format!("add {name}")));
    // Such a layer ignores nothing in a request without a partition, whose key it shares with layers that do.
    if identity.partition.is_some() && !ignored.is_empty() {
        settings.insert("partition".into());
    }
    if identity.rfc9111_authorization {
        settings.insert("rfc9111".into());
    }
    if identity.is_public {
        settings.insert("public".into());
    }
    settings.extend(identity.ignored_cookies.iter().map(|name| format!("cookie {name}")));

    let hash = settings.iter().fold(0, |hash, setting| xxh3_64_with_seed(setting.as_bytes(), hash));
    (!settings.is_empty()).then_some(hash)
}
