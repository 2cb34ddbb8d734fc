//! [`Redis`] as a [`PermitStore`].

use std::time::Duration;

use redis::{Cmd, Value};

use super::{
    connection::reply::number,
    data::names::hex,
    error::Failure,
    handle::Redis,
    script::{self, Script, ScriptCall},
    server::{BeginKind, Server},
    topology::on_server,
};
use crate::{
    backend::{
        Begin, Begun, Completed, Fence, Owner, Record,
        permits::{Claim, Grant, PermitStore, Piggyback, Reply, Report, ReportCarrier},
        transport::{Port, Sent},
    },
    key::Key,
};

impl PermitStore for Redis {
    fn port(&self) -> Port {
        // Each server knows this replica by another name, which is added to each report.
        self.0.local.ports.open([0; 12])
    }

    fn report<'a>(&'a self, limit: &'a Key, port: u64, report: &'a Report) -> Sent<'a, Reply> {
        Box::pin(
            async move { Ok(on_server!(self.0.route(limit), |server| server.report_permits(limit, port, report))?) },
        )
    }
}

impl ReportCarrier for Redis {
    fn begin<'a>(&'a self, key: &'a Key, begin: Begin, piggyback: &'a Piggyback) -> Sent<'a, Begun> {
        Box::pin(self.begin_with(key, begin, BeginKind::Reporting(piggyback)))
    }

    fn complete<'a>(
        &'a self,
        key: &'a Key,
        owner: Owner,
        fence: Fence,
        record: Record,
        piggyback: &'a Piggyback,
    ) -> Sent<'a, Completed> {
        Box::pin(self.complete_with(key, owner, fence, record, Some(piggyback)))
    }
}

impl Server {
    async fn report_permits(&self, limit: &Key, port: u64, report: &Report) -> Result<Reply, Failure> {
        // A replica that receives no messages is passed over, so it must keep to its share instead.
        self.subscription.inbox().await?;

        let pool = self.local.names.permits(limit);
        let args = self.arguments(port, report);
        reply_in(&self.commands.run(&script::PERMITS.call(&[&pool], &args.each_ref().map(Vec::as_slice))).await?)
    }

    /// Runs the script of a flight and a report as one `combined` script. Otherwise it is like `Connection::run_between`.
    pub(super) async fn run_and_report(
        &self,
        combined: &'static Script,
        before: Option<Cmd>,
        call: &ScriptCall<'_>,
        after: Option<&Cmd>,
        piggyback: &Piggyback,
    ) -> Result<(Value, Value), Failure> {
        let pool = self.local.names.permits(&piggyback.limit);
        let args = self.arguments(piggyback.port, &piggyback.report);
        let (keys, args) = call.extended(&pool, &args.each_ref().map(Vec::as_slice));

        match self.commands.for_batch().run_between(before, &combined.call(&keys, &args), after).await {
            Ok((Value::Array(mut replies), after)) if !replies.is_empty() => {
                if let Some(reply) = replies.get(1) {
                    let reply = reply_in(reply)?;
                    piggyback.reply.get_or_init(|| reply);
                }
                Ok((replies.swap_remove(0), after))
            }
            Ok((reply, _)) => Err(Failure::unexpected_reply(&reply)),
            // The command before the script has taken effect.
            Err(failure) if self.leases.stops_batches(&failure) => self.commands.run_between(None, call, after).await,
            Err(failure) => Err(failure),
        }
    }

    /// Returns the arguments of `permits.lua`.
    fn arguments(&self, port: u64, report: &Report) -> [Vec<u8>; 3] {
        let member = format!("{}{port}", hex(&self.subscription.replica));
        let channel = [self.local.names.channel(), "stream:"].concat();
        let leases = [report.leases.short, report.leases.member];
        let leases = leases.map(|lease| u64::try_from(lease.as_micros()).unwrap_or(u64::MAX));
        let numbers = [report.seq, report.limit, report.seen, report.held].into_iter().chain(leases);
        let numbers = numbers.chain(report.ranks.iter().copied()).flat_map(u64::to_be_bytes).collect();
        [member.into(), channel.into(), numbers]
    }
}

fn reply_in(reply: &Value) -> Result<Reply, Failure> {
    // Most replies have no rival, and `number` would format an error for each missing value.
    let optional = |index: usize| number(reply.as_sequence()?.get(index)?, 0).ok();
    let waited = optional(8).map(Duration::from_micros);
    let rival = optional(6).zip(optional(7)).map(|(priority, held)| Claim { priority, held, waited });

    let grant = Grant { seq: number(reply, 0)?, granted: number(reply, 1)?, replicas: number(reply, 2)? };
    let is_new = number(reply, 3)? == 1;
    Ok(Reply { grant, is_new, used: number(reply, 4)?, queued_elsewhere: number(reply, 5)?, rival })
}
