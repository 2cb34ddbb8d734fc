//! Counts the writes that have succeeded.

use std::sync::{Arc, Mutex};

use http::request;

use super::{
    inspection::has_reader,
    savings::{Reach, Savings},
};
use crate::{
    backend::Tag,
    middleware::{config::Config, request::route_name::route_name},
    sync::lock,
};

/// Clients can invent methods of any length.
const MAX_METHOD: usize = 24;

/// Travels with a write, so that it counts once although it passes several clones of a layer, or invalidates again after its body.
#[derive(Clone)]
pub(super) struct Audited {
    counted: Arc<Mutex<Vec<Count>>>,
}

/// The name of a layer, with the reach that it has counted.
type Count = (Arc<str>, Reach);

impl Audited {
    pub(super) fn attach(write: &mut request::Parts) {
        write.extensions.get_or_insert_with(|| Self { counted: Arc::default() });
    }

    /// Counts the write, unless it was counted in this way before.
    fn count(config: &Config, write: &request::Parts, reach: Reach) -> Option<()> {
        let audited = write.extensions.get::<Self>()?;
        let count = (Arc::clone(&config.keys.layer), reach);
        let mut counted = lock(&audited.counted);
        (!counted.contains(&count)).then(|| counted.push(count))
    }
}

pub(super) fn name_of(config: &Config, write: &request::Parts) -> String {
    format!("{:.MAX_METHOD$} {}", write.method.as_str(), route_name(write, config.semantics).0)
}

/// Counts a write that purges these tags, which are `None` if it purges all.
pub(super) fn count_write(savings: &Savings, config: &Config, write: &request::Parts, tags: Option<&[Tag]>) {
    let everything = config.family.rules().and_then(|rules| rules.of_everything(&config.keys.layer));
    let reach = match tags {
        Some([]) => Reach::OwnUri,
        Some(tags) if everything.is_some_and(|everything| tags.contains(&everything)) => Reach::Everything,
        _ => Reach::Targets,
    };
    let is_relevant = config.cache.is_caching() || reach != Reach::OwnUri;
    if has_reader() && is_relevant && Audited::count(config, write, reach).is_some() {
        savings.count_write(&name_of(config, write), reach);
    }
}
