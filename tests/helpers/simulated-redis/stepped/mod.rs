//! A server that its owner steps each millisecond, for clients that have a runtime each.

mod network;

use std::collections::VecDeque;

use self::network::Wire;
pub use self::network::{Network, Socket};
use crate::{
    Ms, Snapshot,
    engine::Engine,
    resp::{Reply, Word, take_commands},
};

pub struct Server {
    network: Network,
    engine: Engine,
    connections: Vec<Connection>,
    /// The delay of the network in each direction.
    delay: Ms,
    hangs_until: Ms,
    full_until: Ms,
    /// A process, and the time until which nothing passes between it and the server.
    partition: Option<(usize, Ms)>,
}

struct Connection {
    process: usize,
    wire: Wire,
    /// The start of a command.
    input: Vec<u8>,
    /// The bytes on their way to the replica, with the time at which they arrive.
    output: VecDeque<(Ms, Vec<u8>)>,
    channels: Vec<Word>,
}

impl Server {
    /// `delay` applies in each direction. The sockets read the time from `clock`.
    pub fn new(delay: Ms, clock: fn() -> Ms) -> Self {
        let engine = Engine::new();
        let network = Network::new(clock);
        Self { network, engine, connections: Vec::new(), delay, hangs_until: 0, full_until: 0, partition: None }
    }

    pub fn network(&self) -> &Network {
        &self.network
    }

    pub fn hang(&mut self, until: Ms) {
        self.hangs_until = until;
    }

    /// Refuses the commands that need memory.
    pub fn fill(&mut self, until: Ms) {
        self.full_until = until;
    }

    /// Lets nothing pass between a process and the server. This ends an earlier partition.
    pub fn partition(&mut self, process: usize, until: Ms) {
        self.partition = Some((process, until));
    }

    pub fn flush(&mut self) {
        self.engine.store().flush();
    }

    /// Loses all connections, data and scripts.
    pub fn restart(&mut self, refuses_until: Ms) {
        self.disconnect_all(refuses_until);
        self.engine.restart();
    }

    pub fn snapshot(&self) -> Snapshot {
        self.engine.store().snapshot()
    }

    /// Loses the writes since the snapshot, as a failover does. Clients see no restart.
    pub fn restore(&mut self, snapshot: Snapshot) {
        self.engine.store().restore(snapshot);
    }

    pub fn keys_without_expiry(&self) -> Vec<String> {
        self.engine.store().keys_without_expiry()
    }

    pub fn step(&mut self, now: Ms) {
        if now < self.hangs_until {
            return;
        }
        self.accept();
        self.engine.store().is_full = now < self.full_until;

        let cut_off = self.partition.filter(|(_, until)| now < *until).map(|(process, _)| process);
        for index in 0..self.connections.len() {
            if cut_off != Some(self.connections[index].process) {
                self.serve(index, now);
            }
        }

        let mut store = self.engine.store();
        self.connections.retain_mut(|connection| {
            let is_open = cut_off == Some(connection.process) || connection.deliver(now);
            if !is_open {
                store.unsubscribe(&connection.channels);
            }
            is_open
        });
    }

    fn accept(&mut self) {
        let connection = |(process, wire)| Connection {
            process,
            wire,
            input: Vec::new(),
            output: VecDeque::new(),
            channels: Vec::new(),
        };
        self.connections.extend(self.network.listener().backlog.drain(..).map(connection));
    }

    pub fn disconnect_all(&mut self, refuses_until: Ms) {
        self.accept();
        let mut listener = self.network.listener();
        listener.refuses_until = listener.refuses_until.max(refuses_until);
        for connection in self.connections.drain(..) {
            connection.wire.lock().unwrap().close();
            self.engine.store().unsubscribe(&connection.channels);
        }
    }

    /// Executes the commands that have arrived on a connection.
    fn serve(&mut self, index: usize, now: Ms) {
        for command in self.connections[index].receive(now, self.delay) {
            let replies = self.engine.execute(now, &mut self.connections[index].channels, &command);
            let arrival = now + self.delay;
            replies.iter().for_each(|reply| self.connections[index].send(reply, arrival));

            for (channel, message) in self.engine.take_messages() {
                let subscribers =
                    self.connections.iter_mut().filter(|connection| connection.channels.contains(&channel));
                subscribers.for_each(|connection| connection.send(&message, arrival));
            }
        }
    }
}

impl Connection {
    fn receive(&mut self, now: Ms, delay: Ms) -> Vec<Vec<Word>> {
        let to_server = &mut self.wire.lock().unwrap().to_server;
        while let Some((written, bytes)) = to_server.front()
            && written + delay <= now
        {
            self.input.extend(bytes);
            to_server.pop_front();
        }
        take_commands(&mut self.input)
    }

    fn send(&mut self, reply: &Reply, arrival: Ms) {
        self.output.push_back((arrival, reply.to_bytes()));
    }

    /// Hands the replica what has arrived. Returns `false` once it has closed the connection, and all its commands have run.
    fn deliver(&mut self, now: Ms) -> bool {
        let mut pipes = self.wire.lock().unwrap();
        while self.output.front().is_some_and(|(arrival, _)| *arrival <= now) {
            pipes.deliver(self.output.pop_front().expect("there is a first one").1);
        }
        !pipes.is_closed || !pipes.to_server.is_empty()
    }
}
