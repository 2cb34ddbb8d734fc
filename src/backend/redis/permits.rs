//! [`Redis`] as a [`PermitStore`].

use std::time::Duration;

use super::{
    connection::reply::number, data::names::hex, error::Failure, handle::Redis, script, server::Server,
    topology::on_server,
};
use crate::{
    backend::{
        permits::{Claim, Grant, PermitStore, Reply, Report},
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

impl Server {
    async fn report_permits(&self, limit: &Key, port: u64, report: &Report) -> Result<Reply, Failure> {
        // A replica that receives no messages is passed over, so it must keep to its share instead.
        self.subscription.inbox().await?;

        let names = &self.local.names;
        let member = format!("{}{port}", hex(&self.subscription.replica));
        let channel = format!("{}stream:", names.channel());
        let leases = [report.leases.short, report.leases.member];
        let leases = leases.map(|lease| u64::try_from(lease.as_micros()).unwrap_or(u64::MAX));
        let numbers = [report.seq, report.limit, report.seen, report.held].into_iter().chain(leases);
        let numbers: Vec<u8> = numbers.chain(report.ranks.iter().copied()).flat_map(u64::to_be_bytes).collect();
        let args = [member.as_bytes(), channel.as_bytes(), &numbers];
        let pool = names.permits(limit);
        let keys = [&*pool];
        let call = script::PERMITS.call(&keys, &args);

        let reply = self.commands.run(&call).await?;
        let grant = Grant { seq: number(&reply, 0)?, granted: number(&reply, 1)?, replicas: number(&reply, 2)? };
        let waited = number(&reply, 8).ok().map(Duration::from_micros);
        let rival = number(&reply, 6).ok().zip(number(&reply, 7).ok());
        let rival = rival.map(|(priority, held)| Claim { priority, held, waited });
        let is_new = number(&reply, 3)? == 1;
        Ok(Reply { grant, is_new, used: number(&reply, 4)?, queued_elsewhere: number(&reply, 5)?, rival })
    }
}
