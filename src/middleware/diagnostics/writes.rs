//! Tells the audit and shadow mode about a write that has succeeded.

use std::sync::{Arc, Mutex};

use http::{StatusCode, request, response};
use tokio::time::Instant;

use super::{
    advice::{Advisor, Span, Traits, id_of},
    inspection::has_reader,
    savings::{Reach, Savings},
};
use crate::{
    backend::{DEFAULT_WINDOW, Tag},
    engine::Shadow,
    middleware::{
        config::{Config, tag_extensions::PurgeTags},
        request::{route_name::route_name, target::original},
    },
    sync::lock,
};

/// Clients can invent methods of any length.
const MAX_METHOD: usize = 24;

/// Travels with a write, so that it counts once although it passes several clones of a layer, or invalidates again after its body.
#[derive(Clone)]
pub(super) struct Audited {
    started: Instant,
    counted: Arc<Mutex<Vec<Count>>>,
}

/// The name of a layer, with the reach that it has counted, or `None` for its advisor.
type Count = (Arc<str>, Option<Reach>);

impl Audited {
    pub(super) fn attach(write: &mut request::Parts) {
        write.extensions.get_or_insert_with(|| Self { started: Instant::now(), counted: Arc::default() });
    }

    /// Returns the start of the write, unless it was counted in this way before.
    fn count(config: &Config, write: &request::Parts, reach: Option<Reach>) -> Option<Instant> {
        let audited = write.extensions.get::<Self>()?;
        let count = (Arc::clone(&config.keys.layer), reach);
        let mut counted = lock(&audited.counted);
        (!counted.contains(&count)).then(|| {
            counted.push(count);
            audited.started
        })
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
    if has_reader() && is_relevant && Audited::count(config, write, Some(reach)).is_some() {
        savings.count_write(&name_of(config, write), reach);
    }
}

/// Notes an HTTP write for the mismatches and the suggested rules of shadow mode.
pub(super) fn note_write(
    advisor: &Arc<Advisor>,
    shadow: &Arc<Shadow>,
    config: &Config,
    write: &request::Parts,
    response: &response::Parts,
) {
    let name = name_of(config, write);
    shadow.note_write(name.clone());
    let Some(started) = Audited::count(config, write, None) else { return };

    let (route, is_declared) = route_name(write, config.semantics);
    let settle = config.limits.options.settle;
    let traits = Traits {
        is_declared,
        has_rule: config.family.rules().is_some_and(|rules| rules.names(write)),
        has_tags: response.extensions.get::<PurgeTags>().is_some(),
        lag: if response.status == StatusCode::ACCEPTED { settle.max(DEFAULT_WINDOW) } else { settle },
    };
    let span = Span { start: started, end: Instant::now(), id: id_of(&route, original(write).path()) };
    advisor.add_write(&config.family, &name, traits, span);
}
