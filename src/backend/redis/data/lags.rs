//! The lags that near caches record in Redis, so that writers need no setting.

use std::time::Duration;

use redis::{Cmd, Value};

use super::{names::Names, record::micros};
use crate::{
    backend::redis::script,
    protocol::near::{BOUND, LAG_HOLD},
};

/// Returns the command that records a lag, for [`LAG_HOLD`].
pub(crate) fn record_lag(names: &Names, lag: Duration) -> Cmd {
    let mut command = redis::cmd("EVAL");
    command.arg(&*script::RECORD_LAG).arg(1).arg(names.lags()).arg(micros(lag)).arg(micros(LAG_HOLD));
    command
}

/// Returns the command that reads all lags. It must follow the change: a lag that is recorded later belongs to a proof that does too.
pub(crate) fn read_lags(names: &Names) -> Cmd {
    let mut command = redis::cmd("ZRANGE");
    command.arg(names.lags()).arg(0).arg(-1);
    command
}

pub(crate) fn longest_lag(lags: &Value) -> Duration {
    let lags = lags.as_sequence().unwrap_or_default().iter().filter_map(|lag| redis::from_redis_value_ref(lag).ok());
    Duration::from_micros(lags.max().unwrap_or(0)).min(BOUND)
}
