//! Counts and logs the values that the codec of a group cannot encode or decode.

use std::{collections::HashMap, fmt::Display, sync::Mutex, time::Duration};

use tokio::time::Instant;

use super::{log::log, metrics::Series};
use crate::sync::lock;

/// The time between two warnings about one operation of one group.
const INTERVAL: Duration = Duration::from_secs(60);

/// The number of characters of an error in the log. An error of serde can quote a string of any length.
const MAX_ERROR: usize = 300;

/// Reports the failures of the codecs of all groups on one backend handle. They share it, because an application may create its
/// group for each call.
#[derive(Default)]
pub(crate) struct CodecMonitor {
    /// The time of the last warning, by group and operation.
    warnings: Mutex<HashMap<(String, &'static str), Instant>>,
}

impl CodecMonitor {
    pub(crate) fn encode_failed(&self, group: &str, error: &dyn Display) {
        let advice = "it is neither cached nor shared with other replicas; change its type, or use `Group::with_codec` with a codec \
            that supports it, such as `codec::Postcard`";
        self.failed(group, "encode", error, advice);
    }

    pub(crate) fn decode_failed(&self, group: &str, error: &dyn Display) {
        let advice = "it counts as a miss; change `Group::version` when the type or the codec changes, and check that the type can \
            deserialize what it serializes";
        self.failed(group, "decode", error, advice);
    }

    #[cold]
    fn failed(&self, group: &str, operation: &'static str, error: &dyn Display, advice: &str) {
        let labels = [("layer", group), ("operation", operation)];
        Series::new("singleflight_codec_failures_total", &labels).counter().increment(1);

        if self.is_warning_due(group, operation) {
            let error = error.to_string();
            log!(WARN, "the group {group:?} cannot {operation} a value ({error:.MAX_ERROR$}): {advice}");
        }
    }

    fn is_warning_due(&self, group: &str, operation: &'static str) -> bool {
        let now = Instant::now();
        let cause = (group.to_owned(), operation);
        let mut warnings = lock(&self.warnings);
        let is_recent = |last: &Instant| now.duration_since(*last) < INTERVAL;
        if warnings.get(&cause).is_some_and(is_recent) {
            return false;
        }

        warnings.retain(|_, last| is_recent(last));
        warnings.insert(cause, now);
        true
    }
}
