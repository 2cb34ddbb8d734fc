//! Reads the copy of a job's result in the state of its key, after a full server has evicted the record. `fields.lua` names the fields.

use std::time::Duration;

use redis::{Cmd, Value};

use super::{data::record, error::Failure, server::Server};
use crate::{backend::Found, key::Key};

/// The last fence of a state, the one for which its copy is valid, the expiry of the copy, and the copy.
type State = (u64, u64, u64, Vec<u8>);

impl Server {
    /// Returns a small read whose reply is nil unless the key may have a copy.
    pub(super) fn read_copy_fence(&self, key: &Key) -> Cmd {
        let mut read = redis::cmd("HGET");
        read.arg(self.local.names.state(key)).arg("af");
        read
    }

    pub(super) async fn copy_of_result(&self, key: &Key) -> Result<Option<Found>, Failure> {
        let mut read = redis::cmd("HMGET");
        read.arg(self.local.names.state(key)).arg(&["f", "af", "at", "a"]);
        let [state, clock] = self.results.reads([read, redis::cmd("TIME")]).await?;
        Ok(valid_copy(key, state, clock))
    }
}

fn valid_copy(key: &Key, state: Value, clock: Value) -> Option<Found> {
    let (fence, valid_for, until, bytes): State = redis::from_redis_value(state).ok()?;
    let (seconds, micros): (u64, u64) = redis::from_redis_value(clock).ok()?;
    let left =
        Duration::from_micros(until).checked_sub(Duration::from_secs(seconds) + Duration::from_micros(micros))?;

    let found = record::decode(bytes.into())?.of(key).filter(|_| fence == valid_for)?;
    Some(Found { age: found.lifetimes.keep.saturating_sub(left), ..found })
}
