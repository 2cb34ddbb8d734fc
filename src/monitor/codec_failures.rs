//! Counts and logs the values that the codec of a group cannot encode or decode.

use std::fmt::Display;

use super::{log::log_due, metrics::Series};
use crate::bounded::Throttle;

/// The number of characters of an error in the log. An error of serde can quote a string of any length.
const MAX_ERROR: usize = 300;

tokio::task_local! {
    /// Whether the payload that is being decoded is the result of a job. `Codec::decode` receives only its bytes.
    static IS_JOB: bool;
}

/// Reports the failures of the codecs of all groups on one backend handle. They share it, because an application may create its
/// group for each call.
#[derive(Default)]
pub(crate) struct CodecMonitor {
    warnings: Throttle,
}

impl CodecMonitor {
    pub(crate) fn encode_failed(&self, group: &str, error: &dyn Display) {
        let advice = "it is neither cached nor shared with other replicas; change its type, or use `Group::with_codec` with a codec \
            that supports it, such as `codec::Postcard`";
        self.failed(group, "encode", error, Some(advice));
    }

    /// Runs `decode`, whose failure is logged with the advice for this kind of record.
    ///
    /// Other failures are only counted. The path of a hit does not know the kind, and the miss that follows decodes the record again.
    pub(crate) fn decoding<R>(is_job: bool, decode: impl FnOnce() -> R) -> R {
        IS_JOB.sync_scope(is_job, decode)
    }

    pub(crate) fn decode_failed(&self, group: &str, error: &dyn Display) {
        let for_value = "it counts as a miss; if the type or the codec has changed, change `Group::version` and list the other build's \
            number in `also_invalidate_versions`, so that writes reach both; otherwise check that the type can deserialize what it \
            serializes, which `skip_serializing` on a field without a default prevents";
        let for_job = "it is the result of a job, so it is kept, and calls of that job are refused until it expires; use a type that \
            reads the results of both builds, and no `skip_serializing` on a field without a default, or `invalidate` the key to run \
            the job again";
        let advice = IS_JOB.try_with(|is_job| if *is_job { for_job } else { for_value }).ok();
        self.failed(group, "decode", error, advice);
    }

    #[cold]
    fn failed(&self, group: &str, operation: &'static str, error: &dyn Display, advice: Option<&'static str>) {
        let labels = [("layer", group), ("operation", operation)];
        Series::new("singleflight_codec_failures_total", &labels).counter().increment(1);

        let Some(advice) = advice else { return };
        log_due!(
            WARN EACH_MINUTE, self.warnings, advice, group;
            "the group {group:?} cannot {operation} a value ({:.MAX_ERROR$}): {advice}", error.to_string()
        );
    }
}
