//! The calls of a group in the modes "off" and "shadow".

use std::{collections::HashMap, hash::Hash, sync::Arc};

use xxhash_rust::xxh3::xxh3_64;

use super::config::Config;
use crate::{
    engine::{
        Engine, Fingerprint, Hashes, Mode, Observed, Reporter, Shared, Sharing, Source, shadow_key, unordered_hash,
    },
    key::Key,
    monitor::ExecutionResult,
};

/// A group that shares nothing.
pub(super) struct Unshared<'a, T> {
    engine: &'a Engine<T>,
    config: &'a Arc<Config<T>>,
    mode: Mode,
}

impl<'a, T: Clone + Send + Sync + 'static> Unshared<'a, T> {
    /// Returns `None` in the mode "on".
    pub(super) fn of(engine: &'a Engine<T>, config: &'a Arc<Config<T>>) -> Option<Self> {
        let mode = config.rollout.mode();
        (mode != Mode::On).then_some(Self { engine, config, mode })
    }

    /// Runs the work of one caller.
    pub(super) async fn run<E>(&self, key: &Key, work: impl Future<Output = Result<T, E>>) -> Result<Shared<T>, E> {
        let mut monitored = self.engine.monitor().request(|| "");
        let mut execution = monitored.call_alone(self.mode.text());
        let reporter = self.observe(key, self.engine);

        let result = work.await;
        execution.set(ExecutionResult::of_bypass(&result));
        if let Some(reporter) = reporter {
            reporter.report(result.as_ref().map_or(Output::Failed, |value| Output::Value(value.clone())));
        }
        result.map(|value| Shared { value, source: Source::Bypassed(self.mode) })
    }

    /// Loads `ids` with one query, which counts its own execution. `locate` returns the key of an id, and the function for its tags.
    pub(super) async fn run_many<K, Fut, V, E>(
        &self,
        ids: Vec<K>,
        locate: impl Fn(&K) -> (Key, Engine<T>),
        load: impl FnOnce(Vec<K>) -> Fut,
    ) -> Result<Vec<(K, T)>, E>
    where
        K: Clone + Eq + Hash,
        Fut: Future<Output = Result<V, E>>,
        V: IntoIterator<Item = (K, T)>,
    {
        let start = |id: &K| {
            self.engine.monitor().request(|| "").set(|| Source::Bypassed(self.mode).into());
            let (key, engine) = locate(id);
            (id.clone(), self.observe(&key, &engine))
        };
        let mut wanted: HashMap<_, _> = ids.iter().map(start).collect();

        let loaded = load(ids).await.map(|loaded| {
            let mut values = Vec::new();
            for (id, value) in loaded {
                let Some(reporter) = wanted.get_mut(&id) else { continue };
                if let Some(reporter) = reporter.take() {
                    reporter.report(Output::Value(value.clone()));
                }
                values.push((id, value));
            }
            values
        });
        for reporter in wanted.into_values().flatten() {
            reporter.report(if loaded.is_ok() { Output::Absent } else { Output::Failed });
        }
        loaded
    }

    /// `engine` is the one that knows the tags of this key.
    fn observe(&self, key: &Key, engine: &Engine<T>) -> Option<Reporter<ShadowedCall<T>>> {
        let rollout = &self.config.rollout;
        let shadow = rollout.shadow(self.mode, self.engine).filter(|_| rollout.sample.contains(|| key.canonical()))?;
        let call = ShadowedCall { key: shadow_key(key), config: Arc::clone(self.config), engine: engine.clone() };
        shadow.observe(call, shadow.monitor.route("", true), &self.config.options)
    }
}

/// A call in shadow mode.
struct ShadowedCall<T> {
    key: Key,
    config: Arc<Config<T>>,
    engine: Engine<T>,
}

enum Output<T> {
    Value(T),
    /// A query has returned no value for the id.
    Absent,
    Failed,
}

impl<T: Clone + Send + Sync + 'static> ShadowedCall<T> {
    /// Returns the hash of the encoded value, and for JSON also the hash that ignores the order of members.
    fn hashes(&self, output: &Output<T>) -> Option<(u64, Option<u64>)> {
        match output {
            Output::Value(value) => {
                self.engine.encode(value).ok().map(|bytes| (xxh3_64(&bytes), unordered_hash(&bytes)))
            }
            Output::Absent => Some((0, None)),
            Output::Failed => None,
        }
    }
}

impl<T: Clone + Send + Sync + 'static> Observed for ShadowedCall<T> {
    type Output = Output<T>;

    fn key(&self) -> Key {
        self.key.clone()
    }

    fn digest(&self, output: &Output<T>) -> Option<u64> {
        self.hashes(output).map(|(exact, unordered)| unordered.unwrap_or(exact))
    }

    fn fingerprint(&self, output: &Output<T>) -> Fingerprint {
        let parts = |digest: u64| {
            let mut parts = Hashes::default();
            parts.add("value", &digest.to_be_bytes());
            parts
        };
        let (digest, unordered) = self.hashes(output).unzip();
        let unordered = unordered.flatten().map(|digest| (digest, parts(digest)));
        Fingerprint { digest, result: parts(digest.unwrap_or_default()), unordered, ..Fingerprint::default() }
    }

    fn sharing(&self, output: &Output<T>) -> Sharing {
        let Output::Value(value) = output else { return Sharing::Failed };
        let tags = self.engine.tags_of(value);
        match self.config.lifetimes(value) {
            _ if self.engine.encode(value).is_err() => Sharing::Waiting { reason: "codec", tags },
            (fresh, stale) if fresh.is_zero() && stale.is_zero() => Sharing::Waiting { reason: "no_ttl", tags },
            (fresh, stale) => Sharing::Stored { fresh, stale, tags },
        }
    }
}
