//! Warns of gRPC methods in the settings that have no effect, usually because they are misspelt.
//!
//! A write can be rare, so the absence of calls proves nothing about a rule. Such a warning needs a similar call, or settings that contradict each other.

use std::{
    collections::HashSet,
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering},
    },
};

use http::request::Parts;

use super::{
    events::Role,
    inspection::{InspectedLayer, Inspections, Traffic},
};
use crate::{
    bounded::Table,
    middleware::request::{
        grpc_key::MethodPattern,
        spelling::{Likeness, likeness},
        target::original,
    },
    monitor::log_due,
    sync::lock,
};

/// The maximum length of a path that is inspected.
const MAX_PATH: usize = 200;

/// The number of inspected paths at which all are forgotten. Clients can invent paths.
const MAX_PATHS: usize = 1024;

/// An unused method is reported after this many calls of unlisted ones, unless a call shows a typo earlier.
const CALLS: u64 = 100;

/// The calls of methods that a layer does not list.
#[derive(Default)]
pub(super) struct UnlistedCalls {
    inspections: Inspections,
    traffic: Traffic,
}

impl UnlistedCalls {
    /// Counts a call of `path`, and reports the `methods` that have had none. A correct method can be rare, so only a similar name is
    /// worth a warning.
    pub(super) fn inspect(&self, layer: InspectedLayer<'_>, methods: &[MethodPattern], path: &str) {
        if methods.iter().all(MethodPattern::has_matched) || !self.inspections.is_due() || path.len() > MAX_PATH {
            return;
        }
        self.traffic.count();
        let is_overdue = self.traffic.is_enough(CALLS);

        for method in methods.iter().filter(|method| !method.has_matched()) {
            let likeness = likeness(method, path).name;
            if likeness <= Likeness::Misspelt || is_overdue && likeness == Likeness::Sibling {
                log_due!(
                    WARN ONCE, layer.warnings, "method", method.to_string();
                    "the method \"{method}\" of the layer {layer:?} has matched no call so far, while calls such as {path:?} pass \
                     through: write it in `methods` as \"/package.Service/Method\", spelt as in the .proto file, unless both methods exist"
                );
            } else if is_overdue {
                log_due!(
                    INFO ONCE, layer.warnings, "unused method", method.to_string();
                    "the method \"{method}\" of the layer {layer:?} has had no call so far, which is normal if clients rarely use it; \
                     otherwise, compare its name with the .proto file"
                );
            }
        }
    }
}

/// The methods in the settings of all layers with one name. One layer may list a method that the rule of another targets.
#[derive(Default)]
pub(super) struct MethodNames {
    /// Spares the lock if all methods are merely listed.
    needs_check: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    names: Vec<Name>,
    /// The role and the text of each name.
    known: HashSet<(Role, String)>,
    /// Whether each name is missing from `methods`. It is empty until a call follows the last new name.
    unlisted: Vec<bool>,
    /// Each path is inspected once. Sampling calls instead would miss a rare write among health checks.
    inspected: Table<String, (), MAX_PATHS>,
}

struct Name {
    role: Role,
    method: MethodPattern,
    has_matched: bool,
}

struct Call<'a> {
    path: &'a str,
    /// The roles of the names that match it.
    roles: HashSet<Role>,
}

impl MethodNames {
    pub(super) fn add(&self, role: Role, method: &MethodPattern) {
        let mut state = lock(&self.state);
        if state.known.insert((role, method.to_string())) {
            state.unlisted.clear();
            state.names.push(Name { role, method: method.clone(), has_matched: false });
            state.inspected = Table::default();
            self.needs_check.fetch_or(role != Role::Listed, Ordering::Relaxed);
        }
    }

    /// Warns of the mistakes that a call reveals.
    pub(super) fn inspect(&self, layer: InspectedLayer<'_>, head: &Parts) {
        let path = head.uri.path();
        if !self.needs_check.load(Ordering::Relaxed) || path.len() > MAX_PATH {
            return;
        }
        let mut state = lock(&self.state);
        if state.inspected.contains_key(path) {
            return;
        }
        state.inspected.replace(path.into(), ());

        for name in &mut state.names {
            name.has_matched |= name.method.matches(path) || name.method.matches(original(head).path());
        }
        if state.unlisted.is_empty() {
            state.unlisted = state.names.iter().map(|name| state.is_unlisted(name)).collect();
        }
        let roles = state.names.iter().filter(|name| name.method.matches(path)).map(|name| name.role).collect();
        let call = Call { path, roles };
        let mistake = |(name, is_unlisted): (&Name, &bool)| {
            state.mistake(name, *is_unlisted, &call).map(|mistake| (name.role, name.method.to_string(), mistake))
        };
        let mistakes: Vec<_> = state.names.iter().zip(&state.unlisted).filter_map(mistake).collect();
        drop(state);

        for (role, method, mistake) in mistakes {
            let setting = match role {
                Role::Keyed => "`message_key`",
                Role::ListedWrite => "`writes`",
                Role::Listed | Role::Write | Role::Target => "a rule",
            };
            log_due!(
                WARN ONCE, layer.warnings, "misspelt", (role, &method);
                "the method {method:?} in {setting} of the layer {layer:?} {mistake}"
            );
        }
    }
}

impl Call<'_> {
    fn is_misspelt_by(&self, name: &Name) -> bool {
        let likeness = likeness(&name.method, self.path);
        !name.has_matched
            && match likeness.name.max(likeness.package) {
                Likeness::Same | Likeness::Misspelt => true,
                Likeness::Sibling if matches!(name.role, Role::Write | Role::ListedWrite) => {
                    !self.roles.contains(&Role::Write) && !self.roles.contains(&Role::ListedWrite)
                }
                Likeness::Sibling => !self.roles.contains(&name.role),
                Likeness::Unrelated => false,
            }
    }
}

impl State {
    /// Returns what is wrong with a name and how to fix it, as far as one call shows.
    fn mistake(&self, name: &Name, is_unlisted: bool, call: &Call<'_>) -> Option<String> {
        const REMEDY: &str = "write it as \"/package.Service/Method\", spelt as in the .proto file";

        let (method, path) = (&name.method, call.path);
        let is_read = call.roles.contains(&Role::Listed);
        match name.role {
            Role::Write | Role::ListedWrite if is_read && !method.is_prefix && method.matches(path) => {
                Some("invalidates nothing, because it is also listed as a read: remove it from `methods`".to_owned())
            }
            Role::Write if !is_read && call.is_misspelt_by(name) => Some(format!(
                "has matched no call so far, while calls of {path:?} skip that rule: {REMEDY}, or give the other method its own rule"
            )),
            Role::ListedWrite if !is_read && call.is_misspelt_by(name) => Some(format!(
                "has matched no call so far, while there are calls of {path:?}: {REMEDY}, or add the other method too if it writes"
            )),
            Role::Write | Role::ListedWrite | Role::Listed => None,
            // A mistake that is repeated in `methods` is reported for that setting.
            _ if self.known.contains(&(Role::Listed, method.to_string())) => None,
            _ if is_read && call.is_misspelt_by(name) => {
                Some(format!("does not match the cached method {path:?}: {REMEDY}"))
            }
            _ if is_unlisted => {
                Some(format!("has no effect, because `methods` does not list it: {REMEDY}, or list it"))
            }
            _ => None,
        }
    }

    fn is_unlisted(&self, name: &Name) -> bool {
        if !matches!(name.role, Role::Keyed | Role::Target) {
            return false;
        }
        let method = &name.method;
        let service = method.path.trim_end_matches(|letter| letter != '/');
        // A rule may target a service that another process caches.
        let is_local =
            name.role == Role::Keyed || self.methods(Role::Listed).any(|listed| listed.path.starts_with(service));
        is_local
            && !self.methods(Role::Listed).any(|listed| listed.matches(&method.path) || method.matches(&listed.path))
    }

    fn methods(&self, role: Role) -> impl Iterator<Item = &MethodPattern> {
        self.names.iter().filter(move |name| name.role == role).map(|name| &name.method)
    }
}
