//! Collects a sample of reads, and has it diagnosed if too few of them were spared.

use std::{
    collections::BTreeSet,
    mem,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::{runtime::Handle as Runtime, time::Instant};

use super::{
    diagnosis::{Cause, compare, main_cause},
    sample::{Fate, Sample},
    writes::{Reach, WriteCounter},
};
use crate::{
    bounded::{Table, Throttle},
    engine::Notes,
    middleware::{outcome::BypassReason, sampler::Sampler},
    monitor::log_due,
    sync::lock,
};

/// The shortest time that one sample covers. A cause that begins within one window is named after the next.
const WINDOW: Duration = Duration::from_secs(20);

const MIN_SAMPLES: usize = 30;
const MAX_SAMPLES: usize = 256;

/// A layer that spares fewer of its reads, in percent, is diagnosed.
const LOW: usize = 20;

/// From this percentage on, the layer has public routes. A health check alone stays below it.
const SOME: usize = 2;

const MAX_PUBLIC_ROUTES: usize = 256;

/// The name of the note with the last counts of writes. The replica that receives the writes may see no reads.
const WRITES: &str = "write counts";

/// Watches whether a layer and its clones save work.
pub(crate) struct Savings {
    sampler: Sampler,
    /// The greatest lot that is sampled. It falls whenever the window is full.
    threshold: AtomicU64,
    /// The samples so far would be diagnosed. Only then are their inputs and responses needed.
    is_low: AtomicBool,
    window: Mutex<Window>,
    writes: Mutex<WriteCounter>,
    notes: Notes,
    warnings: Throttle,
    waste: Mutex<Option<String>>,
}

#[derive(Default)]
struct Window {
    since: Option<Instant>,
    samples: Vec<Sample>,
    saved: usize,
    /// The routes that were cached, in this window or an earlier one.
    public: Table<String, (), { MAX_PUBLIC_ROUTES + MAX_SAMPLES }>,
}

impl Savings {
    pub(crate) fn new(notes: Notes) -> Self {
        Self {
            sampler: Sampler::default(),
            threshold: u64::MAX.into(),
            is_low: true.into(),
            window: Mutex::default(),
            writes: Mutex::default(),
            notes,
            warnings: Throttle::new(),
            waste: Mutex::default(),
        }
    }

    /// Returns the lot of a read that is sampled.
    #[inline]
    pub(super) fn draw(&self) -> Option<u64> {
        // Some reads are sampled in any case, because only a sample ends the window when traffic has dropped.
        Some(self.sampler.draw()).filter(|lot| *lot <= self.threshold.load(Ordering::Relaxed).max(u64::MAX / 512))
    }

    /// Returns the name of the layer, and why it has saved little in its last window.
    #[cfg(feature = "admin")]
    pub(crate) fn waste(&self) -> Option<(String, String)> {
        Some((self.notes.layer.to_string(), lock(&self.waste).clone()?))
    }

    pub(super) fn is_low(&self) -> bool {
        self.is_low.load(Ordering::Relaxed)
    }

    pub(crate) fn count_write(&self, route: &str, reach: Reach) {
        let counts = lock(&self.writes).add(route, reach).filter(|_| self.is_low());
        if let (Some(counts), Ok(runtime)) = (counts, Runtime::try_current()) {
            let notes = self.notes.clone();
            runtime.spawn(async move { notes.put(WRITES, &counts, 2 * WINDOW).await });
        }
    }

    pub(super) fn add(self: &Arc<Self>, sample: Sample) {
        let mut window = lock(&self.window);
        let elapsed = sample.at.duration_since(*window.since.get_or_insert(sample.at));
        let mut threshold = self.threshold.load(Ordering::Relaxed);
        if sample.lot <= threshold {
            window.saved += usize::from(sample.is_saved());
            window.samples.push(sample);
        }
        while window.samples.len() > MAX_SAMPLES {
            // At the rate so far, most further samples would only be dropped again.
            threshold /= (WINDOW.as_millis() / elapsed.as_millis().max(1)).clamp(2, 16) as u64;
            window.samples.retain(|sample| sample.lot <= threshold);
            window.saved = window.samples.iter().filter(|sample| sample.is_saved()).count();
        }

        let has_enough = window.samples.len() >= MIN_SAMPLES;
        if has_enough {
            self.is_low.store(window.saved * 100 < window.samples.len() * LOW, Ordering::Relaxed);
        }
        let is_over = elapsed >= WINDOW && (has_enough || threshold < u64::MAX);
        self.threshold.store(if is_over { u64::MAX } else { threshold }, Ordering::Relaxed);
        if is_over {
            let samples = window.close();
            drop(window);
            self.judge(samples);
        }
    }

    fn judge(self: &Arc<Self>, samples: Vec<Sample>) {
        let percent = 100 * samples.iter().filter(|sample| sample.is_saved()).count() / samples.len().max(1);
        let (true, Ok(runtime)) = (percent < LOW && samples.len() >= MIN_SAMPLES / 2, Runtime::try_current()) else {
            *lock(&self.waste) = None;
            return;
        };

        let savings = Arc::clone(self);
        runtime.spawn(async move {
            let Self { notes, warnings, waste, .. } = &*savings;
            let writes = notes.get(WRITES).await.ok().flatten().map(|(writes, _)| writes).unwrap_or_default();
            let message = main_cause(&samples, &writes).map(|Cause { kind, subject, text, .. }| {
                let message =
                    format!("the layer {:?} saves only {percent} % of its reads, mainly because {text}", notes.layer);
                log_due!(WARN ONCE, warnings, kind, subject; "{message}");
                message
            });
            *lock(waste) = message;
        });
    }
}

impl Window {
    /// Starts the next window. Returns the samples of this one, without those of personal routes beside public ones.
    fn close(&mut self) -> Vec<Sample> {
        let mut samples = mem::take(&mut self.samples);
        self.since = None;
        self.saved = 0;
        // An outage has its own warning, and says nothing about the settings.
        if samples.iter().any(|sample| sample.fate == Some(Fate::Bypassed(BypassReason::BackendUnavailable))) {
            return Vec::new();
        }

        let is_cached = |sample: &Sample| sample.is_saved() || sample.is_miss();
        let cached: Vec<_> = samples.iter().filter(|sample| is_cached(sample)).collect();
        if cached.len() * 100 >= samples.len() * SOME {
            // Before the routes of this window are added, because its verdict needs them all.
            if self.public.len() > MAX_PUBLIC_ROUTES {
                self.public = Table::default();
            }
            cached.iter().for_each(|sample| _ = self.public.row(&sample.route));
        }

        if !self.public.is_empty() {
            // A page that visitors share can still be personal for those who are signed in.
            let by_credentials = compare(&samples, |input| !input.is_in_key());
            let is_public =
                |route: &&String| by_credentials.get(route.as_str()).is_none_or(|compared| compared.different == 0);
            let public: BTreeSet<_> = self.public.keys().filter(is_public).collect();
            samples.retain(|sample| is_cached(sample) || public.contains(&sample.route));
        }
        samples
    }
}
