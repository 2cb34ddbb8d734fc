//! [`Redis`] as an [`AttemptStore`].

use std::time::Duration;

use super::{
    connection::reply::{body_at, number},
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
        ];
        args.extend(response.map(|response| &response[..]));
        let entry = self.local.names.attempts(key);
        // Any reply may contain a large response.
        let connection = response.map_or(&self.results, |response| self.connection(response.len()));
        let (reply, _) = self.run_lasting(connection, &script::ATTEMPTS, &[&entry], &args, None).await?;
        let is_new = matches!(number(&reply, 3), Ok(1));
        self.policy.judge(&reply, checks_policy && is_new)?;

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
}
