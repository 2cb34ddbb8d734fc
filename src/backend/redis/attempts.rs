//! [`Redis`] as an [`AttemptStore`].

use std::time::Duration;

use bytes::Bytes;
use redis::{Cmd, Value};

use super::{
    connection::reply::{body, body_at, number},
    data::{names::hex, record::millis},
    error::{Failure, label},
    handle::Redis,
    script,
    server::{Server, micros},
    topology::on_server,
};
use crate::{
    backend::{
        Fence, Watch,
        attempts::{AttemptStore, Ending, Operation, Reply},
        transport::Sent,
    },
    key::Key,
    monitor::time_round_trip,
};

/// The fields `REQUEST_HASH` and `RESPONSE` of `fields.lua`.
const REPLAY_FIELDS: [&str; 2] = ["r", "b"];

/// The script's reply about a key that no attempt holds, if it has not looked for a response.
const ENDED: u64 = 6;

impl AttemptStore for Redis {
    fn watch(&self, key: &Key) -> Watch {
        self.0.local.watches.arm(key)
    }

    fn apply<'a>(&'a self, key: &'a Key, operation: &'a Operation, retention: Duration) -> Sent<'a, Reply> {
        let name = match operation {
            Operation::Begin { .. } => "begin",
            Operation::End(..) => "complete",
            Operation::Resolve(_) => "put",
            Operation::Read => "get",
        };
        let applied =
            async move { Ok(on_server!(self.0.route(key), |server| server.apply_attempt(key, operation, retention))?) };
        Box::pin(time_round_trip(name, applied, label))
    }
}

impl Server {
    async fn apply_attempt(&self, key: &Key, operation: &Operation, retention: Duration) -> Result<Reply, Failure> {
        let entry = self.local.names.attempts(key);
        // A response that passes through Lua costs Redis several instructions per byte. So a plain read follows each `begin` in the
        // same round trip. If that does not settle a key that has ended, the script runs again and reads the response itself.
        let mut read = matches!(operation, Operation::Begin { .. }).then(|| {
            let mut read = redis::cmd("HMGET");
            read.arg(&entry).arg(&REPLAY_FIELDS);
            read
        });
        let reply = loop {
            let (reply, fields) = self.run_attempts(key, &entry, operation, retention, read.as_ref()).await?;
            if read.take().is_none() || number(&reply, 0)? != ENDED {
                break reply;
            }
            if let Some(response) = response_to(body_at(reply, 1), fields) {
                return Ok(Reply::Completed(response));
            }
        };

        Ok(match number(&reply, 0)? {
            0 => Reply::Unused,
            1 => Reply::Owned { fence: Fence(number(&reply, 1)?), is_rerun: number(&reply, 2)? == 1 },
            2 => Reply::Running,
            3 => Reply::Completed(body_at(reply, 1).unwrap_or_default()),
            4 => Reply::Unknown(Fence(number(&reply, 1)?)),
            5 => Reply::Mismatch,
            _ => return Err(Failure::unexpected_reply(&reply)),
        })
    }

    /// Returns the replies to the script and to the `read` after it.
    async fn run_attempts(
        &self,
        key: &Key,
        entry: &str,
        operation: &Operation,
        retention: Duration,
        read: Option<&Cmd>,
    ) -> Result<(Value, Value), Failure> {
        let (name, attempt, response) = match operation {
            Operation::Begin { attempt, reruns: false, .. } => ("begin", Some(attempt), None),
            Operation::Begin { attempt, reruns: true, .. } => ("rerun", Some(attempt), None),
            Operation::End(attempt, Ending::Response(response)) => ("response", Some(attempt), Some(response)),
            Operation::End(attempt, Ending::Withdrawn) => ("withdrawn", Some(attempt), None),
            Operation::End(attempt, Ending::Unknown) => ("unknown", Some(attempt), None),
            Operation::Resolve(response) => ("resolve", None, response.as_ref()),
            Operation::Read => ("read", None, None),
        };
        let owner = attempt.map_or_else(String::new, |attempt| hex(&attempt.owner.0.to_be_bytes()));
        let lease = if let Operation::Begin { lease, .. } = operation { micros(*lease) } else { String::new() };
        let retention = millis(retention).to_string();
        // Without a subscription, a duplicate learns of the end by its next check.
        let inbox = self.subscription.current_inbox().map_or_else(String::new, |inbox| hex(&inbox.0));
        let digest = key.digest();
        let checks_policy = self.policy.is_due();

        let mut args: Vec<&[u8]> = vec![
            name.as_bytes(),
            owner.as_bytes(),
            attempt.map_or(&[], |attempt| &attempt.request),
            lease.as_bytes(),
            retention.as_bytes(),
            inbox.as_bytes(),
            self.local.names.channel().as_bytes(),
            &digest.0,
            attempt.and_then(|attempt| attempt.multipart.as_ref()).map_or(&[], |hash| hash),
            if checks_policy { b"1" } else { b"0" },
            if read.is_some() { b"1" } else { b"0" },
        ];
        args.extend(response.map(|response| &response[..]));
        // Any reply may contain a large response.
        let connection = response.map_or(&self.results, |response| self.connection(response.len()));
        let (reply, fields) = self.run_lasting(connection, &script::ATTEMPTS, &[entry], &args, read).await?;
        let is_new = matches!(number(&reply, 3), Ok(1));
        self.policy.judge(&reply, checks_policy && is_new)?;
        Ok((reply, fields))
    }
}

/// Returns the response among the [`REPLAY_FIELDS`], if it belongs to the request that the script has found.
///
/// The two commands are not atomic. Between them the key can expire and be used for another request, whose response must not leak.
fn response_to(request: Option<Bytes>, fields: Value) -> Option<Bytes> {
    let Value::Array(fields) = fields else { return None };
    let [stored_request, response] = <[Value; 2]>::try_from(fields).ok()?.map(body);
    if stored_request? == request? { response } else { None }
}
