//! Reports what a layer finds out about itself.

use std::sync::{Arc, Mutex};

#[cfg(feature = "admin")]
use super::activity::{Advice, Report};
use super::{
    log::log_once,
    suggestion::{Suggestion, Suggestions},
};
use crate::{bounded::Throttle, sync::lock};

/// The findings of the layers with one name.
#[derive(Debug)]
pub(crate) struct AuditMonitor {
    layer: Arc<str>,
    /// Why the layer has saved little in its last sample of reads.
    waste: Mutex<Option<String>>,
    warnings: Throttle,
    suggestions: Mutex<Suggestions>,
}

impl AuditMonitor {
    pub(crate) fn new(layer: &str) -> Self {
        Self {
            layer: layer.into(),
            waste: Mutex::default(),
            warnings: Throttle::default(),
            suggestions: Mutex::default(),
        }
    }

    /// Says why the layer spares only `percent` of its reads. The log has each `id` once.
    pub(crate) fn report_waste(&self, id: &str, percent: usize, cause: &str) {
        let message = format!("the layer {:?} saves only {percent} % of its reads, mainly because {cause}", self.layer);
        log_once!(WARN, self.warnings, "waste", id; "{message}");
        *lock(&self.waste) = Some(message);
    }

    pub(crate) fn clear_waste(&self) {
        *lock(&self.waste) = None;
    }

    pub(crate) fn suggest(&self, suggestion: Suggestion) {
        lock(&self.suggestions).update(&self.layer, suggestion);
    }
}

#[cfg(feature = "admin")]
impl super::Findings for AuditMonitor {
    fn add_to(&self, report: &mut Report) {
        let layer = self.layer.to_string();
        report.waste.extend(lock(&self.waste).clone().map(|cause| (layer.clone(), cause)));

        let Suggestions { latest, given, .. } = &*lock(&self.suggestions);
        for route in report.shadow.iter_mut().filter(|route| route.layer == layer) {
            route.writes.retain(|write, _| !latest.cleared.contains(&(route.route.clone(), write.clone())));
        }
        let notes = [given.conditions.clone(), given.explanation(), given.open.clone()].concat();
        if !notes.is_empty() {
            report.advice.push(Advice { layer, rules: given.code(), notes, comparisons: given.comparisons });
        }
    }
}
