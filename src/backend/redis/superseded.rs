//! The scripts with which a superseded flight reaches the replicas that followed it.

use std::time::Duration;

use redis::Value;

use super::{
    error::Failure,
    names::hex,
    operations::micros,
    record,
    reply::{body, number},
    script::{self, ScriptCall},
    server::Server,
};
use crate::{
    backend::{Fence, Handover, Owner, Record, Superseded},
    key::Key,
    protocol::lease::HANDED_OVER,
};

impl Server {
    /// Returns whether a replica waits.
    pub(super) async fn hand_over(&self, key: &Key, owner: Owner, handover: &Handover) -> Result<bool, Failure> {
        match handover {
            Handover::Running(lease) => self.report(key, owner, &micros(*lease), None).await,
            Handover::Landed(fence, record) => self.report(key, owner, "", Some((*fence, record))).await,
        }
    }

    async fn report(
        &self,
        key: &Key,
        owner: Owner,
        lease: &str,
        result: Option<(Fence, &Record)>,
    ) -> Result<bool, Failure> {
        let names = &self.local.names;
        let (state, upload, family) = (names.state(key), names.upload(key, owner), names.family(key));
        let bytes = result.map(|(fence, record)| record::encode(key, fence, record));
        let set = bytes.as_ref().map(|bytes| {
            let mut set = redis::cmd("SET");
            set.arg(&upload).arg(bytes).arg("PX").arg(record::millis(HANDED_OVER));
            set
        });

        let (owner, retention) = (hex(&owner.0.to_be_bytes()), self.state_retention());
        let inline_limit = self.local.settings.inline_limit.min(i32::MAX as usize).to_string();
        let args: [&[u8]; 6] = [
            owner.as_bytes(),
            lease.as_bytes(),
            retention.as_bytes(),
            &key.digest().0,
            names.channel().as_bytes(),
            inline_limit.as_bytes(),
        ];
        let keys = [&*state, &*upload];
        let call = ScriptCall { script: &script::HAND_OVER, keys: &keys, family: family.as_deref(), args: &args };
        let (reply, _) = self.connection(bytes.map_or(0, |bytes| bytes.len())).call(set, &call, None).await?;
        Ok(number(&reply, 0)? == 1)
    }

    pub(super) async fn follow_superseded(&self, key: &Key, fence: Fence) -> Result<Option<Superseded>, Failure> {
        // Armed before the name of the inbox is read, as `Subscription` requires.
        let watch = self.local.watches.arm(key);
        let inbox = hex(&self.subscription.inbox().await?.0);
        let names = &self.local.names;
        let (state, family, digits) = (names.state(key), names.family(key), fence.to_string());
        let args = [digits.as_bytes(), inbox.as_bytes()];
        let script = &script::FOLLOW_SUPERSEDED;
        let call = ScriptCall { script, keys: &[&state], family: family.as_deref(), args: &args };
        let (reply, _) = self.commands.call(None, &call, None).await?;

        match number(&reply, 0)? {
            0 => Ok(None),
            1 => {
                let owner = owner_in(&reply).ok_or_else(|| Failure::unexpected_reply(&reply))?;
                let upload = self.bodies.command(redis::cmd("GET").arg(names.upload(key, owner))).await?;
                Ok(body(upload).and_then(|bytes| record::read(bytes, key, fence)).map(Superseded::Landed))
            }
            _ => Ok(Some(Superseded::Running(Duration::from_micros(number(&reply, 1)?), watch))),
        }
    }
}

fn owner_in(reply: &Value) -> Option<Owner> {
    let Value::Array(values) = reply else { return None };
    let digits = body(values.get(1)?.clone())?;
    u128::from_str_radix(str::from_utf8(&digits).ok()?, 16).ok().map(Owner)
}
