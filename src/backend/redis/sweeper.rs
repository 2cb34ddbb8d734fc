//! Removes the [lasting keys](super::lasting) that have expired, whichever process has stored them.
//!
//! One index lists them all, by the time of their expiry. Where scripts cannot cross slots, there is a further index beside the keys,
//! and the common one says when to look at it. Replicas claim what is due in small batches, so a key is usually checked once, by one of them.

use std::{collections::BTreeSet, iter, slice, sync::Arc, time::Duration};

use redis::Value;
use tokio::time::sleep;

use super::{
    data::{names::Names, record::millis},
    error::Failure,
    local::Local,
    script::{self, Script},
    server::micros,
    topology::{Servers, on_server, slot::slot_of},
    used_indexes::LOOK_AFTER,
};

/// The time between two looks at the index.
const INTERVAL: Duration = Duration::from_secs(5);

/// The time after which a failed announcement is sent again.
const RETRY: Duration = Duration::from_secs(1);

/// The most members that one script handles.
const BATCH: usize = 100;

pub(super) struct Sweeper {
    local: Local,
    servers: Arc<Servers>,
}

impl Sweeper {
    pub(super) fn new(local: Local, servers: Arc<Servers>) -> Self {
        Self { local, servers }
    }

    /// Runs until it is dropped. It begins with a sweep, because some applications have only processes that soon exit.
    pub(super) async fn run(self) {
        let sweeps = async {
            let _ = self.servers.connected().await;
            loop {
                // After a failure, the claimed members are due again later.
                let _ = self.sweep().await;
                sleep(INTERVAL).await;
            }
        };
        tokio::join!(sweeps, self.announce_used_indexes());
    }

    async fn announce_used_indexes(&self) {
        let mut indexes = BTreeSet::new();
        loop {
            indexes.extend(self.local.used_indexes.take_unannounced());
            let looks: Vec<_> = iter::from_fn(|| Some((indexes.pop_first()?, LOOK_AFTER))).take(BATCH).collect();
            if looks.is_empty() {
                self.local.used_indexes.changed().await;
            } else if self.announce(&[], &looks).await.is_err() {
                indexes.extend(looks.into_iter().map(|(index, _)| index));
                sleep(RETRY).await;
            }
        }
    }

    async fn sweep(&self) -> Result<(), Failure> {
        let index = self.local.names.index();
        let mut exists = redis::cmd("EXISTS");
        exists.arg(index);
        let (reply, leases) = on_server!(self.servers.route(|| slot_of(index)), |server| async {
            Ok((server.commands.uncounted(&exists).await?, Arc::clone(&server.leases)))
        })?;
        if reply == Value::Int(0) {
            return Ok(());
        }

        loop {
            let (mut due, _) = self.claim(index).await?;
            let is_last = due.len() < BATCH;
            let keys: Vec<_> = due.extract_if(.., |member| leases.can_batch() && announced(member).is_none()).collect();
            if !keys.is_empty() {
                self.remove_expired(index, &keys).await.inspect_err(|failure| _ = leases.stops_batches(failure))?;
            }

            let (mut done, mut looks) = (Vec::new(), Vec::new());
            for member in due {
                // A node that fails must not hold up the indexes of the others.
                if let Ok(look) = self.sweep_other(&member).await {
                    looks.extend(look);
                    done.push(member);
                }
            }
            if !done.is_empty() {
                self.announce(&done, &looks).await?;
            }
            if is_last {
                return Ok(());
            }
        }
    }

    /// Sweeps the index that a member names, or that is beside it. Returns that index and the time until its next key is due.
    async fn sweep_other(&self, member: &String) -> Result<Option<(String, Duration)>, Failure> {
        let index = announced(member).map_or_else(|| self.local.names.index_beside(member), str::to_owned);
        if announced(member).is_none() {
            // It was stored before the data was spread over several shards.
            self.remove_expired(&index, slice::from_ref(member)).await?;
        }

        loop {
            let (due, next) = self.claim(&index).await?;
            if due.is_empty() {
                return Ok(next.map(|time| (index, time)));
            }
            self.remove_expired(&index, &due).await?;
        }
    }

    /// Returns some members that are due, and the time until the next one is.
    async fn claim(&self, index: &str) -> Result<(Vec<String>, Option<Duration>), Failure> {
        let reply = self.send(&script::CLAIM, &[], index, &[BATCH.to_string()]).await?;
        let parse = || {
            let (due, next) = reply.as_sequence()?.split_first()?;
            let next = next.first().and_then(|next| redis::from_redis_value_ref(next).ok());
            Some((redis::from_redis_value_ref(due).ok()?, next.map(Duration::from_micros)))
        };
        parse().ok_or_else(|| Failure::unexpected_reply(&reply))
    }

    async fn remove_expired(&self, index: &str, members: &[String]) -> Result<(), Failure> {
        let keys: Vec<_> =
            members.iter().flat_map(|key| [Some(key.clone()), Names::min_fence_of(key)]).flatten().collect();
        let retention = millis(self.local.settings.state_retention).to_string();
        self.send(&script::SWEEP, &keys, index, &[retention]).await.map(drop)
    }

    /// Removes the members that are `done` from the common index, and adds a look at each of these indexes after its time.
    async fn announce(&self, done: &[String], looks: &[(String, Duration)]) -> Result<(), Failure> {
        let mut args = vec![done.len().to_string()];
        args.extend_from_slice(done);
        args.extend(looks.iter().flat_map(|(index, time)| [index.clone(), micros(*time)]));
        self.send(&script::ANNOUNCE, &[], self.local.names.index(), &args).await.map(drop)
    }

    /// Runs a script, which neither counts for the health of its server nor is sent to a failing one.
    async fn send(
        &self,
        script: &'static Script,
        keys: &[String],
        index: &str,
        args: &[String],
    ) -> Result<Value, Failure> {
        let keys: Vec<_> = keys.iter().map(String::as_str).chain([index]).collect();
        let args: Vec<_> = args.iter().map(String::as_bytes).collect();
        let command = script.call(&keys, &args).by_source();
        on_server!(self.servers.route(|| slot_of(index)), |server| async {
            server.health.check()?;
            server.commands.uncounted(&command).await
        })
    }
}

/// Returns the index in a member that `announce.lua` has added. The name of a key never begins with a number.
fn announced(member: &str) -> Option<&str> {
    member.split_once(' ').filter(|(time, _)| time.parse::<u64>().is_ok()).map(|(_, index)| index)
}
