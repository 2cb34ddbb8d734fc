//! The warnings of a layer stay behind `Diagnostics`, and decide nothing.

use super::source::{self, Source};

const FOLDER: &str = "middleware::diagnostics";

/// The observer, its value for one request, and the arguments of its events.
const INTERFACE: [&str; 8] =
    ["Diagnostics", "Observation", "CallResult", "NotPublic", "Obstacle", "Purpose", "Role", "Setup"];

/// Returns each path with its file, for the files of the middleware that are inside the folder or for those outside it.
fn paths(is_inside: bool) -> Vec<(String, String)> {
    let is_chosen = |source: &Source| {
        let module = source.module.join("::");
        module.starts_with("middleware") && module.starts_with(FOLDER) == is_inside
    };

    let mut paths = Vec::new();
    for source in source::all("src").into_iter().filter(is_chosen) {
        paths.extend(source.uses().into_iter().map(|used| (source.path.clone(), used.path.join("::"))));
    }
    assert!(!paths.is_empty(), "no file was found");
    paths
}

/// Fails if the request path calls a check directly, or holds a part of its state.
#[test]
fn diagnostics_are_reached_only_through_their_events() {
    let mut wrong = paths(false);
    wrong.retain(|(file, path)| {
        let Some(below) = path.strip_prefix(FOLDER) else { return false };
        let name = below.split("::").nth(1).unwrap_or_default();
        !(INTERFACE.contains(&name) || name == "DiagnosticsState" && file == "src/middleware/context/mod.rs")
    });
    assert!(wrong.is_empty(), "report an event to `Diagnostics` instead: {wrong:#?}");
}

/// Fails if a warning is written from the request path.
#[test]
fn middleware_logs_only_in_diagnostics() {
    let mut wrong = paths(false);
    wrong.retain(|(_, path)| ["monitor::log", "monitor::is_logged", "tracing"].iter().any(|log| path.starts_with(log)));
    assert!(wrong.is_empty(), "move the message to `{FOLDER}`: {wrong:#?}");
}

/// Fails if a check can reach the cache, a flight or the body of a response.
#[test]
fn diagnostics_cannot_act_on_requests() {
    let acting = ["context", "coalesce", "inner", "service", "writes", "body::reply_body"];
    let acts = |path: &str| acting.iter().any(|part| path.starts_with(&format!("middleware::{part}")));

    let mut wrong = paths(true);
    wrong.retain(|(_, path)| acts(path) || path.starts_with("engine::Engine"));
    assert!(wrong.is_empty(), "an observer only reports: {wrong:#?}");
}
