//! What is kept of a sampled read. It contains names and hashes, and no values.

use http::{Method, header::COOKIE, request::Parts};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use crate::middleware::{
    config::Config,
    outcome::BypassReason,
    request::{classify::lines_with_reason, key::KeyInputs, query::decoded, route_name::route_name, target::original},
};

/// The most inputs of one request, and the longest name of one. Clients choose both.
const MAX_INPUTS: usize = 24;
const MAX_NAME: usize = 64;

pub(super) struct Sample {
    pub(super) lot: u64,
    pub(super) at: Instant,
    pub(super) route: String,
    /// Layers for HTTP and gRPC that have one name are sampled together, and need different advice.
    pub(super) is_grpc: bool,
    pub(super) path: u64,
    /// Each with a hash of its value.
    pub(super) inputs: Vec<(Input, u64)>,
    /// `None` if the request says nothing about the settings: it has failed, or its client has left.
    pub(super) fate: Option<Fate>,
    /// If its own response was stored, a hash of the key, and the end of its lifetime.
    pub(super) stored: Option<(u64, Instant)>,
    /// The hash of a successful response.
    pub(super) digest: Option<u64>,
}

#[derive(Clone, PartialEq, Eq)]
pub(super) enum Fate {
    Saved,
    Bypassed(BypassReason),
    /// The handler has run. If its response was not stored, this says why.
    Executed(String),
}

/// A part of a request that keeps it from sharing a response.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Input {
    /// The name is empty for text without `=`, which may be a value.
    Parameter(String),
    Forwarded(String),
    Cookie(String),
    Header(String),
}

impl Input {
    pub(super) fn is_in_key(&self) -> bool {
        matches!(self, Self::Parameter(_) | Self::Forwarded(_))
    }

    pub(super) fn name(&self) -> &str {
        let (Self::Parameter(name) | Self::Forwarded(name) | Self::Cookie(name) | Self::Header(name)) = self;
        name
    }
}

impl Sample {
    pub(super) fn new(config: &Config, head: &Parts, lot: u64) -> Self {
        Self {
            lot,
            at: Instant::now(),
            route: route_name(head, config.semantics).0.into_owned(),
            is_grpc: config.is_grpc(),
            path: xxh3_64(original(head).path().as_bytes()),
            inputs: Vec::new(),
            fate: None,
            stored: None,
            digest: None,
        }
    }

    pub(super) fn add_inputs(&mut self, config: &Config, head: &Parts) {
        // The `key` closure of the application must not see the requests that bypass before it is asked.
        let is_asked = head.method == Method::GET
            && lines_with_reason(&head.headers, &config.identity).all(|(.., reason)| reason == BypassReason::Identity);
        let (query, forwarded, added) = match is_asked.then(|| config.keys.inputs(head)).flatten() {
            Some(KeyInputs { query, forwarded, added, .. }) => (query, forwarded, added),
            None => (original(head).query().unwrap_or_default().into(), Vec::new(), Vec::new()),
        };

        for (name, line, _) in
            lines_with_reason(&head.headers, &config.identity).filter(|(name, ..)| !added.contains(name))
        {
            let header = || Input::Header(name.to_string());
            let hash = xxh3_64(line.as_bytes());
            if name == COOKIE {
                for cookie in config.identity.unignored_cookies(line) {
                    self.add(cookie.map_or_else(header, |name| Input::Cookie(name.into())), hash);
                }
            } else {
                self.add(header(), hash);
            }
        }

        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let name: Vec<_> = decoded(pair.split_once('=').unwrap_or_default().0.as_bytes()).collect();
            self.add(Input::Parameter(String::from_utf8_lossy(&name).into()), xxh3_64(pair.as_bytes()));
        }
        for (name, hash) in forwarded {
            self.add(Input::Forwarded(name.to_string()), hash);
        }
        self.inputs.sort_unstable();
    }

    fn add(&mut self, input: Input, hash: u64) {
        if let Some((_, known)) = self.inputs.iter_mut().find(|(known, _)| *known == input) {
            *known = known.rotate_left(1) ^ hash;
        } else if self.inputs.len() < MAX_INPUTS && input.name().len() <= MAX_NAME {
            self.inputs.push((input, hash));
        }
    }

    pub(super) fn is_saved(&self) -> bool {
        self.fate == Some(Fate::Saved)
    }

    pub(super) fn is_miss(&self) -> bool {
        matches!(self.fate, Some(Fate::Executed(_))) && self.stored.is_some()
    }
}
