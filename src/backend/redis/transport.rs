//! [`Redis`] as a [`Transport`].
//!
//! A small packet is published. A parcel is stored, and only its number is published: large messages would exceed the output buffer limit
//! of a subscription, and a cluster copies each message to every node.
//!
//! Packets do not count for the health of a server, and are sent while it counts as failing. Their clients have no other way to their body.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use redis::{Cmd, cmd};

use super::{
    connection::reply::{body, number},
    data::{
        message::{PACKET, PARCEL},
        record,
    },
    error::Failure,
    handle::Redis,
    script,
    server::Server,
    topology::on_server,
};
use crate::{
    backend::{
        Fence, Record,
        transport::{Address, MAX_INLINE, Offered, Port, Sent, Transport},
    },
    key::Key,
};

/// The lifetime of a parcel that nobody fetches or discards, because both replicas have died.
const PARCEL_TTL: Duration = Duration::from_secs(5);

impl Transport for Redis {
    fn listen<'a>(&'a self, key: &'a Key) -> Sent<'a, Port> {
        Box::pin(async move {
            let subscription = Arc::clone(&self.0.route(key).server().await?.subscription);
            let mut port = self.0.local.ports.open(subscription.replica);
            // After a failover the client forgets this node, but a cluster still copies each message to it.
            port.keep(subscription);
            Ok(port)
        })
    }

    fn offer<'a>(&'a self, key: &'a Key, fence: Fence, head: Record, served: usize) -> Sent<'a, Offered> {
        let head = record::encode(key, fence, &head);
        Box::pin(async move { Ok(on_server!(self.0.route(key), |server| server.offer(key, fence, &head, served))?) })
    }

    fn send<'a>(&'a self, key: &'a Key, to: Address, number: u64, packet: Bytes) -> Sent<'a, bool> {
        Box::pin(async move { Ok(on_server!(self.0.route(key), |server| server.send(key, to, number, &packet))?) })
    }

    fn fetch<'a>(&'a self, key: &'a Key, at: Address, number: u64) -> Sent<'a, Option<Bytes>> {
        Box::pin(async move {
            let name = self.0.local.names.parcel(key, at, number);
            let commands = || ["GET", "UNLINK"].map(|command| with_names(command, [&name]));
            let [parcel, _] = on_server!(self.0.route(key), |server| server.bodies.all_uncounted(commands()))?;
            Ok(body(parcel))
        })
    }

    fn discard<'a>(&'a self, key: &'a Key, at: Address, numbers: Vec<u64>) -> Sent<'a, ()> {
        Box::pin(async move {
            let names: Vec<_> = numbers.iter().map(|number| self.0.local.names.parcel(key, at, *number)).collect();
            on_server!(self.0.route(key), |server| server.bodies.all_uncounted([with_names("UNLINK", &names)]))?;
            Ok(())
        })
    }
}

impl Server {
    async fn offer(&self, key: &Key, fence: Fence, head: &[u8], served: usize) -> Result<Offered, Failure> {
        let names = &self.local.names;
        let state = names.state(key);
        let family = names.family(key);
        let fence = fence.to_string();
        let served = served.to_string();
        let args = [fence.as_bytes(), head, served.as_bytes(), names.channel().as_bytes()];
        let keys = [&*state];
        let call = script::OFFER.call(&keys, &args).in_family(family.as_deref());

        let reply = self.commands.run(&call).await?;
        let followers = usize::try_from(number(&reply, 1)?).unwrap_or(usize::MAX);
        Ok(Offered { is_current: number(&reply, 0)? == 1, followers })
    }

    async fn send(&self, key: &Key, to: Address, parcel: u64, packet: &[u8]) -> Result<bool, Failure> {
        let publish = |kind: u8, content: &[u8]| {
            let mut publish = cmd("PUBLISH");
            publish
                .arg(self.local.names.packets(to.replica))
                .arg([&[kind][..], &to.port.to_be_bytes(), content].concat());
            publish
        };

        let recipients = if packet.len() <= MAX_INLINE {
            self.commands.uncounted(&publish(PACKET, packet)).await?
        } else {
            let name = self.local.names.parcel(key, to, parcel);
            let mut set = Cmd::with_capacity(5, packet.len() + name.len() + 16);
            set.arg("SET").arg(name).arg(packet).arg("PX").arg(record::millis(PARCEL_TTL));
            let [_, recipients] = self.bodies.all_uncounted([set, publish(PARCEL, &parcel.to_be_bytes())]).await?;
            recipients
        };
        Ok(number(&recipients, 0)? > 0)
    }
}

fn with_names<'a>(command: &str, names: impl IntoIterator<Item = &'a String>) -> Cmd {
    let mut command = cmd(command);
    for name in names {
        command.arg(name);
    }
    command
}
