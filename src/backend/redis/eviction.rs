//! Whether a server's eviction policy spares [lasting keys](super::lasting).

use std::{sync::Mutex, time::Duration};

use redis::Value;
use tokio::time::Instant;

use super::error::Failure;
use crate::sync::lock;

/// For how long a harmless policy is trusted. Reading it takes Redis longer than the rest of a script.
const TRUST: Duration = Duration::from_secs(1);

/// What is known about whether a server can evict lasting keys. Its scripts check that before they create one.
pub(super) struct EvictionPolicy {
    is_accepted: bool,
    harmless_at: Mutex<Option<Instant>>,
}

impl EvictionPolicy {
    pub(super) fn new(is_accepted: bool) -> Self {
        Self { is_accepted, harmless_at: Mutex::default() }
    }

    /// Returns whether the next script must check it.
    pub(super) fn is_due(&self) -> bool {
        !self.is_accepted && lock(&self.harmless_at).is_none_or(|at| at.elapsed() >= TRUST)
    }

    /// Fails if the reply is the name of a policy. Any other reply clears the policy if the script `has_checked` it.
    pub(super) fn judge(&self, reply: &Value, has_checked: bool) -> Result<(), Failure> {
        if let Value::BulkString(policy) = reply {
            return Err(Failure::evictable(&String::from_utf8_lossy(policy)));
        }
        if has_checked {
            *lock(&self.harmless_at) = Some(Instant::now());
        }
        Ok(())
    }
}
