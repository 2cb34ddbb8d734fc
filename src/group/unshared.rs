//! The calls of a group in the modes "off" and "shadow".

use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use super::config::Config;
use crate::{
    engine::{
        AnyValue, Engine, Fingerprint, Hashes, Mode, Observed, Reporter, Shared, Sharing, Source, shadow_key,
        unordered_hash,
    },
    key::Key,
    monitor::{ExecutionResult, MonitoredExecution, MonitoredRequest},
};

/// A group that shares nothing.
pub(super) struct Unshared<'a> {
    config: &'a Arc<Config>,
    engine: &'a Engine<AnyValue>,
    mode: Mode,
}

/// A caller whose own work runs.
pub(super) struct UnsharedCall {
    reporter: Option<Reporter<ShadowedCall>>,
    execution: MonitoredExecution,
    _monitored: MonitoredRequest,
    mode: Mode,
}

impl<'a> Unshared<'a> {
    /// Returns `None` in the mode "on".
    pub(super) fn of(engine: &'a Engine<AnyValue>, config: &'a Arc<Config>) -> Option<Self> {
        let mode = config.rollout.mode();
        (mode != Mode::On).then_some(Self { config, engine, mode })
    }

    pub(super) fn start(&self, key: &Key) -> UnsharedCall {
        let mut monitored = self.engine.monitor().request(|| "");
        let execution = monitored.call_alone(self.mode.text());
        UnsharedCall { reporter: self.observe(key, self.engine), execution, _monitored: monitored, mode: self.mode }
    }

    /// Waits for a query, which counts its own execution. Each id has its key, and the engine that knows the tags of that key.
    pub(super) async fn run_many<E, Fut: Future<Output = Result<Vec<(usize, AnyValue)>, E>>>(
        &self,
        ids: Vec<(&Key, &Engine<AnyValue>)>,
        load: impl FnOnce() -> Fut,
    ) -> Fut::Output {
        let mut reporters = Vec::with_capacity(ids.len());
        for (key, engine) in ids {
            self.engine.monitor().request(|| "").set(|| Source::Bypassed(self.mode).into());
            reporters.push(self.observe(key, engine));
        }

        let loaded = load().await;
        for (position, value) in loaded.iter().flatten() {
            if let Some(reporter) = reporters[*position].take() {
                reporter.report(Output::Value(value.clone()));
            }
        }
        for reporter in reporters.into_iter().flatten() {
            reporter.report(if loaded.is_ok() { Output::Absent } else { Output::Failed });
        }
        loaded
    }

    /// `engine` is the one that knows the tags of this key.
    fn observe(&self, key: &Key, engine: &Engine<AnyValue>) -> Option<Reporter<ShadowedCall>> {
        let rollout = &self.config.rollout;
        let shadow = rollout.shadow(self.mode, self.engine).filter(|_| rollout.sample.contains(|| key.canonical()))?;
        let call = ShadowedCall { key: shadow_key(key), config: Arc::clone(self.config), engine: engine.clone() };
        shadow.observe(call, shadow.monitor.route("", true), &self.config.options)
    }
}

impl UnsharedCall {
    /// Reports the result of the work, and returns that of the call.
    pub(super) fn end<E>(mut self, result: Result<AnyValue, E>) -> Result<Shared<AnyValue>, E> {
        self.execution.set(ExecutionResult::of_bypass(&result));
        if let Some(reporter) = self.reporter {
            reporter.report(result.as_ref().map_or(Output::Failed, |value| Output::Value(value.clone())));
        }
        result.map(|value| Shared { value, source: Source::Bypassed(self.mode) })
    }
}

/// A call in shadow mode.
struct ShadowedCall {
    key: Key,
    config: Arc<Config>,
    engine: Engine<AnyValue>,
}

enum Output {
    Value(AnyValue),
    /// A query has returned no value for the id.
    Absent,
    Failed,
}

impl ShadowedCall {
    /// Returns the hash of the encoded value, and for JSON also the hash that ignores the order of members.
    fn hashes(&self, output: &Output) -> Option<(u64, Option<u64>)> {
        match output {
            Output::Value(value) => {
                self.engine.encode(value).ok().map(|bytes| (xxh3_64(&bytes), unordered_hash(&bytes)))
            }
            Output::Absent => Some((0, None)),
            Output::Failed => None,
        }
    }
}

impl Observed for ShadowedCall {
    type Output = Output;

    fn key(&self) -> Key {
        self.key.clone()
    }

    fn digest(&self, output: &Output) -> Option<u64> {
        self.hashes(output).map(|(exact, unordered)| unordered.unwrap_or(exact))
    }

    fn fingerprint(&self, output: &Output) -> Fingerprint {
        let parts = |digest: u64| {
            let mut parts = Hashes::default();
            parts.add("value", &digest.to_be_bytes());
            parts
        };
        let (digest, unordered) = self.hashes(output).unzip();
        let unordered = unordered.flatten().map(|digest| (digest, parts(digest)));
        Fingerprint { digest, result: parts(digest.unwrap_or_default()), unordered, ..Fingerprint::default() }
    }

    fn sharing(&self, output: &Output) -> Sharing {
        let Output::Value(value) = output else { return Sharing::Failed };
        let tags = self.engine.tags_of(value);
        match self.config.lifetimes(value) {
            _ if self.engine.encode(value).is_err() => Sharing::Waiting { reason: "codec", tags },
            (fresh, stale) if fresh.is_zero() && stale.is_zero() => Sharing::Waiting { reason: "no_ttl", tags },
            (fresh, stale) => Sharing::Stored { fresh, stale, tags },
        }
    }
}
