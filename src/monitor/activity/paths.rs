use std::{
    collections::HashMap,
    mem,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::time::Instant;

use super::report::{Demand, Subject};
use crate::sync::lock;

/// The maximum length of a path. The rest is cut off.
const MAX_LENGTH: usize = 200;

/// The maximum number of paths in one generation.
const MAX_PATHS: usize = 1024;

/// The time after which a generation is replaced.
const GENERATION: Duration = Duration::from_secs(150);

/// The counts of a path.
#[derive(Debug)]
pub(super) struct PathCounts {
    pub(super) path: Arc<str>,
    pub(super) requests: AtomicU64,
    pub(super) executions: AtomicU64,
    /// The reason why the last response was not cached, and its header.
    pub(super) not_cached: Mutex<Option<Reason>>,
}

/// A reason, and the header that contains it.
pub(super) type Reason = (&'static str, Option<String>);

/// The path of a request. `None` for the calls of a group.
#[derive(Clone, Debug, Default)]
pub(crate) struct Target(pub(super) Option<Arc<PathCounts>>);

/// Returns the beginning of a path.
fn shortened(path: &str) -> &str {
    &path[..path.floor_char_boundary(MAX_LENGTH)]
}

/// Returns the requests and executions of each path.
pub(super) fn demand(layer: &str, paths: &[Arc<PathCounts>]) -> Vec<Demand> {
    let mut sums = HashMap::<&str, (u64, u64)>::new();
    for counts in paths {
        let (requests, executions) = sums.entry(&counts.path).or_default();
        *requests += counts.requests.load(Ordering::Relaxed);
        *executions += counts.executions.load(Ordering::Relaxed);
    }
    let subject = |path: &str| Subject { layer: layer.into(), path: Some(path.into()), key: None };
    let demand = sums.into_iter().filter(|(_, (requests, _))| *requests > 0);
    demand.map(|(path, (requests, executions))| Demand { subject: subject(path), requests, executions }).collect()
}

/// The paths of the last minutes.
///
/// There are two generations. The recent one replaces the older one when it is full or old.
#[derive(Debug)]
pub(super) struct Paths {
    recent: HashMap<Arc<str>, Arc<PathCounts>>,
    older: HashMap<Arc<str>, Arc<PathCounts>>,
    since: Instant,
}

impl Paths {
    pub(super) fn new(now: Instant) -> Self {
        Self { recent: HashMap::new(), older: HashMap::new(), since: now }
    }

    pub(super) fn get(&mut self, path: &str, now: Instant) -> Target {
        let path = shortened(path);
        if path.is_empty() {
            return Target(None);
        }
        self.renew(now);
        if let Some(known) = self.recent.get(path) {
            return Target(Some(Arc::clone(known)));
        }
        if self.recent.len() >= MAX_PATHS {
            self.replace(now);
        }
        let path: Arc<str> = path.into();
        let (requests, executions, not_cached) = Default::default();
        let counts = PathCounts { path: Arc::clone(&path), requests, executions, not_cached };
        Target(Some(Arc::clone(self.recent.entry(path).or_insert_with(|| Arc::new(counts)))))
    }

    /// Returns the reason why the last response for a path was not cached.
    pub(super) fn why_not_cached(&self, path: &str) -> Option<Reason> {
        let known = [&self.recent, &self.older].into_iter().find_map(|paths| paths.get(shortened(path)))?;
        lock(&known.not_cached).clone()
    }

    /// Returns the counts of all paths. A path can occur twice.
    pub(super) fn all(&mut self, now: Instant) -> Vec<Arc<PathCounts>> {
        self.renew(now);
        self.recent.values().chain(self.older.values()).cloned().collect()
    }

    fn renew(&mut self, now: Instant) {
        let age = now.saturating_duration_since(self.since);
        if age >= GENERATION {
            self.replace(now);
            if age >= 2 * GENERATION {
                self.older.clear();
            }
        }
    }

    fn replace(&mut self, now: Instant) {
        self.older = mem::take(&mut self.recent);
        self.since = now;
    }
}
