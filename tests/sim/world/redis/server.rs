//! The server: its connections, pub/sub, and its faults.

use std::{cell::RefCell, collections::VecDeque, mem, rc::Rc};

use super::{
    commands::Store,
    network::{Network, Wire},
    resp::{Reply, Word, take_command},
    scripts::Scripts,
};
use crate::{
    clock::{self, Ms},
    feature::Feature::*,
    history::Fault,
};

pub struct Server {
    network: Network,
    store: Rc<RefCell<Store>>,
    scripts: Scripts,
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
    pub fn new(delay: Ms) -> Self {
        let store = Rc::default();
        let scripts = Scripts::new(Rc::clone(&store));
        let network = Network::default();
        Self { network, store, scripts, connections: Vec::new(), delay, hangs_until: 0, full_until: 0, partition: None }
    }

    pub fn network(&self) -> &Network {
        &self.network
    }

    /// Begins a fault, if it concerns Redis.
    pub fn suffer(&mut self, fault: &Fault) {
        let until = fault.span.end;
        match fault.feature {
            RedisHangs => self.hangs_until = until,
            RedisFull => self.full_until = until,
            Partition => self.partition = fault.process.map(|process| (process, until)),
            RedisFlush => self.store.borrow_mut().flush(),
            ConnectionReset => self.disconnect_all(0),
            RedisDown => self.disconnect_all(until),
            RedisRestart => {
                self.disconnect_all(until);
                self.store.borrow_mut().restart();
                self.scripts = Scripts::new(Rc::clone(&self.store));
            }
            _ => {}
        }
    }

    /// Names the keys that would stay for ever. Only the two for purges may.
    pub fn leftovers(&self) -> Vec<String> {
        let keys = self.store.borrow().keys_without_expiry();
        let is_for_purges = |key: &String| key.ends_with("}:p") || key.ends_with("}:q");
        keys.into_iter().filter(|key| !is_for_purges(key)).map(|key| format!("the key {key} in Redis")).collect()
    }

    pub fn step(&mut self, now: Ms) {
        if now < self.hangs_until {
            return;
        }
        self.accept();
        self.set_full(now < self.full_until);

        let cut_off = self.partition.filter(|(_, until)| now < *until).map(|(process, _)| process);
        for index in 0..self.connections.len() {
            if cut_off != Some(self.connections[index].process) {
                self.serve(index, now);
            }
        }

        let mut store = self.store.borrow_mut();
        self.connections.retain_mut(|connection| {
            let is_open = cut_off == Some(connection.process) || connection.deliver(now);
            if !is_open {
                store.unsubscribe(&connection.channels);
            }
            is_open
        });
    }

    pub(super) fn set_full(&self, is_full: bool) {
        self.store.borrow_mut().is_full = is_full;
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

    fn disconnect_all(&mut self, refuses_until: Ms) {
        self.accept();
        let mut listener = self.network.listener();
        listener.refuses_until = listener.refuses_until.max(refuses_until);
        for connection in self.connections.drain(..) {
            connection.wire.lock().unwrap().close();
            self.store.borrow_mut().unsubscribe(&connection.channels);
        }
    }

    /// Executes the commands that have arrived on a connection.
    fn serve(&mut self, index: usize, now: Ms) {
        for command in self.connections[index].receive(now, self.delay) {
            let replies = self.execute(index, &command);
            let arrival = now + self.delay;
            replies.iter().for_each(|reply| self.connections[index].send(reply, arrival));

            for (channel, payload) in mem::take(&mut self.store.borrow_mut().published) {
                let subscribers =
                    self.connections.iter_mut().filter(|connection| connection.channels.contains(&channel));
                let message =
                    Reply::List(vec![Reply::text("message"), Reply::Text(channel.clone()), Reply::Text(payload)]);
                subscribers.for_each(|connection| connection.send(&message, arrival));
            }
        }
    }

    fn execute(&mut self, index: usize, command: &[Word]) -> Vec<Reply> {
        let channels = &mut self.connections[index].channels;
        let subscribe = |channel: &Word| {
            channels.push(channel.clone());
            self.store.borrow_mut().subscribe(channel);
            Reply::List(vec![Reply::text("subscribe"), Reply::Text(channel.clone()), Reply::count(channels.len())])
        };
        if command[0] == b"SUBSCRIBE" {
            return command[1..].iter().map(subscribe).collect();
        }
        if command[0] == b"PING" && !channels.is_empty() {
            return vec![Reply::List(vec![Reply::text("pong"), Reply::text("")])];
        }
        vec![self.call(command)]
    }

    /// Executes a command that does not depend on its connection.
    pub(super) fn call(&mut self, command: &[Word]) -> Reply {
        self.store.borrow_mut().begin_command(clock::now());
        match &*command[0] {
            b"EVAL" => self.scripts.eval(&command[1], &command[2..]),
            b"EVALSHA" => self.scripts.eval_by_hash(&command[1], &command[2..]),
            _ => self.store.borrow_mut().execute(command),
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

        let mut rest = &*self.input;
        let commands = std::iter::from_fn(|| take_command(&mut rest)).collect();
        self.input.drain(..self.input.len() - rest.len());
        commands
    }

    fn send(&mut self, reply: &Reply, arrival: Ms) {
        let mut bytes = Vec::new();
        reply.encode(&mut bytes);
        self.output.push_back((arrival, bytes));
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
