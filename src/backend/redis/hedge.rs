//! A flight that clients have given up on, on one server: whether other replicas wait for it, and its hedge.

use redis::Value;

use super::{
    connection::reply::{body_at, number},
    data::{names::hex, writes::writes_in},
    error::Failure,
    script,
    server::Server,
};
use crate::{
    backend::{Fence, Owner, Watch, Written, written::StoreClock},
    key::Key,
    protocol::time,
};

/// The field of a flight's state that `scripts/fields.lua` calls `FOLLOWERS`.
const FOLLOWERS: &str = "w";

impl Server {
    pub(super) async fn is_followed(&self, key: &Key) -> Result<bool, Failure> {
        let mut read = redis::cmd("HGET");
        read.arg(&*self.local.names.state(key)).arg(FOLLOWERS);
        Ok(matches!(self.commands.command(&read).await?, Value::BulkString(inboxes) if !inboxes.is_empty()))
    }

    pub(super) async fn give_up(&self, key: &Key, fence: Fence) -> Result<(), Failure> {
        self.run_hedge(key, &[fence.to_string().as_bytes()]).await.map(drop)
    }

    pub(super) async fn hedge(&self, key: &Key, owner: Owner, fence: Fence) -> Result<Option<Watch>, Failure> {
        // Armed before the name of the inbox is read, as `Subscription` requires.
        let watch = self.local.watches.arm(key);
        let inbox = hex(&self.subscription.inbox().await?.0);
        let owner = hex(&owner.0.to_be_bytes());
        let reply = self.run_hedge(key, &[fence.to_string().as_bytes(), owner.as_bytes(), inbox.as_bytes()]).await?;

        let now @ 1.. = number(&reply, 0)? else { return Ok(None) };
        let clock = StoreClock::new(time::Instant::from_micros(now));
        Ok(Some(watch.with_written(writes_in(body_at(reply, 1)).map(|writes| Written { writes, clock }))))
    }

    async fn run_hedge(&self, key: &Key, args: &[&[u8]]) -> Result<Value, Failure> {
        let state = self.local.names.state(key);
        let family = self.local.names.family(key);
        self.commands.run(&script::HEDGE.call(&[&*state], args).in_family(family.as_deref())).await
    }
}
