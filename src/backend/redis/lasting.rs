//! Runs the scripts that store *lasting keys*: idempotency keys, the copies of locks, and the states of jobs.
//!
//! They have no TTL, so no `volatile-*` policy evicts them. The [sweeper](super::sweeper) removes them instead.

use std::{sync::Mutex, time::Duration};

use redis::{Cmd, Value};
use tokio::time::Instant;

use super::{connection::Connection, error::Failure, script::Script, server::Server};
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

impl Server {
    /// Runs a script with its index as a further key. Returns its reply, and that to the command `after` it.
    pub(super) async fn run_lasting(
        &self,
        connection: &Connection,
        script: &'static Script,
        keys: &[&str],
        args: &[&[u8]],
        after: Option<&Cmd>,
    ) -> Result<(Value, Value), Failure> {
        let names = &self.local.names;
        if self.leases.can_batch() {
            let keys = [keys, &[names.index()]].concat();
            match connection.for_batch().run_between(None, &script.call(&keys, args), after).await {
                Err(failure) if self.leases.stops_batches(&failure) => {}
                replies => return replies,
            }
        }

        let index = names.index_beside(keys[0]);
        self.local.used_indexes.insert(&index);
        connection.run_between(None, &script.call(&[keys, &[&index]].concat(), args), after).await
    }
}
