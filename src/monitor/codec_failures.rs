//! Counts and logs the values that the codec of a group cannot encode or decode.

use std::{
    collections::HashMap,
    fmt::Display,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::time::Instant;

use super::{log::log, metrics::Series};
use crate::sync::lock;

/// The time between two warnings about one operation of one group.
const INTERVAL: Duration = Duration::from_secs(60);

/// The number of characters of an error in the log. An error of serde can quote a string of any length.
const MAX_ERROR: usize = 300;

/// The time of the last warning, by group and operation. Groups on one backend handle share it, because an application may create
/// its group for each call.
#[derive(Default)]
pub(crate) struct CodecWarnings(Mutex<HashMap<(Arc<str>, &'static str), Instant>>);

/// Reports the failures of one group's codec.
pub(crate) struct CodecMonitor {
    group: Arc<str>,
    warnings: Arc<CodecWarnings>,
}

impl CodecMonitor {
    pub(crate) fn new(group: &str, warnings: Arc<CodecWarnings>) -> Self {
        Self { group: group.into(), warnings }
    }

    pub(crate) fn encode_failed(&self, error: &dyn Display) {
        let advice = "it is neither cached nor shared with other replicas; change its type, or use `Group::with_codec` with a codec \
            that supports it, such as `codec::Postcard`";
        self.failed("encode", error, advice);
    }

    pub(crate) fn decode_failed(&self, error: &dyn Display) {
        let advice = "it counts as a miss; change `Group::version` when the type or the codec changes, and check that the type can \
            deserialize what it serializes";
        self.failed("decode", error, advice);
    }

    #[cold]
    fn failed(&self, operation: &'static str, error: &dyn Display, advice: &str) {
        let group = &*self.group;
        let labels = [("layer", group), ("operation", operation)];
        Series::new("singleflight_codec_failures_total", &labels).counter().increment(1);

        if self.is_warning_due(operation) {
            let error = error.to_string();
            log!(WARN, "the group {group:?} cannot {operation} a value ({error:.MAX_ERROR$}): {advice}");
        }
    }

    fn is_warning_due(&self, operation: &'static str) -> bool {
        let now = Instant::now();
        let cause = (Arc::clone(&self.group), operation);
        let mut warnings = lock(&self.warnings.0);
        let is_recent = |last: &Instant| now.duration_since(*last) < INTERVAL;
        if warnings.get(&cause).is_some_and(is_recent) {
            return false;
        }

        warnings.retain(|_, last| is_recent(last));
        warnings.insert(cause, now);
        true
    }
}
